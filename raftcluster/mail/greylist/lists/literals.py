r"""Rules out regular expressions by the literal text that they require, without running them.

`/^mx\d+\.example\.(com|net)$/` matches only texts that contain both `mx` and `.example.`. One pass of RE2 over a new
name costs up to 40 us for 1,000 expressions, which is too much for a burst of checks if there are 100,000.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

GRAM: Final = 4
"""The length of the substrings (n-grams) by which expressions are looked up."""

_DOT: Final = "\1"
"""Stands for a literal dot while an expression is taken apart. A dot itself then stands for anything unknown."""
_ESCAPED: Final = {r"\.": _DOT, r"\-": "-", r"\@": "@"}
_UNSURE: Final = re.compile(r"\\Q|\(\?[^:]|-\[:|[^ -~]")
_ESCAPE_OR_CLASS: Final = re.compile(
    r"\\[xpP]\{[^}]*\}|\\x..|\\[pP].|\\[0-7]{1,3}|\\.|\[\^?+\]?+(?>(?:\[:\^?\w+:\]|\\.|[^\]\\])*)\]"
)
_INNER_GROUP: Final = re.compile(r"\([^()]*\)")
_REPEATED: Final = re.compile(r".?(?:[*+?]|\{[^}]*\}?)+")
_LITERAL: Final = re.compile(rf"[a-z0-9@_{_DOT}-]+")


def required_literals(pattern: str) -> tuple[str, ...]:
    """Return substrings in lower case that each text has which a valid expression matches.

    The result is empty when in doubt, and if none of them has `GRAM` characters.
    """
    if _UNSURE.search(pattern):
        return ()
    rest = _ESCAPE_OR_CLASS.sub(lambda found: _ESCAPED.get(found[0], "."), pattern[1:-1])
    groups = 1
    while groups:
        rest, groups = _INNER_GROUP.subn(".", rest)
    if "|" in rest:
        return ()
    literals = tuple(each.replace(_DOT, ".") for each in _LITERAL.findall(_REPEATED.sub(".", rest).lower()))
    return literals if any(len(each) >= GRAM for each in literals) else ()


def grams_of(text: str) -> set[str]:
    """Return all substrings of `GRAM` characters."""
    return {text[at : at + GRAM] for at in range(len(text) - GRAM + 1)}


Filed = dict[str, tuple[tuple[str, ...], ...]]
"""The required literals of expressions, by one n-gram of each expression."""


def file_by_gram(expressions: Iterable[tuple[str, ...]]) -> Filed:
    """File the `required_literals` of each expression under its rarest n-gram, so that `.com` and the like find few."""
    grams = {literals: set().union(*map(grams_of, literals)) for literals in expressions}
    counts = Counter(chain.from_iterable(grams.values()))
    filed: Filed = {}
    for literals, own in grams.items():
        rarest = min(own, key=counts.__getitem__)
        filed[rarest] = (*filed.get(rarest, ()), literals)
    return filed


class LiteralFilter:
    """Finds the groups of expressions that may match a text."""

    def __init__(self, groups: Sequence[Filed]) -> None:
        """An empty group stands for expressions without required literals, and is always found."""
        self._groups = groups
        self._always = [number for number, filed in enumerate(groups) if not filed]
        self._numbers: dict[str, tuple[int, ...]] = {}
        for number, filed in enumerate(groups):
            for gram in filed:
                self._numbers[gram] = (*self._numbers.get(gram, ()), number)

    def candidates(self, text: str) -> set[int]:
        """Return the numbers of the groups in which the text has all required literals of some expression."""
        text = text.casefold()
        found = set(self._always)
        for gram in grams_of(text):
            for number in self._numbers.get(gram, ()):
                if any(all(map(text.__contains__, literals)) for literals in self._groups[number][gram]):
                    found.add(number)
        return found
