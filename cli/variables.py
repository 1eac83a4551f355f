"""Finds mistakes in the variables of `serve`, which would otherwise run without a setting unnoticed."""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from raftcluster.extension import Extension
from raftcluster.internal.arguments import SWITCH_REMEDY, to_switch
from raftcluster.internal.variables import without_comment

PREFIX: Final = "RAFTCLUSTER_"
_OTHER_SETTINGS: Final = ("DIR", "OPTIONS", "EXTENSION", "FAILPOINT")
"""The program or its unit reads these variables, although they are no options of `serve`."""
_LIKENESS: Final = 0.8
"""Two names count as spellings of one if `difflib` finds them at least this similar."""
_BEGINNING: Final = re.compile(r"(RAFT_CLUSTER|[^_]+)_+(.+)")
_SERVICE_LINK: Final = re.compile(r".*_(SERVICE_HOST|SERVICE_PORT(_.+)?|PORT_[0-9]+_(TCP|UDP|SCTP)(_.+)?)")
_LINK_SCHEMES: Final = ("tcp://", "udp://", "sctp://")
_BEFORE_JOINED_COMMENT: Final = re.compile(r"""(?:\\.|'[^']*'|"(?:\\.|[^"\\])*"|[^#'"\\])+(?<![$\s])#\s""")
"""This matches a shell command whose first # outside quotes ends a word, so that the shell sees no comment there."""


class VariablesAlarm(Extension):
    """Raises the alarm `variables` for as long as the node runs."""

    name = "raftcluster-variables"

    def __init__(self, findings: Sequence[str]) -> None:
        """`findings` is the result of `find_mistakes`."""
        self.findings = findings

    def alarms(self) -> Mapping[str, str]:
        remedy = "correct or remove it, as in /etc/default/raftcluster, and restart the node"
        return {"variables": f"{' '.join(self.findings)} ({remedy})"}


def find_mistakes(environment: Mapping[str, str], options: Collection[str]) -> list[str]:
    """Return a sentence for each variable that does not have the effect that was probably meant.

    None of these keeps the node from starting, because earlier releases have started with them. `options` are the names
    of the options of `serve`.
    """
    misspellings = find_misspellings(environment, options)
    findings = [f"{variable} is ignored: is {meant} meant?" for variable, meant in misspellings.items()]

    def value_of(name: str) -> str:
        return without_comment(environment.get(PREFIX + name, "")).strip()

    if value_of("EXTENSION") and to_switch(value_of("EXTENSION")) is None:
        findings.append(f"{PREFIX}EXTENSION is ignored: {SWITCH_REMEDY}.")
    if to_switch(value_of("FIREWALL")) is False and to_switch(value_of("NO_FIREWALL")) is False:
        findings.append(f"{PREFIX}FIREWALL and {PREFIX}NO_FIREWALL are ignored, because both say no: keep one of them.")
    if _BEFORE_JOINED_COMMENT.match(environment.get(f"{PREFIX}ALARM_COMMAND", "")):
        findings.append(
            f"{PREFIX}ALARM_COMMAND seems to end in a comment, which has become a part of the command: "
            "put the comment on a line of its own, or the word with the # in quotes."
        )
    return findings


def find_misspellings(environment: Mapping[str, str], options: Collection[str]) -> dict[str, str]:
    """Return the variable that is probably meant, for each one that nothing reads.

    `options` are the names of the options of `serve`. A variable that is like no known one may belong to another
    program, and is left out.
    """
    known = [*(option.upper() for option in options), *_OTHER_SETTINGS]
    right = {PREFIX + name for name in known}
    found = {}
    for variable, value in sorted(environment.items()):
        if not value or variable in right or _is_service_link(variable, value):
            continue
        parts = _BEGINNING.fullmatch(variable.upper().replace("-", "_"))
        if parts and _closest(parts[1], [PREFIX.rstrip("_")]) and (meant := _meant(parts[2], known)):
            found[variable] = PREFIX + meant
    return found


def _is_service_link(variable: str, value: str) -> bool:
    """Return True for a variable that Kubernetes sets for a service, whose name may well begin with ours."""
    return bool(_SERVICE_LINK.fullmatch(variable)) or (variable.endswith("_PORT") and value.startswith(_LINK_SCHEMES))


def _meant(name: str, known: list[str]) -> str | None:
    """Return the known name that differs from `name` by a few letters, or by words at its beginning or end."""
    longest_first = sorted(known, key=len, reverse=True)
    candidates = [
        _closest(name, known),
        *(each for each in longest_first if name.startswith(f"{each}_")),
        *(each for each in known if each.startswith(f"{name}_")),
        *(each for each in longest_first if name.endswith(f"_{each}")),
        _closest(name.partition("_")[0], known),
    ]
    return next(filter(None, candidates), None)


def _closest(name: str, known: list[str]) -> str | None:
    return next(iter(difflib.get_close_matches(name, known, 1, _LIKENESS)), None)
