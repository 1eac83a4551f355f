"""Adds the policy check that makes Postfix query the policy server about incoming mail, but not about outgoing mail.

Postfix evaluates several lists of restrictions for each recipient. A list ends at the first restriction that permits or
rejects the mail, and a permit ends only its own list. Greylisting neither permits mail nor rejects it permanently, so
the position of the policy check determines only which mail has to wait. That position must meet three conditions:

1. The policy check must come before any restriction that accepts all incoming mail, or nothing is greylisted.
2. It must come after the permits for the site's own clients and for all who may relay, or outgoing mail is greylisted.
   Only the permit for authenticated clients is optional, because the policy server never defers them.
3. A missing permit may be added only at the end of a list, or before its final `permit`. Anywhere else it would let
   clients skip the restrictions that follow.

A site without such a position is declined: it gets no commands, but advice on what to do by hand. Start with
`add_lines`. An *entrance* is an SMTP server that accepts mail from other sites, and a `question` in the code is a
`check_policy_service` restriction.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, MasterService, connectable_host
from raftcluster.mail.postfix import paths, policy_services, port_clashes, relaying
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.policy_services import ASK
from raftcluster.mail.postfix.relaying import CLIENT_PERMITS, LOGINS, OWN_NETWORKS
from raftcluster.mail.postfix.restrictions import (
    RECIPIENTS,
    RELAYING,
    SENDERS,
    TRIAL,
    Restriction,
    all_restrictions,
    lists_and_classes,
    lists_at_rcpt,
    restrictions,
)
from raftcluster.mail.postfix.syntax import mistakes
from raftcluster.mail.postfix.table_text import read_entries
from raftcluster.mail.postfix.use import Endpoint, require_ip_version, to_endpoint

VARIABLE: Final = "raftcluster_greylisting"
"""The main.cf parameter that holds the added restrictions when other SMTP servers share the same list.

Those servers override it with an empty value.
"""

REJECT_UNLISTED: Final = "reject_unlisted_recipient"
_DEFAULT_ATTRIBUTES: Final = " timeout=5s, default_action=DUNNO }"
"""Default attributes of the policy check, used if the restriction that the node prints has no attributes.

With DUNNO, mail passes while the node is down.
"""


class _Place(NamedTuple):
    """The position at which the policy check is inserted."""

    setting: str
    offset: int
    """Offset in the setting's text at which the policy check is inserted. It may be the end of the text."""
    guards: tuple[str, ...]
    """Restrictions inserted before the policy check, so that mail which must not be greylisted does not reach it."""


def add_lines(edits: Edits, configuration: Configuration, policy: str, restriction: str | None) -> None:
    """Add the policy check to each entrance that does not yet ask the policy server at the address `policy`.

    The check takes its attributes, such as the timeout, from `restriction`, which is the line that the node prints.
    Raises `Refusal` if it cannot be added without a risk to other mail.
    """
    attributes = (restriction or "").partition(",")[2] or _DEFAULT_ATTRIBUTES
    question = f"{ASK} {{ {_smtpd_address(configuration, policy)},{attributes}"

    # Entrances that take their list from the same setting share a place, and the check is inserted there only once.
    entrances_by_place: dict[_Place, list[MasterService]] = {}
    for entrance in paths.required_entrances(configuration):
        if any(policy_services.ways_to_greylist(configuration, entrance, policy)):
            continue
        _check_preconditions(configuration, entrance, policy)
        place = _find_place(edits, configuration, entrance, question)
        entrances_by_place.setdefault(place, []).append(entrance)
        for address in policy_services.other_services(configuration, entrance, policy):
            edits.remark(f"Postfix also asks {address}. If that greylists, take it out, or senders wait twice.")

    edits.explain("Greylisting: ask the policy server about each recipient of mail from other sites.")
    for place, entrances in entrances_by_place.items():
        _insert_policy_check(edits, configuration, place, entrances, question)


def _insert_policy_check(
    edits: Edits, configuration: Configuration, place: _Place, entrances: Sequence[MasterService], question: str
) -> None:
    """Insert the policy check and its guards so that they apply to these entrances, and to no other SMTP server."""
    addition = ", ".join([*place.guards, question])
    sharing_servers = []
    for server in paths.servers(configuration):
        if server not in entrances and _lists_using(configuration, server, place.setting):
            sharing_servers.append(server)
    if not sharing_servers:
        edits.insert(place.setting, place.offset, addition)
        return

    # Another server, such as the submission port, reads the same setting. So the list only refers to a parameter with
    # the addition, and that server empties the parameter in master.cf.
    if edits.written(VARIABLE) not in ("", addition):
        # Decline the site: there is only one such parameter, and it already holds other restrictions.
        problem = f"{entrances[0].key} needs other restrictions than those in {VARIABLE}"
        raise Refusal(problem, subject=VARIABLE, remedy=_manual_remedy(configuration, entrances[0], question))
    edits.set(VARIABLE, addition)
    edits.insert(place.setting, place.offset, f"${VARIABLE}")
    for server in sharing_servers:
        edits.explain(f"Greylisting: {server.key} shares that list, and stays as it is.")
        edits.override(server, VARIABLE, "")


def _check_preconditions(configuration: Configuration, entrance: MasterService, policy: str) -> None:
    """Raise `Refusal` if the administrator has to correct something before a policy check can work at this entrance."""
    # With a typo, the intent of the lists is unknown.
    mistake = next(mistakes(configuration, entrance), None)
    if mistake is not None:
        raise mistake.to_refusal()

    setting = next(port_clashes.settings_at(configuration, policy), None)
    if setting is not None:
        problem = f"{setting} needs the policy server's address {policy} for another program"
        raise Refusal(problem, subject=setting, remedy="give the node a free port with --policy")

    # With two greylisters, senders would wait twice.
    greylisters = policy_services.other_greylisters(configuration, entrance, policy, with_doubtful=True)
    if greylisters:
        setting = greylisters[0].setting
        address = policy_services.address(greylisters[0].argument)
        problem = f"{setting} asks {address}, which seems to be another greylister"
        raise Refusal(problem, subject=setting, remedy=policy_services.MOVE_IN)
    milters = paths.greylisting_milters(configuration, entrance)
    if milters:
        setting = configuration.setting("smtpd_milters", entrance)
        problem = f"{setting} has {milters[0]}, which seems to be another greylister"
        raise Refusal(problem, subject=setting, remedy="remove it, or add the policy check by hand if it is not one")

    # After warn_if_reject, Postfix only logs what the policy server answers. A second check would overrule that choice.
    for question in policy_services.questions(configuration, entrance):
        if question.is_trial and policy_services.is_greylisting(configuration, question, policy):
            problem = f"{question.setting} asks the policy server after {TRIAL}"
            raise Refusal(problem, subject=question.setting, remedy=f"remove {TRIAL} there")

    if VARIABLE in entrance.overrides:
        setting = configuration.setting(VARIABLE, entrance)
        raise Refusal(f"{setting} turns greylisting off", subject=setting, remedy="remove it from master.cf")

    # A chrooted smtpd sees only the queue directory, and the path of a socket in there would be relative.
    if entrance.is_chrooted and _smtpd_address(configuration, policy).startswith("unix:/"):
        remedy = f"give the node a socket below {configuration.value('queue_directory')}"
        raise Refusal(f"{entrance.key} cannot reach {policy} from its chroot", subject=entrance.key, remedy=remedy)


def _find_place(edits: Edits, configuration: Configuration, entrance: MasterService, question: str) -> _Place:
    """Return the best position for the policy check, and add remarks on tables that may exempt recipients from it.

    Raises `Refusal` if no position is safe.
    """
    for list_name, position in _candidates(configuration, entrance):
        place = _place_at(configuration, entrance, list_name, position)
        if place is not None:
            before = restrictions(configuration, entrance, list_name)[:position]
            _remark_on_tables(edits, configuration, entrance, before)
            return place

    setting = configuration.setting(RECIPIENTS, entrance)
    problem = f"{setting} has no place that incoming mail reaches and outgoing mail does not"
    lookups = _lookups_among(relaying.relaying_past(configuration, entrance, []))
    if lookups:
        problem += f", since `{lookups[0]}` may let clients relay"
    raise Refusal(problem, subject=setting, remedy=_manual_remedy(configuration, entrance, question))


def _candidates(configuration: Configuration, entrance: MasterService) -> Sequence[tuple[str, int]]:
    """Return the candidate (list name, position) pairs for the policy check, best first.

    In each list, the check goes at the last position that incoming mail reaches. That way, the site's exemptions apply
    to greylisting, and mail that is rejected anyway is not looked up. The recipient restrictions are preferred for the
    same reasons. A position after a table that may accept every mailbox is the last resort, because mail may never get
    there.
    """
    surely_reached = []
    perhaps_reached = []
    for list_name in (RECIPIENTS, RELAYING, SENDERS):
        # With smtpd_delay_reject = no, Postfix evaluates the sender restrictions before it knows a recipient.
        if list_name not in lists_at_rcpt(configuration, entrance):
            continue
        items = restrictions(configuration, entrance, list_name)
        surely_reached.append((list_name, _earliest_ending(configuration, items)))
        perhaps_reached.append((list_name, relaying.ending(configuration, items)))
    return surely_reached + perhaps_reached


def _earliest_ending(configuration: Configuration, items: Sequence[Restriction]) -> int:
    """Return the position of the first restriction that may accept or reject all incoming mail.

    If there is none, return the length of the list.
    """
    ending = relaying.ending(configuration, items)
    for position, restriction in enumerate(items[:ending]):
        if relaying.may_accept_every_mailbox(configuration, restriction):
            return position
    return ending


def _remark_on_tables(
    edits: Edits, configuration: Configuration, entrance: MasterService, before: Sequence[Restriction]
) -> None:
    """Add remarks on recipient tables that may list either a few exceptions or every mailbox.

    Only the administrator knows which is the case. `before` contains the restrictions that precede the policy check in
    its list.
    """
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
    """Return the permits to add after the restrictions `before`, so that no outgoing mail reaches the policy check."""
    present = {str(restriction) for restriction in before}
    needed = (OWN_NETWORKS, LOGINS, *relaying.relaying_past(configuration, entrance, before))
    return [permit for permit in dict.fromkeys(needed) if permit not in present]


def _lookups_among(permits: Sequence[str]) -> list[str]:
    """Return the permits that are not known to be harmless when repeated, such as tables and policy services."""
    return [permit for permit in permits if permit not in CLIENT_PERMITS]


def _place_at(configuration: Configuration, entrance: MasterService, list_name: str, position: int) -> _Place | None:
    """Return the place for the policy check at this position of a list, or None if it is not safe there."""
    items = restrictions(configuration, entrance, list_name)
    before = items[:position]
    guards = _missing_permits(configuration, entrance, before)
    if any(str(restriction) == TRIAL for restriction in before):
        # Decline a list or class that ends with a stray warn_if_reject, which might apply to the addition.
        return None
    if _lookups_among(guards):
        # Decline a site whose clients relay by a table or a policy service that they have not passed yet. Repeating it
        # here as a guard might reject mail that the site currently accepts.
        return None

    if position == len(items):
        setting = configuration.setting(list_name, entrance)
        offset = len(configuration.as_written(setting))
    else:
        following = items[position]
        if following.span is None:
            # Decline a list whose next restriction comes from a condition such as ${name?a, b}: the text has no
            # position directly before it.
            return None
        if following.is_trial:
            # Decline a list with warn_if_reject at this position, which would then apply to the addition.
            return None
        if following.name in ("reject", "defer"):
            # Decline a list that accepts the wanted mail earlier, and refuses all mail that gets here.
            return None
        if following.name != "permit":
            if any(guard != LOGINS for guard in guards):
                # Decline a list in which the site's own clients get here. A permit for them would skip the restrictions
                # that follow, and could let more of them relay.
                return None
            guards = []  # Authenticated clients need no permit, because the policy server never defers them.
        setting = following.setting
        offset = following.span[0]

    if _lists_using(configuration, entrance, setting) != [list_name]:
        # Decline a site where the text belongs to a restriction class, or is also part of another list. The policy
        # check would then apply wherever else that text is used.
        return None

    if should_refuse_unlisted(configuration, entrance, list_name, before, items[position:]):
        guards.append(REJECT_UNLISTED)
    return _Place(setting, offset, tuple(guards))


def should_refuse_unlisted(
    configuration: Configuration,
    entrance: MasterService,
    list_name: str,
    before: Sequence[Restriction],
    after: Sequence[Restriction],
) -> bool:
    """Return True if `reject_unlisted_recipient` should be added before the policy check.

    That is the case if mail to unknown recipients reaches the check, although Postfix rejects such mail after the
    restriction lists anyway. The mail would be deferred first, and its retry would make the sender known to the
    greylist. The result is False if a later restriction may answer DISCARD. That action makes Postfix accept the mail
    and drop it, so rejecting the mail earlier would change the outcome.

    `before` and `after` are the restrictions around the policy check in its list.
    """
    if any(restriction.name == REJECT_UNLISTED and not restriction.is_trial for restriction in before):
        return False
    if paths.has_option(configuration, entrance, "no_unknown_recipient_checks"):
        return False
    later_restrictions = list(relaying.reachable(after))
    list_names = lists_at_rcpt(configuration, entrance)
    for later_list in list_names[list_names.index(list_name) + 1 :]:
        later_restrictions += restrictions(configuration, entrance, later_list)
    if any(_may_discard(configuration, restriction) for restriction in later_restrictions):
        return False
    return configuration.is_on("smtpd_reject_unlisted_recipient", entrance)


def _may_discard(configuration: Configuration, restriction: Restriction) -> bool:
    """Return True unless it is certain that this restriction never answers DISCARD."""
    if restriction.name == ASK:
        return True  # A policy service may answer with any action of an access table.
    if not restriction.table:
        return False
    entries = read_entries(restriction.table)
    if entries is None:
        return True  # The table is a database, or its file cannot be read.
    # An action that names a restriction class may lead to further tables.
    classes = configuration.classes()
    return any(entry.action.upper().startswith("DISCARD") or entry.action in classes for entry in entries)


def _lists_using(configuration: Configuration, server: MasterService, setting: str) -> list[str]:
    """Return the lists and classes of a server that a change to this setting would affect."""
    names = lists_and_classes(configuration, server)
    return [name for name in names if setting in configuration.sources(name, server)]


def _manual_remedy(configuration: Configuration, entrance: MasterService, question: str) -> str:
    """Return instructions for adding the policy check by hand, for a site where it cannot be added automatically.

    If incoming mail reaches the end of a restriction list, they advise appending the check there. Otherwise, they
    advise reordering the recipient restrictions.
    """
    for list_name in reversed(lists_at_rcpt(configuration, entrance)):
        items = restrictions(configuration, entrance, list_name)
        if _earliest_ending(configuration, items) < len(items):
            continue
        permits = _permits_to_advise(configuration, entrance, items)
        addition = ", ".join([*permits, question])
        advice = f"add `{addition}` by hand at the end of {configuration.setting(list_name, entrance)}"
        lookups = _lookups_among(permits)
        if lookups:
            advice += f", provided that `{', '.join(lookups)}` refuses no mail that you want"
        return advice

    permits = _permits_to_advise(configuration, entrance, [])
    addition = ", ".join([*permits, question])
    setting = configuration.setting(RECIPIENTS, entrance)
    return f"reorder {setting} by hand, so that `{addition}` comes before anything that accepts other mail"


def _permits_to_advise(
    configuration: Configuration, entrance: MasterService, before: Sequence[Restriction]
) -> list[str]:
    """Return the missing permits that the administrator should put before the policy check.

    Tables that may accept all incoming mail are left out, because possibly no mail would then reach the check.
    """
    accepting_all = set()
    for restriction in all_restrictions(configuration, entrance):
        if _earliest_ending(configuration, [restriction]) == 0:
            accepting_all.add(str(restriction))
    return [permit for permit in _missing_permits(configuration, entrance, before) if permit not in accepting_all]


def _smtpd_address(configuration: Configuration, policy: str) -> str:
    """Return the address at which smtpd reaches the policy server, in a form that works in a chroot if possible."""
    if policy.startswith("unix:"):
        queue_directory = Path(configuration.value("queue_directory")).resolve()
        socket_path = policy_services.socket_path(configuration, policy)
        if socket_path.is_relative_to(queue_directory):
            # Postfix resolves a relative path from the queue directory, which is also the root of its chroot.
            socket_path = socket_path.relative_to(queue_directory)
        return f"unix:{socket_path}"
    host, port = to_endpoint(policy)
    endpoint = Endpoint(connectable_host(host, configuration.value("inet_protocols")), port)
    require_ip_version(configuration, endpoint, "--policy")
    return f"inet:{endpoint}"
