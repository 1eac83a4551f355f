"""Finds the ports of this host at which Postfix expects a node, and no program listens.

That happens when a node is started without the options that it had, or with other addresses.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftcluster.mail.postconf import Configuration, Finding, is_missing
from raftcluster.mail.postfix import filter_rules, paths, policy_services
from raftcluster.mail.postfix.quarantine_check import USUAL_NODE, no_quarantine_at
from raftcluster.mail.postfix.use import Endpoint, to_endpoint

_SOCKET_LISTS: Final = (Path("/proc/net/tcp"), Path("/proc/net/tcp6"))
_LISTENING: Final = "0A"
"""The kernel's lists have this state for a socket that listens."""


def check_quarantine(configuration: Configuration) -> Iterator[Finding]:
    """Yield the rules that hand marked mail to a quarantine which does not run."""
    for rule in filter_rules.all_rules(configuration, USUAL_NODE):
        target = to_endpoint(rule.next_hop)
        if _is_unserved(target):
            yield no_quarantine_at(target, rule)


def check_policy(configuration: Configuration, policy: str | None) -> Iterator[Finding]:
    """Yield the questions to a policy server that does not run, unless Postfix asks the node's own at `policy`."""
    questions = [
        each for server in paths.servers(configuration) for each in policy_services.questions(configuration, server)
    ]
    addresses = {each: policy_services.address(each.argument) for each in questions}
    if policy is not None and any(
        policy_services.is_server(configuration, each, policy) for each in addresses.values()
    ):
        return
    for question, asked in addresses.items():
        # The line that a node prints has these attributes, and the usual lines of other policy services have none.
        is_for_node = {"timeout", "default_action"} <= policy_services.attributes(question.argument).keys()
        if is_for_node and _is_unanswered(configuration, asked):
            problem = f"Postfix asks {asked}, where the node runs no policy server, so nothing is greylisted."
            remedy = f"Give the node --policy {asked}, or take that check out of the restrictions."
            yield Finding("error", "greylisting", question.setting, problem, remedy)


def _is_unanswered(configuration: Configuration, asked: str) -> bool:
    if asked.startswith("unix:"):
        return is_missing(policy_services.socket_path(configuration, asked))
    return _is_unserved(policy_services.endpoint(asked))


def _is_unserved(endpoint: Endpoint) -> bool:
    """Return True for a loopback address whose port the kernel lists for no listener. Nothing is connected to."""
    rows = []
    for path in _SOCKET_LISTS:
        with suppress(OSError):
            rows += [line.split() for line in path.read_text().splitlines()[1:]]
    ports = {int(local.rpartition(":")[2], 16) for _, local, _, state, *_ in rows if state == _LISTENING}
    # The node itself listens, so without any port the lists cannot be read, and nothing is known.
    return endpoint.is_loopback and bool(ports) and endpoint.port not in ports
