"""Finds the policy services that a site queries, and whether the node's policy server is among them.

A *policy check* (`question` in the code) is a `check_policy_service` restriction. Its argument is either a plain
address or an address with attributes: `{ ADDRESS, NAME=VALUE, ... }`. Throughout, `asked` is an address as configured
in Postfix, and `policy` is the address on which the node listens.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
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

_GREYLISTER_ADDRESS: Final = re.compile(r"gr[ea]y|:(?:10023|60000|2501)$")
"""Matches the address of another greylister, by a keyword or by the usual ports of postgrey and sqlgrey."""
_POSSIBLE_POSTGREY_PORT: Final = 10030
"""The port that some distributions give postgrey."""


def address(argument: str) -> str:
    """Return the address from the argument of a `check_policy_service`."""
    items = split_list(argument.strip("{}"))
    return items[0] if items else ""


def attributes(argument: str) -> dict[str, str | None]:
    """Return the attributes from the argument of a `check_policy_service`. An item without `=` has the value None."""
    values: dict[str, str | None] = {}
    for item in split_list(without_braces(argument))[1:]:
        name, equals, value = without_braces(item).partition("=")
        values[name.strip()] = value.strip() if equals else None
    return values


def default_action(configuration: Configuration, service: MasterService, question: Restriction) -> str:
    """Return the action that Postfix takes if the policy check gets no answer."""
    own_action = attributes(question.argument).get("default_action")
    return own_action or configuration.value("smtpd_policy_service_default_action", service)


def passes_unanswered(configuration: Configuration, service: MasterService, question: Restriction) -> bool:
    """Return True if Postfix lets mail through when this policy service does not answer."""
    return question.is_trial or default_action(configuration, service, question).upper() in ("DUNNO", "OK", "PERMIT")


def questions(configuration: Configuration, service: MasterService | None) -> list[Restriction]:
    """Return the policy checks in all restriction lists and classes of a service."""
    items = all_restrictions(configuration, service)
    return [restriction for restriction in items if restriction.name == ASK and restriction.argument]


def all_questions(configuration: Configuration, services: Iterable[MasterService | None]) -> list[Restriction]:
    """Return the policy checks of all these services, without duplicates."""
    return list(dict.fromkeys(question for service in services for question in questions(configuration, service)))


def addresses_in(table: str) -> list[str]:
    """Return the policy service addresses in an access table's actions, or an empty list if it is unreadable."""
    entries = read_entries(table) or []
    actions = "\n".join(entry.action for entry in entries)
    return re.findall(rf"{ASK}[\s,{{]+([^\s,}}]+)", actions)


def is_server(configuration: Configuration, asked: str, policy: str) -> bool:
    """Return True if the address `asked`, as configured in Postfix, leads to the policy server at `policy`."""
    if not policy.startswith("unix:"):
        return asked.startswith("inet:") and to_endpoint(policy).accepts(endpoint(asked))
    return asked.startswith("unix:") and socket_path(configuration, asked) == socket_path(configuration, policy)


def endpoint(asked: str) -> Endpoint:
    """Return the endpoint that Postfix connects to for `inet:HOST:PORT`. The host defaults to localhost."""
    host, port = to_endpoint(asked)
    return Endpoint(host or "localhost", port)


def socket_path(configuration: Configuration, asked: str) -> Path:
    """Return the file that `unix:PATH` names. Postfix resolves a relative path from its queue directory."""
    return Path(configuration.value("queue_directory"), asked.removeprefix("unix:")).resolve()


def is_greylisting(configuration: Configuration, restriction: Restriction, policy: str) -> bool:
    """Return True for a policy check that queries the server at `policy` and does not merely report outgoing mail."""
    return asks_server(configuration, restriction, policy) and not _has_outgoing_context(restriction)


def is_outgoing_check(configuration: Configuration, restriction: Restriction, policy: str) -> bool:
    """Return True for a policy check that reports all mail to the server at `policy` as outgoing."""
    return asks_server(configuration, restriction, policy) and _has_outgoing_context(restriction)


def asks_server(configuration: Configuration, restriction: Restriction, policy: str) -> bool:
    """Return whether the restriction asks the policy server at `policy`, in any context."""
    return restriction.name == ASK and is_server(configuration, address(restriction.argument), policy)


def _has_outgoing_context(question: Restriction) -> bool:
    return attributes(question.argument).get("policy_context") == "outgoing"


def ways_to_greylist(
    configuration: Configuration, service: MasterService, policy: str
) -> Iterator[Sequence[Restriction]]:
    """Yield each path by which incoming mail reaches the policy server.

    A path consists of the restrictions of one list, up to the one that queries the server. That last restriction is the
    policy check, or an access table that may invoke it, as at sites that greylist only some mail.
    """
    for list_name in lists_at_rcpt(configuration, service):
        items = restrictions(configuration, service, list_name)
        reached = items[: ending(configuration, items) + 1]
        for position, restriction in enumerate(reached):
            if restriction.is_trial:
                continue  # After warn_if_reject, no mail waits.
            is_question = is_greylisting(configuration, restriction, policy)
            if is_question or _may_ask(configuration, service, restriction.table, policy):
                yield items[: position + 1]


def reports_outgoing(configuration: Configuration, service: MasterService, policy: str) -> bool:
    """Return True if the policy server at `policy` is told about outgoing mail.

    That happens through a policy check with `policy_context=outgoing`, or through one that authenticated clients reach.
    """
    for list_name in lists_at_rcpt(configuration, service):
        has_logins = configuration.is_on("smtpd_sasl_auth_enable", service)
        for restriction in reachable(restrictions(configuration, service, list_name)):
            if restriction.name == LOGINS:
                has_logins = False  # Authenticated clients leave the list here.
            if asks_server(configuration, restriction, policy) and (has_logins or _has_outgoing_context(restriction)):
                return True
    return False


def other_services(configuration: Configuration, service: MasterService, policy: str) -> list[str]:
    """Return the addresses of the policy services that are queried besides the policy server at `policy`."""
    addresses = (address(question.argument) for question in questions(configuration, service))
    return [asked for asked in addresses if not is_server(configuration, asked, policy)]


def other_greylisters(
    configuration: Configuration, service: MasterService, policy: str, *, with_doubtful: bool = False
) -> list[Restriction]:
    """Return the policy checks that seem to query another greylister, judging by name, port or a running postgrey.

    With `with_doubtful`, a port that other programs may also use counts as well.
    """
    greylisters = []
    for asked in other_services(configuration, service, policy):
        has_doubtful_port = with_doubtful and endpoint(asked).port == _POSSIBLE_POSTGREY_PORT
        if _GREYLISTER_ADDRESS.search(asked) or has_doubtful_port or _is_running_postgrey(configuration, asked):
            greylisters.append(asked)
    return [question for question in questions(configuration, service) if address(question.argument) in greylisters]


def _is_running_postgrey(configuration: Configuration, asked: str) -> bool:
    """Return True if a postgrey process on this host listens on `asked`, according to its command line."""
    for _, options in running_postgreys():
        addresses = [f"unix:{path}" for path in options.get("unix", [])]
        addresses += [str(endpoint(port)) for port in options.get("inet", [])]
        if any(is_server(configuration, asked, listening) for listening in addresses):
            return True
    return False


def _may_ask(configuration: Configuration, service: MasterService, table: str, policy: str) -> bool:
    """Return True if an action of this access table may query the policy server, directly or through a class."""
    if not table:
        return False
    greylisting_classes = set()
    for class_name in configuration.classes(service):
        for restriction in restrictions(configuration, service, class_name):
            if is_greylisting(configuration, restriction, policy) and not restriction.is_trial:
                greylisting_classes.add(class_name)

    entries = read_entries(table)
    if entries is None:
        return bool(greylisting_classes)  # A table that cannot be read may name any class.
    actions = {entry.action for entry in entries}
    if any(greylisting_classes.intersection(split_list(action)) for action in actions):
        return True
    return any(is_server(configuration, asked, policy) for asked in addresses_in(table))
