"""Regular expressions in list entries, written `/.../`. They ignore case, and match anywhere unless anchored.

Senders control the names and addresses that are matched, so the engine is RE2, which runs in linear time for any
expression and tries many expressions in one pass. This module may be called from any thread.
"""

__lazy_modules__ = ["re2"]

import re
from collections.abc import Callable, Collection, Iterator
from functools import cache, lru_cache
from typing import Any, Final, NamedTuple

import re2

from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.lists.literals import Filed, LiteralFilter, file_by_gram, required_literals

LIST_EXPRESSION_STEPS: Final = 1_000
"""Maximum size of a compiled expression, in RE2 program steps. This bounds its work per character."""


_ANY: Final = "?"
_SUFFIX_LENGTH: Final = 10
"""Number of trailing characters that the suffix prefilter compares.

A longer suffix would rule out few additional strings, and the prefilter would take longer to compile.
"""
_UNKNOWN: Final = "\0" * _SUFFIX_LENGTH
"""Padding that stands for the unknown beginning of a string."""
_AUTOMATON_STEPS: Final = 50 * LIST_EXPRESSION_STEPS  # Fits RE2's budget of 8 MiB for one automaton.
_LEAST_STEPS: Final = 50
"""Minimum number of steps that an expression is counted as.

This limits an automaton to 1,000 expressions. RE2 holds the GIL for the 30 ms that it takes to compile them.
"""
_FEW_AUTOMATA: Final = 2
"""Number of automata up to which the literal prefilter is skipped, because it would cost more than it saves.

Also the number of automata that may stay less than half full without being recompiled, if they are unchanged.
"""
_MANY_AUTOMATA: Final = 16
"""Number of automata above which `may_match` skips its test, which would cost more than calling `matching`."""


def find_problem(pattern: str) -> str:
    """Return the reason why an expression cannot be used, or an empty string."""
    return _examine(pattern)[1]


@lru_cache(maxsize=limits.LIST_EXPRESSIONS)
def _examine(pattern: str) -> tuple[int, str]:
    """Return an expression's size in steps, and the reason why it cannot be used, if any."""
    try:
        steps = re2.compile(pattern[1:-1], _options()).programsize
    except re2.error as error:
        text = error.args[0]
        return 0, text.decode("utf-8", "replace") if isinstance(text, bytes) else str(text)
    return steps, f"it has {steps} steps, more than {LIST_EXPRESSION_STEPS}" if steps > LIST_EXPRESSION_STEPS else ""


def is_match(pattern: str, text: str) -> bool:
    """Return True if a single expression is usable and matches. Slow, because each call compiles the expression."""
    return not find_problem(pattern) and re2.search(pattern[1:-1], text, _options()) is not None


def required_ending(pattern: str) -> str:
    r"""Return a suffix shared by all strings that a valid expression matches, or an empty string if unsure.

    For `/^mx\d\.example\.org$/` it is `example.org`. People often forget to escape a dot, so that it matches any
    character. The suffix then has `?` in that position, as in `example?org`.
    """
    ending = re.search(r"\.((?:[a-z0-9.-]|\\\.)+)\$/$", pattern)
    if ending is None or re.search(r"\\Q|\(\?[^:]", pattern):
        return ""
    structure = re.sub(r"\\.|\[\^?[\w.-]+\]", "", pattern)
    if "|" in structure and ("[" in structure or "|" in re.sub(r"\([^()]*\)", "", structure)):
        return ""
    return re.sub(r"(?<!\\)\.", _ANY, ending[1]).replace("\\", "")


_Group = dict[str, tuple[int, tuple[str, ...]]]
"""The expressions for one automaton, each mapped to its size in steps and its required literals."""


class _Automaton(NamedTuple):
    """Expressions that RE2 tries in one pass."""

    steps: dict[str, int]
    """The size of each expression, in RE2 program steps."""
    patterns: list[str]
    """The expressions, indexed by their number in the automaton."""
    match: Callable[[bytes], list[int] | None]
    has_ending: Callable[[str], object]
    """Suffix prefilter, which takes a reversed string.

    It returns None if the string does not end with the `required_ending` of any of the expressions.
    """
    literals: Filed
    """The index of the expressions' `required_literals`.

    Empty if the expressions have none. Such expressions are kept in separate automata.
    """


class ExpressionSet:
    """A set of compiled expressions. An unusable expression matches nothing."""

    def __init__(
        self, patterns: Collection[str], previous: ExpressionSet | None, before_compiling: Callable[[int], None]
    ) -> None:
        """Compile the expressions, reusing automata from an earlier set where possible.

        An earlier automaton is kept as long as it is at least half full of expressions that are still wanted. The
        wanted expressions of the other automata are recompiled together with the new ones, unless there are no new ones
        and those automata are few and unchanged. This keeps the cost proportional to the size of a change, and the
        number of automata small.

        Args:
            patterns: The expressions. Membership tests on this collection must be fast.
            previous: An earlier set, which stays usable.
            before_compiling: Called before each new expression with the number remaining. It may raise to abort.
        """
        self.unusable: set[str] = set() if previous is None else set(filter(patterns.__contains__, previous.unusable))
        self.automata: list[_Automaton] = []
        new = set(patterns)
        new -= self.unusable
        sparse: list[_Automaton] = []
        loose: dict[str, int] = {}
        for automaton in () if previous is None else previous.automata:
            wanted = automaton.steps
            if not new.issuperset(wanted):
                wanted = {pattern: steps for pattern, steps in wanted.items() if pattern in new}
            new.difference_update(wanted)
            if 2 * sum(wanted.values()) >= _AUTOMATON_STEPS:
                self.automata.append(automaton)
            elif wanted:
                sparse.append(automaton)
                loose |= wanted
        if not new and len(sparse) <= _FEW_AUTOMATA and len(loose) == sum(len(each.patterns) for each in sparse):
            self.automata += sparse
        else:
            self._add(loose, sorted(new), before_compiling)
        self.literal_filter: LiteralFilter | None = None
        if previous is not None and previous.automata == self.automata:
            self.literal_filter = previous.literal_filter
        elif len(self.automata) > _FEW_AUTOMATA:
            self.literal_filter = LiteralFilter([each.literals for each in self.automata])

    @classmethod
    def of(cls, patterns: Collection[str], previous: ExpressionSet | None = None) -> ExpressionSet:
        """Compile the expressions without interruption, however long that takes."""
        return cls(patterns, previous, before_compiling=lambda left: None)

    def _add(self, loose: dict[str, int], new: list[str], before_compiling: Callable[[int], None]) -> None:
        def with_steps() -> Iterator[tuple[str, int]]:
            for done, pattern in enumerate(new):
                before_compiling(len(new) - done)
                steps, problem = _examine(pattern)
                if problem:
                    self.unusable.add(pattern)
                else:
                    yield pattern, max(steps, _LEAST_STEPS)
            yield from loose.items()

        before_compiling(len(new) + max(0, len(loose) - _AUTOMATON_STEPS // _LEAST_STEPS))
        groups: dict[bool, _Group] = {False: {}, True: {}}
        totals = {False: 0, True: 0}
        for pattern, steps in with_steps():
            literals = required_literals(pattern)
            which = bool(literals)
            if totals[which] + steps > _AUTOMATON_STEPS:
                self.automata += _compile(groups[which])
                groups[which], totals[which] = {}, 0
            groups[which][pattern] = steps, literals
            totals[which] += steps
        for group in filter(None, groups.values()):
            self.automata += _compile(group)

    def may_match(self, ending: str) -> bool:
        """Return False if no expression can match a lowercase string with this ending."""
        if len(self.automata) > _MANY_AUTOMATA:
            return True
        backwards = ending[::-1] + _UNKNOWN
        return any(automaton.has_ending(backwards) for automaton in self.automata)

    def matching(self, text: str) -> list[str]:
        """Return the expressions that match a lowercase string.

        The result may include expressions that are no longer in the set, if their automaton was reused.
        """
        found: list[str] = []
        backwards = text[::-1] + _UNKNOWN
        automata = self.automata
        if self.literal_filter is not None:
            automata = [automata[number] for number in self.literal_filter.candidates(text)]
        for _, patterns, match, has_ending, _ in automata:
            # Test the ending first, because each call into RE2 releases the GIL to other threads.
            if has_ending(backwards) and (numbers := match(text.encode())):
                found += map(patterns.__getitem__, numbers)
        return found


def _compile(group: _Group) -> list[_Automaton]:
    """Compile usable expressions into one automaton, or several if they exceed RE2's memory budget."""
    patterns = list(group)
    compiled = re2.Set.SearchSet(_options())
    for pattern in patterns:
        compiled.Add(pattern[1:-1])
    try:
        compiled.Compile()
    except re2.error:
        halves = (patterns[::2], patterns[1::2]) if len(patterns) > 1 else ()
        return [each for half in halves for each in _compile({pattern: group[pattern] for pattern in half})]
    endings = sorted({required_ending(pattern)[-_SUFFIX_LENGTH:] for pattern in patterns})
    if not endings[0]:  # One expression allows any ending, so the others need not be compiled.
        del endings[1:]
    backwards = ("".join("." if sign == _ANY else rf"[{sign}\0]" for sign in reversed(each)) for each in endings)
    has_ending = re.compile("|".join(backwards), re.DOTALL).match
    steps, literals = zip(*group.values(), strict=True)
    by_literals = file_by_gram(literals) if all(literals) else {}
    return [_Automaton(dict(zip(patterns, steps, strict=True)), patterns, compiled.Match, has_ending, by_literals)]


@cache
def _options() -> Any:
    options = re2.Options()
    options.case_sensitive = False
    options.log_errors = False
    options.never_capture = True
    return options
