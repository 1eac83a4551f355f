r"""A prefilter that rules out regular expressions by the literal text that they require, without running them.

`/^mx\d+\.example\.(com|net)$/` matches only strings that contain both `mx` and `.example.`. One RE2 pass over a new
name costs up to 40 us per 1,000 expressions, which is too slow for a burst of checks against 100,000 expressions.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

GRAM: Final = 4
"""The length of the substrings (n-grams) by which expressions are looked up."""

_DOT: Final = "\1"
"""Placeholder for a literal dot while an expression is analyzed. A plain dot then stands for anything unknown."""
_ESCAPED: Final = {r"\.": _DOT, r"\-": "-", r"\@": "@"}
_UNSURE: Final = re.compile(r"\\Q|\(\?[^:]|-\[:|[^ -~]")
_ESCAPE_OR_CLASS: Final = re.compile(
    r"\\[xpP]\{[^}]*\}|\\x..|\\[pP].|\\[0-7]{1,3}|\\.|\[\^?+\]?+(?>(?:\[:\^?\w+:\]|\\.|[^\]\\])*)\]"
)
_INNER_GROUP: Final = re.compile(r"\([^()]*\)")
_REPEATED: Final = re.compile(r".?(?:[*+?]|\{[^}]*\}?)+")
_LITERAL: Final = re.compile(rf"[a-z0-9@_{_DOT}-]+")


def required_literals(pattern: str) -> tuple[str, ...]:
    """Return lowercase substrings that must occur in every string that a valid expression matches.

    The result is empty if the analysis is unsure, or if no substring has at least `GRAM` characters.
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
"""The required literals of expressions, indexed by one n-gram of each expression."""


def file_by_gram(expressions: Iterable[tuple[str, ...]]) -> Filed:
    """Index each expression's `required_literals` by their rarest n-gram.

    That way, few expressions are indexed under a common n-gram such as `.com`.
    """
    grams = {literals: set().union(*map(grams_of, literals)) for literals in expressions}
    counts = Counter(chain.from_iterable(grams.values()))
    filed: Filed = {}
    for literals, own in grams.items():
        rarest = min(own, key=counts.__getitem__)
        filed[rarest] = (*filed.get(rarest, ()), literals)
    return filed


class LiteralFilter:
    """Finds the groups of expressions that may match a string."""

    def __init__(self, groups: Sequence[Filed]) -> None:
        """Index the groups. An empty group stands for expressions without required literals, and always matches."""
        self._groups = groups
        self._always = [number for number, filed in enumerate(groups) if not filed]
        self._numbers: dict[str, tuple[int, ...]] = {}
        for number, filed in enumerate(groups):
            for gram in filed:
                self._numbers[gram] = (*self._numbers.get(gram, ()), number)

    def candidates(self, text: str) -> set[int]:
        """Return the indexes of the groups that may match `text`.

        Those are the empty groups, and the groups with an expression whose required literals all occur in `text`.
        """
        text = text.casefold()
        found = set(self._always)
        for gram in grams_of(text):
            for number in self._numbers.get(gram, ()):
                if any(all(map(text.__contains__, literals)) for literals in self._groups[number][gram]):
                    found.add(number)
        return found
