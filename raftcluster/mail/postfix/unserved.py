"""Finds the ports of this host on which Postfix expects a node, but no program is listening.

That happens when a node is started without its previous options, or with different addresses.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftcluster.mail.postconf import Configuration, Finding, is_missing
from raftcluster.mail.postfix import filter_rules, paths, policy_services
from raftcluster.mail.postfix.quarantine_check import USUAL_NODE, no_quarantine_at
from raftcluster.mail.postfix.use import Endpoint, to_endpoint

_SOCKET_LISTS: Final = (Path("/proc/net/tcp"), Path("/proc/net/tcp6"))
"""The files in which the kernel lists this host's TCP sockets."""
_LISTEN_STATE: Final = "0A"
"""The state code of a listening socket in the kernel's lists."""
_NODE_ADDRESS: Final = re.compile(r"raftcluster|:(?:10023|9781)$")
"""Matches the addresses that the manual gives to a node's policy server."""


def check_quarantine(configuration: Configuration) -> Iterator[Finding]:
    """Yield a finding for each rule that sends marked mail to a quarantine that is not running."""
    for rule in filter_rules.all_rules(configuration, USUAL_NODE):
        target = to_endpoint(rule.next_hop)
        if _is_unserved(target):
            yield no_quarantine_at(configuration, target, rule)


def check_policy(configuration: Configuration, policy: str | None) -> Iterator[Finding]:
    """Yield a finding for each policy check that queries a node's policy server which is not running.

    Yields nothing if Postfix also queries this node's own server at `policy`.
    """
    questions = policy_services.all_questions(configuration, paths.servers(configuration))
    if policy is not None and any(policy_services.asks_server(configuration, each, policy) for each in questions):
        return
    for question in questions:
        asked = policy_services.address(question.argument)
        if _is_for_node(configuration, question.argument) and _is_unanswered(configuration, asked):
            problem = f"Postfix asks {asked}, where the node runs no policy server, so nothing is greylisted."
            remedy = f"Give the node --policy {asked}, or remove that check from the restrictions."
            yield Finding("error", "greylisting", question.setting, problem, remedy)


def _is_for_node(configuration: Configuration, argument: str) -> bool:
    """Return True if the argument of a policy check looks like one that a node printed.

    A timeout and a default action are not enough, because other policy services have them too. Either the address or
    the values of those two attributes must also be typical of a node.
    """
    asked = policy_services.address(argument)
    attributes = policy_services.attributes(argument)
    if "timeout" not in attributes or "default_action" not in attributes:
        return False
    if f"{asked.removeprefix('unix:private/')}/unix" in configuration.services:
        return False  # Postfix itself starts this service.
    action = attributes["default_action"] or ""
    has_usual_values = attributes["timeout"] == "5s" and action.startswith(("DUNNO", "DEFER_IF_PERMIT 4.3.0"))
    return has_usual_values or bool(_NODE_ADDRESS.search(asked))


def _is_unanswered(configuration: Configuration, asked: str) -> bool:
    """Return True if it is certain that no program listens at the address of this policy service."""
    if asked.startswith("unix:"):
        return is_missing(policy_services.socket_path(configuration, asked))
    return _is_unserved(policy_services.endpoint(asked))


def _is_unserved(endpoint: Endpoint) -> bool:
    """Return True for a loopback address whose port has no listener in the kernel's lists. Makes no connection."""
    ports = _listening_ports()
    # The node itself listens, so an empty set means that the lists cannot be read, and nothing is known.
    return endpoint.is_loopback and bool(ports) and endpoint.port not in ports


def _listening_ports() -> set[int]:
    """Return the TCP ports on which any program on this host listens."""
    rows = []
    for path in _SOCKET_LISTS:
        with suppress(OSError):
            rows += path.read_text(encoding="utf-8").splitlines()[1:]  # The first line has the headings.
    ports = set()
    for row in rows:
        _, local_address, _, state, *_ = row.split()
        if state == _LISTEN_STATE:
            hexadecimal_port = local_address.rpartition(":")[2]
            ports.add(int(hexadecimal_port, 16))
    return ports
