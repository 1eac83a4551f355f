"""The policy services that a site asks, and whether the node is among them.

A *question* is a restriction `check_policy_service`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix.relaying import LOGINS, ending, reachable
from raftcluster.mail.postfix.restrictions import Restriction, all_restrictions, lists_at_rcpt, restrictions
from raftcluster.mail.postfix.table_text import read_entries, without_braces
from raftcluster.mail.postfix.use import Endpoint, to_endpoint
from raftcluster.mail.postgrey_process import running_postgreys

ASK: Final = "check_policy_service"
MOVE_IN: Final = "replace it with `raftcluster greylist move-in`, or correct the address if the node had it before"

_GREYLISTER: Final = re.compile(r"gr[ea]y|:(?:10023|60000|2501)$")
"""The numbers are the usual ports of postgrey and sqlgrey."""
_DOUBTFUL_PORT: Final = 10030
"""Some distributions give postgrey this port."""


def address(argument: str) -> str:
    """Return the address in the argument of a question."""
    return next(iter(split_list(argument.strip("{}"))), "")


def attributes(argument: str) -> dict[str, str | None]:
    """Return what follows the address in the argument of a question. An item without `=` has the value None."""
    items = (without_braces(each).partition("=") for each in split_list(without_braces(argument))[1:])
    return {name.strip(): value.strip() if equals else None for name, equals, value in items}


def default_action(configuration: Configuration, service: MasterService, question: Restriction) -> str:
    """Return what Postfix does if the question gets no answer."""
    own = attributes(question.argument).get("default_action")
    return own or configuration.value("smtpd_policy_service_default_action", service)


def passes_unanswered(configuration: Configuration, service: MasterService, question: Restriction) -> bool:
    """Return True if mail passes while the question gets no answer."""
    return question.is_trial or default_action(configuration, service, question).upper() in ("DUNNO", "OK", "PERMIT")


def questions(configuration: Configuration, service: MasterService | None) -> list[Restriction]:
    """Return the questions in all lists and classes of a service."""
    return [each for each in all_restrictions(configuration, service) if each.name == ASK and each.argument]


def addresses_in(table: str) -> list[str]:
    """Return the addresses of the policy services that the actions of a readable access table ask."""
    actions = "\n".join(each.action for each in read_entries(table) or ())
    return re.findall(rf"{ASK}[\s,{{]+([^\s,}}]+)", actions)


def is_server(configuration: Configuration, asked: str, policy: str) -> bool:
    """Return True if the address `asked`, as Postfix has it, leads to the policy server at `policy`."""
    if not policy.startswith("unix:"):
        return asked.startswith("inet:") and to_endpoint(policy).accepts(endpoint(asked))
    return asked.startswith("unix:") and socket_path(configuration, asked) == socket_path(configuration, policy)


def endpoint(asked: str) -> Endpoint:
    """Return where Postfix connects for `inet:HOST:PORT`. Without a host, that is localhost."""
    host, port = to_endpoint(asked)
    return Endpoint(host or "localhost", port)


def socket_path(configuration: Configuration, asked: str) -> Path:
    """Return the file that `unix:PATH` names."""
    return Path(configuration.value("queue_directory"), asked.removeprefix("unix:")).resolve()


def is_greylisting(configuration: Configuration, restriction: Restriction, policy: str) -> bool:
    """Return True for a question to the policy server at `policy` that does not merely report outgoing mail."""
    if restriction.name != ASK or attributes(restriction.argument).get("policy_context") == "outgoing":
        return False
    return is_server(configuration, address(restriction.argument), policy)


def ways_to_greylist(
    configuration: Configuration, service: MasterService, policy: str
) -> Iterator[Sequence[Restriction]]:
    """Yield each beginning of a list that takes mail for this site to the greylist.

    It ends with the question, or with an access table that may ask it, as at sites that greylist only some mail.
    """
    for name in lists_at_rcpt(configuration, service):
        items = restrictions(configuration, service, name)
        for position, each in enumerate(items[: ending(configuration, items) + 1]):
            if each.is_trial:
                continue
            if is_greylisting(configuration, each, policy) or _may_ask(configuration, service, each.table, policy):
                yield items[: position + 1]


def reports_outgoing(configuration: Configuration, service: MasterService, policy: str) -> bool:
    """Return True if the policy server at `policy` hears of outgoing mail: by `policy_context`, or about logins."""
    for name in lists_at_rcpt(configuration, service):
        has_logins = configuration.is_on("smtpd_sasl_auth_enable", service)
        for restriction in reachable(restrictions(configuration, service, name)):
            if restriction.name == LOGINS:
                has_logins = False
            is_asked = restriction.name == ASK and is_server(configuration, address(restriction.argument), policy)
            if is_asked and (has_logins or not is_greylisting(configuration, restriction, policy)):
                return True
    return False


def other_services(configuration: Configuration, service: MasterService, policy: str) -> list[str]:
    """Return the addresses of the policy services that are asked besides the policy server at `policy`."""
    addresses = (address(question.argument) for question in questions(configuration, service))
    return [asked for asked in addresses if not is_server(configuration, asked, policy)]


def other_greylisters(
    configuration: Configuration, service: MasterService, policy: str, *, with_doubtful: bool = False
) -> list[Restriction]:
    """Return the questions to what seems to be another greylister, by its name, its port or a running postgrey.

    With `with_doubtful`, a port counts that other programs may have as well.
    """
    greylisters = []
    for asked in other_services(configuration, service, policy):
        is_doubtful = endpoint(asked).port == _DOUBTFUL_PORT
        if _GREYLISTER.search(asked) or (with_doubtful and is_doubtful) or _is_running_postgrey(configuration, asked):
            greylisters.append(asked)
    return [question for question in questions(configuration, service) if address(question.argument) in greylisters]


def _is_running_postgrey(configuration: Configuration, asked: str) -> bool:
    for _, options in running_postgreys():
        addresses = [f"unix:{path}" for path in options.get("unix", [])]
        addresses += [str(endpoint(port)) for port in options.get("inet", [])]
        if any(is_server(configuration, asked, listening) for listening in addresses):
            return True
    return False


def _may_ask(configuration: Configuration, service: MasterService, table: str, policy: str) -> bool:
    if not table:
        return False
    asking = {
        name
        for name in configuration.classes(service)
        for each in restrictions(configuration, service, name)
        if is_greylisting(configuration, each, policy) and not each.is_trial
    }
    entries = read_entries(table)
    if entries is None:
        return bool(asking)
    if any(asking.intersection(split_list(action)) for action in {each.action for each in entries}):
        return True
    return any(is_server(configuration, each, policy) for each in addresses_in(table))
