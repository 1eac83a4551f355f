"""Regular expressions in entries, written `/.../`. They ignore case, and match anywhere unless they are anchored.

Senders choose the names and addresses that the expressions are matched with, so the engine is RE2. It takes linear time
whatever the expression, and tries many expressions in one pass. It is imported at the first expression. Any thread may
call.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator
from functools import cache, lru_cache
from typing import Any, Final, NamedTuple

from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.lists.literals import Filed, LiteralFilter, file_by_gram, required_literals

LIST_EXPRESSION_STEPS: Final = 1_000
"""A compiled regular expression may have this many steps, which bounds its work per character."""


_ANY: Final = "?"
_ENDING_SIGNS: Final = 10
"""Only this many signs of each ending are compared. More would rule out few texts, and take longer to compile."""
_UNKNOWN: Final = "\0" * _ENDING_SIGNS
"""These signs stand for the unknown beginning of a text."""
_AUTOMATON_STEPS: Final = 50 * LIST_EXPRESSION_STEPS  # This many fit RE2's budget of 8 MiB for one automaton.
_LEAST_STEPS: Final = 50
"""The steps that even a shorter expression counts for.

So an automaton has at most 1,000 expressions. RE2 keeps the interpreter's lock for the 30 ms in which it compiles them.
"""
_FEW_AUTOMATA: Final = 2
"""So many automata are run without a look at the literals, which would cost more than it saves."""
_MANY_AUTOMATA: Final = 16
"""With more automata, testing the endings of all costs more than `matching` does."""


def find_problem(pattern: str) -> str:
    """Return the reason why an expression cannot be used, or an empty text."""
    return _examine(pattern)[1]


@lru_cache(maxsize=limits.LIST_EXPRESSIONS)
def _examine(pattern: str) -> tuple[int, str]:
    """Return the steps of an expression, and the reason why it cannot be used."""
    import re2

    try:
        steps = re2.compile(pattern[1:-1], _options()).programsize
    except re2.error as error:
        text = error.args[0]
        return 0, text.decode("utf-8", "replace") if isinstance(text, bytes) else str(text)
    return steps, f"it has {steps} steps, more than {LIST_EXPRESSION_STEPS}" if steps > LIST_EXPRESSION_STEPS else ""


def is_match(pattern: str, text: str) -> bool:
    """Return True if one expression is usable and matches. This is slow, because each call compiles it."""
    import re2

    return not find_problem(pattern) and re2.search(pattern[1:-1], text, _options()) is not None


def required_ending(pattern: str) -> str:
    r"""Return the ending that every text has which a valid expression matches, or an empty text when in doubt.

    For `/^mx\d\.example\.org$/` it is `example.org`. People often leave a dot without its backslash, so that it matches
    any character. The ending then has `?` in that place, as `example?org`.
    """
    ending = re.search(r"\.((?:[a-z0-9.-]|\\\.)+)\$/$", pattern)
    if ending is None or re.search(r"\\Q|\(\?[^:]", pattern):
        return ""
    structure = re.sub(r"\\.|\[\^?[\w.-]+\]", "", pattern)
    if "|" in structure and ("[" in structure or "|" in re.sub(r"\([^()]*\)", "", structure)):
        return ""
    return re.sub(r"(?<!\\)\.", _ANY, ending[1]).replace("\\", "")


_Group = dict[str, tuple[int, tuple[str, ...]]]
"""The steps and the required literals of expressions that are to share an automaton."""


class _Automaton(NamedTuple):
    """Expressions that RE2 tries in one pass."""

    steps: dict[str, int]
    """The steps of each expression."""
    patterns: list[str]
    """The expressions by their numbers in the automaton."""
    match: Callable[[bytes], list[int] | None]
    has_ending: Callable[[str], object]
    """Given a text backwards, it returns None if that has the `required_ending` of no expression."""
    literals: Filed
    """Empty if the expressions have no `required_literals`. Such expressions have automata of their own."""


class ExpressionSet:
    """Compiled expressions. One that cannot be used matches nothing."""

    def __init__(
        self,
        patterns: Collection[str],
        previous: ExpressionSet | None = None,
        before_compiling: Callable[[int], None] = lambda left: None,
    ) -> None:
        """Compile the expressions, or take them over from an earlier set.

        An earlier automaton stays while it is at least half full of expressions that are still wanted. The others are
        merged with the new expressions. So the cost follows the size of a change, and the automata remain few.

        Args:
            patterns: The expressions. It must be quick to test for one of them.
            previous: An earlier set, which stays usable.
            before_compiling: It is called before each new expression with the number of those left, and may raise.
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
        """Return False if no expression matches any text in lower case that has this ending."""
        if len(self.automata) > _MANY_AUTOMATA:
            return True
        backwards = ending[::-1] + _UNKNOWN
        return any(automaton.has_ending(backwards) for automaton in self.automata)

    def matching(self, text: str) -> list[str]:
        """Return the expressions that match a text in lower case. Some may be left over from an earlier set."""
        found: list[str] = []
        backwards = text[::-1] + _UNKNOWN
        automata = self.automata
        if self.literal_filter is not None:
            automata = [automata[number] for number in self.literal_filter.candidates(text)]
        for _, patterns, match, has_ending, _ in automata:
            # The ending is tested first, because each call of RE2 lets other threads take the interpreter.
            if has_ending(backwards) and (numbers := match(text.encode())):
                found += map(patterns.__getitem__, numbers)
        return found


def _compile(group: _Group) -> list[_Automaton]:
    """Return one automaton for usable expressions, or several if they exceed RE2's budget of memory."""
    import re2

    patterns = list(group)
    compiled = re2.Set.SearchSet(_options())
    for pattern in patterns:
        compiled.Add(pattern[1:-1])
    try:
        compiled.Compile()
    except re2.error:
        halves = (patterns[::2], patterns[1::2]) if len(patterns) > 1 else ()
        return [each for half in halves for each in _compile({pattern: group[pattern] for pattern in half})]
    endings = sorted({required_ending(pattern)[-_ENDING_SIGNS:] for pattern in patterns})
    if not endings[0]:  # One expression allows any ending, so the others need not be compiled.
        del endings[1:]
    backwards = ("".join("." if sign == _ANY else rf"[{sign}\0]" for sign in reversed(each)) for each in endings)
    has_ending = re.compile("|".join(backwards), re.DOTALL).match
    steps, literals = zip(*group.values(), strict=True)
    by_literals = file_by_gram(literals) if all(literals) else {}
    return [_Automaton(dict(zip(patterns, steps, strict=True)), patterns, compiled.Match, has_ending, by_literals)]


def load_re2() -> None:
    """Import RE2 now, not at the first expression."""
    _options()


@cache
def _options() -> Any:
    import re2

    options = re2.Options()
    options.case_sensitive = False
    options.log_errors = False
    options.never_capture = True
    return options
