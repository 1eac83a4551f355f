"""Detection of mistakes in the environment variables of `serve`, which would otherwise be silently ignored."""

import difflib
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from raftcluster.extension import Extension
from raftcluster.internal.arguments import SWITCH_REMEDY, to_switch
from raftcluster.internal.system.variables import plain_value

PREFIX: Final = "RAFTCLUSTER_"
_OTHER_SETTINGS: Final = ("DIR", "OPTIONS", "EXTENSION", "FAILPOINT")
"""Variables, without `PREFIX`, that raftcluster or its systemd unit reads but that are not options of `serve`."""
_MIN_SIMILARITY: Final = 0.8
"""Minimum `difflib` similarity for one name to count as a misspelling of another."""
_PREFIX_AND_NAME: Final = re.compile(r"(RAFT_CLUSTER|[^_]+)_+(.+)")
_SERVICE_LINK: Final = re.compile(r".*_(SERVICE_HOST|SERVICE_PORT(_.+)?|PORT_[0-9]+_(TCP|UDP|SCTP)(_.+)?)")
_LINK_SCHEMES: Final = ("tcp://", "udp://", "sctp://")
_BEFORE_JOINED_COMMENT: Final = re.compile(r"""(?:\\.|'[^']*'|"(?:\\.|[^"\\])*"|[^#'"\\])+(?<![$\s])#\s""")
"""Matches a shell command whose first unquoted # is followed by whitespace, but attached to the preceding word.

Such a # looks like the start of a comment, but the shell treats it as part of the word.
"""


class VariablesAlarm(Extension):
    """An extension that keeps the alarm `variables` raised for as long as the node runs."""

    name = "raftcluster-variables"

    def __init__(self, findings: Sequence[str]) -> None:
        """Create the extension. `findings`, the result of `find_mistakes`, become the alarm's message."""
        self.findings = findings

    def alarms(self) -> Mapping[str, str]:
        remedy = "correct or remove it, as in /etc/default/raftcluster, and restart the node"
        return {"variables": f"{' '.join(self.findings)} ({remedy})"}


def find_mistakes(environment: Mapping[str, str], options: Collection[str]) -> list[str]:
    """Return a message for each variable that probably does not have its intended effect.

    These are only suspicions, so they must not keep the node from starting. `options` are the option names of `serve`.
    """
    misspellings = find_misspellings(environment, options)
    findings = [f"{variable} is ignored: did you mean {meant}?" for variable, meant in misspellings.items()]

    def value_of(name: str) -> str:
        return plain_value(environment.get(PREFIX + name, ""))

    if value_of("EXTENSION") and to_switch(value_of("EXTENSION")) is None:
        findings.append(f"{PREFIX}EXTENSION is ignored: {SWITCH_REMEDY}.")
    if to_switch(value_of("FIREWALL")) is False and to_switch(value_of("NO_FIREWALL")) is False:
        findings.append(f"{PREFIX}FIREWALL and {PREFIX}NO_FIREWALL are ignored, because both say no: keep one of them.")
    if _BEFORE_JOINED_COMMENT.match(environment.get(f"{PREFIX}ALARM_COMMAND", "")):
        findings.append(
            f"{PREFIX}ALARM_COMMAND seems to end in a comment, which has become part of the command: "
            "put the comment on a line of its own, or quote the word that contains the #."
        )
    return findings


def find_misspellings(environment: Mapping[str, str], options: Collection[str]) -> dict[str, str]:
    """Map each apparently misspelled variable to the variable that was probably meant.

    `options` are the option names of `serve`. A variable that resembles no known one is skipped, since it may belong to
    another program.
    """
    known = [*(option.upper() for option in options), *_OTHER_SETTINGS]
    right = {PREFIX + name for name in known}
    found = {}
    for variable, value in sorted(environment.items()):
        if not value or variable in right or _is_service_link(variable, value):
            continue
        parts = _PREFIX_AND_NAME.fullmatch(variable.upper().replace("-", "_"))
        if parts and _closest(parts[1], [PREFIX.rstrip("_")]) and (meant := _suggest_name(parts[2], known)):
            found[variable] = PREFIX + meant
    return found


def _is_service_link(variable: str, value: str) -> bool:
    """Return whether this looks like one of the variables that Kubernetes sets for each service.

    They are named after the service, so they can start with `PREFIX` without being meant for raftcluster.
    """
    return bool(_SERVICE_LINK.fullmatch(variable)) or (variable.endswith("_PORT") and value.startswith(_LINK_SCHEMES))


def _suggest_name(name: str, known: list[str]) -> str | None:
    """Return the known name that `name` was probably meant to be, or None. Allows typos, and extra or missing words."""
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
    return next(iter(difflib.get_close_matches(name, known, 1, _MIN_SIMILARITY)), None)
