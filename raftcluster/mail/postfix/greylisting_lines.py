"""The line that makes Postfix ask the policy server about mail from other sites, and about no other mail.

The policy server neither permits nor refuses, so the question changes only who waits. It goes where incoming mail still
is, and where the site's own clients and all who may relay have left the list. Permits are added only at the very end of
a list, where they change nothing. A site without such a place is declined.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, MasterService
from raftcluster.mail.postfix import paths, policy_services, port_clashes, relaying
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.policy_services import ASK
from raftcluster.mail.postfix.relaying import CLIENT_PERMITS, LOGINS, OWN_NETWORKS
from raftcluster.mail.postfix.restrictions import (
    LISTS,
    RECIPIENTS,
    RELAYING,
    SENDERS,
    TRIAL,
    Restriction,
    all_restrictions,
    lists_at_rcpt,
    restrictions,
)
from raftcluster.mail.postfix.syntax import mistakes
from raftcluster.mail.postfix.table_text import read_entries
from raftcluster.mail.postfix.use import Endpoint, to_endpoint

VARIABLE: Final = "raftcluster_greylisting"
"""The addition stands in this variable if other ports share the list. They set it to an empty text."""

_UNLISTED: Final = "reject_unlisted_recipient"


class _Place(NamedTuple):
    """Where the question goes."""

    setting: str
    offset: int
    guards: tuple[str, ...]
    """These restrictions are added before it."""


def add_lines(edits: Edits, configuration: Configuration, policy: str, restriction: str | None) -> None:
    """Have each entrance that does not ask the policy server at `policy` ask it with `restriction`.

    Raises `Refusal` if that cannot be done without a risk to other mail.
    """
    attributes = (restriction or "").partition(",")[2] or " timeout=5s, default_action=DUNNO }"
    question = f"{ASK} {{ {_smtpd_address(configuration, policy)},{attributes}"
    places: dict[_Place, list[MasterService]] = {}
    for entrance in paths.required_entrances(configuration):
        if not any(policy_services.ways_to_greylist(configuration, entrance, policy)):
            _check_understood(configuration, entrance, policy)
            places.setdefault(_find_place(edits, configuration, entrance, question), []).append(entrance)
            for asked in policy_services.other_services(configuration, entrance, policy):
                edits.remark(f"Postfix also asks {asked}. If that greylists, take it out, or senders wait twice.")
    edits.explain("Greylisting: ask the policy server about each recipient of mail from other sites.")
    for place, entrances in places.items():
        addition = ", ".join([*place.guards, question])
        others = [each for each in paths.servers(configuration) if each not in entrances]
        if sharing := [each for each in others if _lists_with(configuration, each, place.setting)]:
            if edits.written(VARIABLE) not in ("", addition):
                problem = f"{entrances[0].key} needs other restrictions than those in {VARIABLE}"
                raise Refusal(problem, subject=VARIABLE, remedy=_by_hand(configuration, entrances[0], question))
            edits.set(VARIABLE, addition)
            addition = f"${VARIABLE}"
        edits.insert(place.setting, place.offset, addition)
        for server in sharing:
            edits.explain(f"Greylisting: {server.key} shares that list, and stays as it is.")
            edits.override(server, VARIABLE, "")


def _check_understood(configuration: Configuration, entrance: MasterService, policy: str) -> None:
    for mistake in mistakes(configuration, entrance):
        raise mistake.to_refusal()
    for setting in port_clashes.settings_at(configuration, policy):
        problem = f"{setting} needs the policy server's address {policy} for another program"
        raise Refusal(problem, subject=setting, remedy="give the node a free port with --policy")
    for each in policy_services.other_greylisters(configuration, entrance, policy, with_doubtful=True):
        problem = f"{each.setting} asks {policy_services.address(each.argument)}, which seems to be another greylister"
        raise Refusal(problem, subject=each.setting, remedy=policy_services.MOVE_IN)
    for each in policy_services.questions(configuration, entrance):
        if each.is_trial and policy_services.is_greylisting(configuration, each, policy):
            problem = f"{each.setting} asks the policy server after {TRIAL}"
            raise Refusal(problem, subject=each.setting, remedy=f"remove {TRIAL} there")
    if VARIABLE in entrance.overrides:
        setting = configuration.setting(VARIABLE, entrance)
        raise Refusal(f"{setting} turns greylisting off", subject=setting, remedy="remove it from master.cf")
    if entrance.is_chrooted and _smtpd_address(configuration, policy).startswith("unix:/"):
        remedy = f"give the node a socket below {configuration.value('queue_directory')}"
        raise Refusal(f"{entrance.key} cannot reach {policy} from its chroot", subject=entrance.key, remedy=remedy)


def _find_place(edits: Edits, configuration: Configuration, entrance: MasterService, question: str) -> _Place:
    """Return the best place, and remark on the tables of recipients that bear on it. Raises `Refusal` without one."""
    for name, position in _candidates(configuration, entrance):
        if place := _place_at(configuration, entrance, name, position):
            _remark_on_tables(edits, configuration, entrance, restrictions(configuration, entrance, name)[:position])
            return place
    setting = configuration.setting(RECIPIENTS, entrance)
    problem = f"{setting} has no place that incoming mail reaches and outgoing mail does not"
    if permits := [each for each in relaying.relaying_past(configuration, entrance, []) if each not in CLIENT_PERMITS]:
        problem += f", since `{permits[0]}` may let clients relay"
    raise Refusal(problem, subject=setting, remedy=_by_hand(configuration, entrance, question))


def _candidates(configuration: Configuration, entrance: MasterService) -> Sequence[tuple[str, int]]:
    """Return the lists and positions at which the question might stand, the best first.

    The recipient restrictions are preferred, so that the site's exemptions there count, and refused mail costs nothing.
    A place behind a table that may accept every mailbox is the last resort.
    """
    names = [name for name in (RECIPIENTS, RELAYING, SENDERS) if name in lists_at_rcpt(configuration, entrance)]
    lists = {name: restrictions(configuration, entrance, name) for name in names}
    certain = [(name, _earliest_ending(configuration, items)) for name, items in lists.items()]
    doubtful = [(name, relaying.ending(configuration, items)) for name, items in lists.items()]
    return certain + doubtful


def _earliest_ending(configuration: Configuration, items: Sequence[Restriction]) -> int:
    """Return the first position at which a list may end for all mail to this site."""
    ending = relaying.ending(configuration, items)
    for position, restriction in enumerate(items[:ending]):
        if relaying.may_accept_every_mailbox(configuration, restriction):
            return position
    return ending


def _remark_on_tables(
    edits: Edits, configuration: Configuration, entrance: MasterService, before: Sequence[Restriction]
) -> None:
    """Name the tables of recipients of which only the administrator knows whether they list exceptions or everyone."""
    for restriction in before:
        if restriction.name.startswith("check_recipient_") and relaying.may_permit(restriction):
            edits.remark(
                f"Recipients that {restriction.table} accepts are not greylisted. "
                f"If it accepts every mailbox, move {ASK} before it."
            )
    for restriction in restrictions(configuration, entrance, RECIPIENTS):
        if restriction not in before and relaying.may_accept_every_mailbox(configuration, restriction):
            edits.remark(
                f"{restriction.table} may accept every mailbox, so its recipients are greylisted, too. "
                "To exempt one, run `raftcluster greylist lists add opt-out recipient ADDRESS`."
            )


def _missing_permits(configuration: Configuration, entrance: MasterService, before: Sequence[Restriction]) -> list[str]:
    """Return the restrictions that must follow `before`, so that no outgoing mail is left in the list."""
    needed = [OWN_NETWORKS, LOGINS, *relaying.relaying_past(configuration, entrance, before)]
    return [permit for permit in dict.fromkeys(needed) if permit not in map(str, before)]


def _place_at(configuration: Configuration, entrance: MasterService, name: str, position: int) -> _Place | None:
    """Return the place for the question at this position of a list, or None if it could harm other mail there."""
    items = restrictions(configuration, entrance, name)
    before = items[:position]
    guards = _missing_permits(configuration, entrance, before)
    if TRIAL in map(str, before):
        return None  # The list ends with warn_if_reject, which would apply to the addition.
    if not set(guards) <= {*CLIENT_PERMITS}:
        return None  # Clients relay by a table or a policy service, which might refuse mail if it were repeated here.

    setting = configuration.setting(name, entrance)
    offset = len(configuration.as_written(setting))
    if position < len(items):
        last = items[position]
        if last.span is None or last.is_trial or last.name in ("reject", "defer"):
            return None  # Nothing can be written directly before this restriction, or only refused mail gets here.
        setting, offset = last.setting, last.span[0]
        if last.name != "permit":
            if set(guards) - {LOGINS}:
                return None  # The site's own clients get here, and a permit for them could let more of them relay.
            guards = []
    if _lists_with(configuration, entrance, setting) != [name]:
        return None  # Another list or class shares this text.
    if _can_refuse_unlisted(configuration, entrance, name, items[position:]) and not any(
        each.name == _UNLISTED and not each.is_trial for each in before
    ):
        guards.append(_UNLISTED)
    return _Place(setting, offset, tuple(guards))


def _can_refuse_unlisted(
    configuration: Configuration, entrance: MasterService, name: str, rest: Sequence[Restriction]
) -> bool:
    """Return True if Postfix refuses an unknown recipient in the end anyway, unless something discards the mail first.

    Without a refusal before the question, such mail would be deferred first, and its retry would make a known sender.
    """
    lists = lists_at_rcpt(configuration, entrance)
    later = [each for other in lists[lists.index(name) + 1 :] for each in restrictions(configuration, entrance, other)]
    for each in (*relaying.reachable(rest), *later):
        entries = read_entries(each.table) if each.table else []
        if each.name == ASK or entries is None:
            return False
        if any(
            entry.action.upper().startswith("DISCARD") or entry.action in configuration.classes() for entry in entries
        ):
            return False
    return configuration.is_on("smtpd_reject_unlisted_recipient", entrance)


def _lists_with(configuration: Configuration, server: MasterService, setting: str) -> list[str]:
    """Return the lists and classes of a server that a change of this setting would change."""
    names = (*LISTS, *configuration.classes(server))
    return [name for name in names if setting in configuration.sources(name, server)]


def _by_hand(configuration: Configuration, entrance: MasterService, question: str) -> str:
    """Return the advice for a declined site. It names a list whose end incoming mail reaches, if there is one."""
    for name in reversed(lists_at_rcpt(configuration, entrance)):
        items = restrictions(configuration, entrance, name)
        if _earliest_ending(configuration, items) == len(items):
            permits = _permits_to_advise(configuration, entrance, items)
            addition = ", ".join([*permits, question])
            advice = f"add `{addition}` by hand at the end of {configuration.setting(name, entrance)}"
            if lookups := [permit for permit in permits if permit not in CLIENT_PERMITS]:
                advice += f", provided that `{', '.join(lookups)}` refuses no mail that you want"
            return advice
    permits = _permits_to_advise(configuration, entrance, [])
    return (
        f"reorder {configuration.setting(RECIPIENTS, entrance)} by hand, so that `{', '.join([*permits, question])}` "
        "comes before all that accepts other mail"
    )


def _permits_to_advise(
    configuration: Configuration, entrance: MasterService, before: Sequence[Restriction]
) -> list[str]:
    """Return the missing permits without the tables that would keep all incoming mail from the question."""
    present = all_restrictions(configuration, entrance)
    accepting = {str(restriction) for restriction in present if _earliest_ending(configuration, [restriction]) == 0}
    return [permit for permit in _missing_permits(configuration, entrance, before) if permit not in accepting]


def _smtpd_address(configuration: Configuration, policy: str) -> str:
    """Return the address at which smtpd reaches the policy server, also in a chroot if that is possible."""
    if policy.startswith("unix:"):
        queue = Path(configuration.value("queue_directory")).resolve()
        socket = policy_services.socket_path(configuration, policy)
        return f"unix:{socket.relative_to(queue) if socket.is_relative_to(queue) else socket}"
    endpoint = to_endpoint(policy)
    if endpoint.is_wildcard:
        endpoint = Endpoint("::1" if endpoint.host == "::" else "127.0.0.1", endpoint.port)
    return f"inet:{endpoint}"
