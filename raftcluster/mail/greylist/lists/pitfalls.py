"""Warnings for patterns that are valid here, but match different mail than they would in Postfix or postgrey.

A regular expression is tested with a generated example of what it matches. If checks normalize that example to a form
that the expression no longer matches, the warning quotes the example.
"""

import re
from contextlib import suppress
from functools import lru_cache
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.envelope.addresses import simple_sender
from raftcluster.mail.greylist.lists import rules
from raftcluster.mail.greylist.lists.expressions import is_match
from raftcluster.mail.greylist.lists.patterns import find_mistake, to_ascii, to_pattern
from raftcluster.mail.greylist.machine.rules import normal_sender

_ATOM: Final = re.compile(
    r"(\(\?[a-zA-Z]*:|\[\^?\]?(?:\[:\w+:\]|\\.|[^]\\])*\]|\\.|.)(?:([?*])|\+|\{([0-9]{1,3})[,0-9]*\})?\??"
)
"""Matches one character, class or parenthesis of a regular expression, with its quantifier."""
_OTHER_SYNTAX: Final = {
    r"(?<!\\)\{,[0-9]+\}": "{,N} is not a repetition here: write {0,N}",
    r"\\<[\w(\[](?!.*\\>\$)|(?<=[\w)\]])\\>(?!\$)": r"\< and \> are not word boundaries here: write \b",
}
_ADDRESS: Final = re.compile(r"[0-9]+\.[0-9.]*|[0-9a-f]*:[0-9a-f:]*", re.IGNORECASE)
_ORDINARY: Final = re.compile(r"(?:[a-z0-9._-]+@)?[a-z0-9.-]+")
"""Matches an address or a name without any character that could be a mistake."""


def list_warning(kind: str, pattern: str) -> str:
    """Return a warning if a valid list entry matches different mail than it appears to.

    Args:
        kind: The kind of the entry, such as `sender` or `client-name`.
        pattern: The pattern of the entry.

    Returns:
        A warning for the operator that says what the entry does or does not match. It is empty if no pitfall is known.
    """
    is_expression = rules.is_expression(pattern)
    if is_expression:
        for syntax, warning in _OTHER_SYNTAX.items():
            if re.search(syntax, pattern):
                return warning
    example = _example(pattern) if is_expression else pattern
    if kind == rules.CLIENT_NAME and _ADDRESS.fullmatch(example):
        return "it is compared with the client's name, never with its address: write a network"
    if not is_expression:
        return _literal_warning(kind, pattern)
    if kind != rules.CLIENT_NAME and not example.partition("@")[2]:
        example = f"{example.removesuffix('@')}@example.org"
    for text in (example, f"a{example}"):
        seen = to_ascii(normal_sender(text).decode() if kind == rules.SENDER else text)
        if seen != text and is_match(pattern, text) and not is_match(pattern, seen):
            return f"it does not match {text}, which checks see as {seen}"
    return ""


def _literal_warning(kind: str, pattern: str) -> str:
    # A listing asks about every entry, and most need not be normalized to see that they have no pitfall.
    if not _ORDINARY.fullmatch(pattern):
        with suppress(Rejected):
            if mistake := find_mistake(kind, to_pattern(kind, pattern)):
                return f"it {mistake.problem}: {mistake.remedy}"
    if kind != rules.SENDER or simple_sender(pattern):
        return ""
    seen = normal_sender(pattern).decode(errors="replace")
    is_wider = seen.rpartition("@")[0] != pattern.encode().lower().decode().rpartition("@")[0]
    return f"it matches every sender that checks see as {seen}" if is_wider else ""


def _example(expression: str) -> str:
    """Generate a short string that the expression probably matches.

    It takes the first branch of each alternation, and repeats each part as few times as possible.
    """
    groups = [[""]]
    for atom, optional, least in _ATOM.findall(expression[1:-1].replace("(?i)", "")):
        if atom.startswith("("):
            groups.append([""])
        elif atom == "|":
            groups[-1].append("")
        else:
            text = groups.pop()[0] if atom == ")" and groups[1:] else _character(atom)
            groups[-1][-1] += text[: rules.PATTERN_BYTES] * (0 if optional else int(least or 1))
    return groups[0][0]


@lru_cache(maxsize=256)
def _character(atom: str) -> str:
    if len(atom) == 1:
        return atom.strip("^$")
    return next((sign for sign in "a-1." + atom if is_match(f"/^{atom}$/", sign)), "")
