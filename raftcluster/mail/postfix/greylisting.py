"""Whether Postfix asks the policy server about mail from other sites, and the line that makes it do so."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from raftcluster.mail.postconf import Configuration, Finding, MasterService, split_list
from raftcluster.mail.postfix import paths
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.restrictions import AT_RCPT, BEFORE_RCPT, LISTS, classes, flatten, restrictions
from raftcluster.mail.postfix.table_text import is_table, read_entries
from raftcluster.mail.postfix.use import RUN_LINES, Endpoint, to_endpoint

_ASK: Final = "check_policy_service"
_RECIPIENTS: Final = "smtpd_recipient_restrictions"
_ENDINGS: Final = ("permit", "reject", "defer", "permit_auth_destination")
"""No mail for this site gets past one of these."""
_OWN_CLIENTS: Final = ("permit_mynetworks", "permit_sasl_authenticated")
_NO_RELAYING: Final = ("reject_unauth_destination", "defer_unauth_destination")


def add_lines(edits: Edits, configuration: Configuration, policy: str, restriction: str | None) -> None:
    """Have each entrance that does not ask the policy server at `policy` ask it with `restriction`."""
    address = _smtpd_address(configuration, policy)
    attributes = (restriction or "").partition(",")[2] or " timeout=5s, default_action=DUNNO }"
    for entrance in paths.entrances(configuration):
        if not _is_asked(configuration, entrance, policy):
            edits.explain("Greylisting: ask the policy server about each recipient of mail from other sites.")
            items = _without_question(configuration, edits.items(_RECIPIENTS, entrance), policy)
            items = _with_question(configuration, entrance, items, [_ASK, f"{{ {address},{attributes}"])
            edits.set_list(_RECIPIENTS, items, entrance)


def check(configuration: Configuration, policy: str) -> Iterator[Finding]:
    """Yield what keeps Postfix from asking the policy server at `policy`, or stalls mail when it asks."""
    for entrance in paths.entrances(configuration):
        if not _is_asked(configuration, entrance, policy):
            yield _why_not_asked(configuration, entrance, policy)
        for name in (*LISTS, *classes(configuration)):
            items = split_list(configuration.value(name, entrance))
            for position in _questions(configuration, items, policy):
                yield from _check_question(configuration, entrance, name, items[position + 1])


def _is_asked(configuration: Configuration, entrance: MasterService, policy: str) -> bool:
    """Return True if mail from another site can reach a question to the policy server at RCPT."""
    is_delayed = configuration.value("smtpd_delay_reject", entrance) != "no"
    for name in (*BEFORE_RCPT, *AT_RCPT) if is_delayed else AT_RCPT:
        items = restrictions(configuration, entrance, name)
        reached = items[: _ending(items)]
        if _questions(configuration, reached, policy):
            return True
        if any(_may_ask(configuration, entrance, table, policy) for table in filter(is_table, reached)):
            return True
    return False


def _may_ask(configuration: Configuration, entrance: MasterService, table: str, policy: str) -> bool:
    """Return True if an action in this access table may ask the policy server, as at sites that greylist some mail."""
    asking = [
        name
        for name in classes(configuration)
        if _questions(configuration, restrictions(configuration, entrance, name), policy)
    ]
    entries = read_entries(table)
    if entries is None:
        return bool(asking)
    text = "\n".join(entries)
    if any(name in text for name in asking):
        return True
    return any(_is_server(configuration, each, policy) for each in re.findall(rf"{_ASK}[\s,{{]+([^\s,}}]+)", text))


def _why_not_asked(configuration: Configuration, entrance: MasterService, policy: str) -> Finding:
    for name in reversed(LISTS):
        items = restrictions(configuration, entrance, name)
        positions = [each for each in _questions(configuration, items, policy) if "outgoing" not in items[each + 1]]
        if not positions:
            continue
        if _ending(items) < positions[0]:
            problem = f"The policy server stands after `{items[_ending(items)]}`, so nothing is greylisted."
        elif name in BEFORE_RCPT:
            problem = "With smtpd_delay_reject = no this list does not know the recipient, so nothing is greylisted."
        else:
            problem = "The policy server decides at RCPT, so in this list it greylists nothing."
        return Finding("warning", "greylisting", configuration.setting(name, entrance), problem, RUN_LINES)
    problem = f"{entrance.key} does not ask the policy server at {policy}, so nothing is greylisted."
    items = restrictions(configuration, entrance, _RECIPIENTS)
    others = [_address(argument) for item, argument in pairwise(items) if item == _ASK]
    if others:
        problem += f" It asks {', '.join(others)}."
    return Finding("warning", "greylisting", configuration.setting(_RECIPIENTS, entrance), problem, RUN_LINES)


def _check_question(
    configuration: Configuration, entrance: MasterService, name: str, argument: str
) -> Iterator[Finding]:
    setting = configuration.setting(name, entrance)
    own = re.search(r"default_action\s*=\s*([^,}]*)", argument)
    action = own[1] if own else configuration.value("smtpd_policy_service_default_action", entrance)
    if entrance.is_chrooted and _address(argument).startswith("unix:/"):
        is_passing = action.strip().upper() in ("DUNNO", "OK", "PERMIT")
        outcome = "nothing is greylisted" if is_passing else "mail is deferred"
        yield Finding(
            "warning" if is_passing else "error",
            "greylisting",
            setting,
            f"{entrance.key} runs in a chroot, where it cannot reach {_address(argument)}, so {outcome}.",
            f"Put the socket below {configuration.value('queue_directory')}, and name it relative to that directory.",
        )
    elif own is None and action.startswith("451 4.3.5"):
        yield Finding(
            "warning",
            "greylisting",
            setting,
            "The question to the policy server has no default_action, so all mail is deferred while the node is down.",
            f"Write it as `{_ASK} {{ {_address(argument)}, timeout=5s, default_action=DUNNO }}`.",
        )


def _with_question(
    configuration: Configuration, entrance: MasterService, written: Sequence[str], question: Sequence[str]
) -> list[str]:
    """Return the list with the question as late as it can be, so that mail which is refused anyway costs none."""
    items: list[str] = []
    for item in written:
        flat = flatten(configuration, entrance, [item])
        items += flat if _ending(flat) < len(flat) else [item]
    position = _ending(items)
    if items[position : position + 1] in (["reject"], ["defer"]):
        # Such a list accepts mail by its tables, so the question must come before the first of these.
        accepting = (n for n, item in enumerate(items) if re.match(r"check_\w+_access$", item) or is_table(item))
        position = min(position, next(accepting, position))
    before = flatten(configuration, entrance, items[:position])
    guards: list[str] = []
    if items[position : position + 1] in ([], ["permit"]):
        guards = [each for each in _OWN_CLIENTS if each not in before]
        relay = restrictions(configuration, entrance, "smtpd_relay_restrictions")
        is_plain = bool(relay) and set(relay) <= {*_OWN_CLIENTS, *_NO_RELAYING}
        if is_plain and set(before).isdisjoint(_NO_RELAYING):  # A site that lets others relay must go on doing so.
            guards.append("reject_unauth_destination")
    return [*items[:position], *guards, *question, *items[position:]]


def _without_question(configuration: Configuration, items: Sequence[str], policy: str) -> list[str]:
    dropped = {each + step for each in _questions(configuration, items, policy) for step in (0, 1)}
    return [item for position, item in enumerate(items) if position not in dropped]


def _ending(items: Sequence[str]) -> int:
    """Return the position of the first item that ends the list for all mail to this site, or else its length."""
    for position, item in enumerate(items):
        if item.lower() in _ENDINGS and (position == 0 or items[position - 1] != "warn_if_reject"):
            return position
    return len(items)


def _questions(configuration: Configuration, items: Sequence[str], policy: str) -> list[int]:
    """Return the positions at which the list asks the policy server."""
    return [
        position
        for position, item in enumerate(items[:-1])
        if item == _ASK and _is_server(configuration, _address(items[position + 1]), policy)
    ]


def _address(argument: str) -> str:
    return next(iter(split_list(argument.strip("{}"))), "")


def _is_server(configuration: Configuration, address: str, policy: str) -> bool:
    if not policy.startswith("unix:"):
        return address.startswith("inet:") and to_endpoint(policy).accepts(to_endpoint(address))
    socket = Path(configuration.value("queue_directory"), address.removeprefix("unix:"))
    return address.startswith("unix:") and socket.resolve() == Path(policy.removeprefix("unix:")).resolve()


def _smtpd_address(configuration: Configuration, policy: str) -> str:
    """Return the address at which smtpd reaches the policy server, also in a chroot if that is possible."""
    if policy.startswith("unix:"):
        queue = Path(configuration.value("queue_directory")).resolve()
        socket = Path(policy.removeprefix("unix:")).resolve()
        return f"unix:{socket.relative_to(queue) if socket.is_relative_to(queue) else socket}"
    endpoint = to_endpoint(policy)
    if endpoint.is_wildcard:
        endpoint = Endpoint("::1" if endpoint.host == "::" else "127.0.0.1", endpoint.port)
    return f"inet:{endpoint}"
