"""The changes with which Postfix asks the node in the place of another greylister."""

from __future__ import annotations

import re
from typing import NamedTuple

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, item_spans, read_configuration
from raftcluster.mail.postfix import greylisting_lines, paths, policy_services
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.policy_services import ASK, address
from raftcluster.mail.postfix.restrictions import RECIPIENTS, all_restrictions


class MoveLines(NamedTuple):
    """What the administrator has to do."""

    main_cf: list[str]
    notes: list[str]


def move_lines(predecessor: str, port: str, restriction: str) -> MoveLines:
    """Return what puts `restriction` in the place of the policy service at `port`, or adds it if there is none."""
    notes: list[str] = []
    try:
        configuration = read_configuration()
        if configuration is None:
            line = f"{RECIPIENTS} = permit_mynetworks, permit_sasl_authenticated, {restriction}"
            return MoveLines([line], ["This host has no Postfix, so the line fits only its default restrictions."])
        edits = Edits(configuration, names_directory=False)
        policy = address(restriction.removeprefix(ASK).strip())
        if _replace(edits, configuration, port, restriction, notes):
            notes += [f"master.cf asks {predecessor}, too. Run: {each}" for each in edits.master_commands]
        else:
            notes += _nothing_replaced(configuration, predecessor, port, policy)
            greylisting_lines.add_lines(edits, configuration, policy, restriction)
            if edits.master_commands:
                return MoveLines([], [*notes, "master.cf has to change as well: see `raftcluster postfix lines`."])
            notes += edits.remarks
    except Refusal as error:
        return MoveLines([], [*notes, f"There is no line for main.cf: {error}"])
    present = [name for name in configuration.parameters if restriction in " ".join(edits.written(name).split())]
    names = dict.fromkeys([*present, *edits.main_cf])
    return MoveLines([f"{name} = {_without_indents(edits.written(name))}" for name in names], notes)


def _without_indents(text: str) -> str:
    """Return a list with single spaces between its items. White space within an item may matter, and stays."""
    result = ""
    position = 0
    for start, end in item_spans(text):
        result += re.sub(r"\s+", " ", text[position:start]) + text[start:end]
        position = end
    return result


def _replace(edits: Edits, configuration: Configuration, port: str, restriction: str, notes: list[str]) -> bool:
    """Replace each question to `port`, and note those that no command can reach. Return True if there was any."""
    spans: dict[str, set[tuple[int, int]]] = {}
    by_hand: set[str] = set()
    for server in (None, *paths.servers(configuration)):
        for each in all_restrictions(configuration, server):
            if each.name == ASK and _is_at(address(each.argument), port):
                if each.span is None:
                    by_hand.add(each.setting)
                else:
                    spans.setdefault(each.setting, set()).add(each.span)
            elif any(_is_at(asked, port) for asked in policy_services.addresses_in(each.table)):
                by_hand.add(each.table)
    for setting, places in spans.items():
        text = edits.written(setting)
        for start, end in sorted(places, reverse=True):
            text = text[:start] + restriction + text[end:]
        edits.set(setting, text)
    notes += [f"In {each}, replace the other greylister with `{restriction}` by hand." for each in sorted(by_hand)]
    return bool(spans or by_hand)


def _nothing_replaced(configuration: Configuration, predecessor: str, port: str, policy: str) -> list[str]:
    servers = (None, *paths.servers(configuration))
    asked = {address(each.argument) for server in servers for each in policy_services.questions(configuration, server)}
    if others := sorted(each for each in asked if not policy_services.is_server(configuration, each, policy)):
        problem = f"Nothing was replaced in main.cf, which still asks {', '.join(others)}"
    elif port and not asked:
        problem = f"Nothing was replaced in main.cf, which does not ask {predecessor}"
    else:
        return []
    return [f"{problem}. Take the other greylister out of Postfix before you stop it, or all mail is deferred."]


def _is_at(asked: str, port: str) -> bool:
    return bool(port) and re.split("[:/]", asked)[-1] == port
