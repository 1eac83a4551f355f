"""Computes the changes that make Postfix query the node instead of another greylister."""

import re
from typing import Final, NamedTuple

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, item_spans, read_configuration
from raftcluster.mail.postfix import greylisting_lines, paths, policy_services
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.greylisting_lines import REJECT_UNLISTED, should_refuse_unlisted
from raftcluster.mail.postfix.policy_services import ASK, address
from raftcluster.mail.postfix.restrictions import RECIPIENTS, all_restrictions, lists_at_rcpt, restrictions

ALREADY_IN_MAIN_CF: Final = "Postfix already asks this node, so main.cf needs no change."
"""The note for lines that main.cf already has. They are still returned, because scripts apply them on every run."""

_Position = tuple[str, tuple[int, int] | None]
"""The setting that contains a restriction, and the restriction's span in its text."""


class MoveLines(NamedTuple):
    """The changes that the administrator has to make to replace another greylister."""

    main_cf: list[str]
    """Lines for main.cf, each replacing the parameter's current line."""
    notes: list[str]


def move_lines(predecessor: str, port: str, restriction: str) -> MoveLines:
    """Return the changes that replace the policy check for `port` with `restriction`.

    If Postfix has no such check, the changes add `restriction` instead. `predecessor` is the other greylister's name.
    """
    notes: list[str] = []
    try:
        configuration = read_configuration()
        if configuration is None:
            line = f"{RECIPIENTS} = permit_mynetworks, permit_sasl_authenticated, {REJECT_UNLISTED}, {restriction}"
            note = (
                "This host has no Postfix, so the line fits only its default restrictions. "
                f"If you accept mail to unknown recipients, leave out {REJECT_UNLISTED}."
            )
            return MoveLines([line], [note])
        edits = Edits(configuration, names_directory=False)
        policy = address(restriction.removeprefix(ASK).strip())
        if _replace(edits, configuration, port, restriction, notes):
            notes += [f"master.cf asks {predecessor}, too. Run: {command}" for command in edits.master_commands]
        else:
            notes += _nothing_replaced(configuration, predecessor, port, policy)
            greylisting_lines.add_lines(edits, configuration, policy, restriction)
            if edits.master_commands:
                return MoveLines([], [*notes, "master.cf has to change as well: see `raftcluster postfix lines`."])
            notes += edits.remarks
    except Refusal as error:
        return MoveLines([], [*notes, f"There is no line for main.cf: {error}"])
    lines = _main_cf_lines(edits, configuration, restriction)
    if not edits.main_cf and not notes:
        notes.append(ALREADY_IN_MAIN_CF)
    return MoveLines(lines, notes)


def _main_cf_lines(edits: Edits, configuration: Configuration, restriction: str) -> list[str]:
    """Return the main.cf lines of the parameters that the edits set, and of those that already have `restriction`."""
    names = []
    for name in configuration.parameters:
        with_single_spaces = " ".join(edits.written(name).split())
        if restriction in with_single_spaces:
            names.append(name)
    names += [name for name in edits.main_cf if name not in names]
    return [f"{name} = {_without_indents(edits.written(name))}" for name in names]


def _without_indents(text: str) -> str:
    """Return a list with single spaces between its items. Whitespace within an item may matter, so it is kept."""
    result = ""
    position = 0
    for start, end in item_spans(text):
        result += re.sub(r"\s+", " ", text[position:start]) + text[start:end]
        position = end
    return result


def _replace(edits: Edits, configuration: Configuration, port: str, restriction: str, notes: list[str]) -> bool:
    """Replace each policy check that queries `port`, and add notes for those that need manual edits.

    Return True if any policy check queries `port`.
    """
    spans_by_setting: dict[str, set[tuple[int, int]]] = {}
    manual_places: set[str] = set()
    for server in (None, *paths.servers(configuration)):  # None stands for main.cf without any overrides.
        for item in all_restrictions(configuration, server):
            if item.name == ASK and _is_at(address(item.argument), port):
                if item.span is None:
                    manual_places.add(item.setting)  # The check has no text of its own, as within a condition.
                else:
                    spans_by_setting.setdefault(item.setting, set()).add(item.span)
            elif any(_is_at(asked, port) for asked in policy_services.addresses_in(item.table)):
                manual_places.add(item.table)  # The check is the action of an access table.

    guarded = _checks_to_guard(configuration, port)
    for setting, spans in spans_by_setting.items():
        text = edits.written(setting)
        for start, end in sorted(spans, reverse=True):  # Back to front, so that the remaining spans stay valid.
            guard = f"{REJECT_UNLISTED}, " if (setting, (start, end)) in guarded else ""
            text = text[:start] + guard + restriction + text[end:]
        edits.set(setting, text)
    for place in sorted(manual_places):
        notes.append(f"In {place}, replace the other greylister with `{restriction}` by hand.")
    return bool(spans_by_setting or manual_places)


def _checks_to_guard(configuration: Configuration, port: str) -> set[_Position]:
    """Return the policy checks for `port` that should follow `reject_unlisted_recipient`, as in `postfix lines`.

    A check is included only if that is right for every SMTP server that uses it.
    """
    verdicts: dict[_Position, list[bool]] = {}
    for server in paths.servers(configuration):
        for list_name in lists_at_rcpt(configuration, server):
            items = restrictions(configuration, server, list_name)
            for at, item in enumerate(items):
                if item.name == ASK and not item.is_trial and _is_at(address(item.argument), port):
                    verdict = should_refuse_unlisted(configuration, server, list_name, items[:at], items[at + 1 :])
                    verdicts.setdefault((item.setting, item.span), []).append(verdict)
    return {position for position, found in verdicts.items() if all(found)}


def _nothing_replaced(configuration: Configuration, predecessor: str, port: str, policy: str) -> list[str]:
    """Return a warning if Postfix may still query the predecessor, although no policy check for `port` was found.

    Postfix may query it at another address, or from a place that was not searched.
    """
    questions = policy_services.all_questions(configuration, [None, *paths.servers(configuration)])
    addresses = {address(question.argument) for question in questions}
    other_addresses = [asked for asked in addresses if not policy_services.is_server(configuration, asked, policy)]
    if other_addresses:
        problem = f"Nothing was replaced in main.cf, which still asks {', '.join(sorted(other_addresses))}"
    elif port and not addresses:
        problem = f"Nothing was replaced in main.cf, which does not ask {predecessor}"
    else:
        return []
    return [f"{problem}. Remove the other greylister from Postfix before you stop it, or all mail is deferred."]


def _is_at(asked: str, port: str) -> bool:
    """Return True if the last component of the address `asked` is `port`: a number, or the file name of a socket."""
    return bool(port) and re.split("[:/]", asked)[-1] == port
