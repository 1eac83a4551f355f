"""Regular expressions in entries, written `/.../`. They ignore case, and match anywhere unless they are anchored.

Senders choose the names and addresses that the expressions are matched with, so the engine is RE2. It takes linear time
whatever the expression, and tries many expressions in one pass. It is imported at the first expression. Any thread may
call.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

from raftcluster.mail.greylist import limits

LIST_EXPRESSION_STEPS: Final = 1_000
"""A compiled regular expression may have this many steps, which bounds its work per character."""


_ANY: Final = "?"
_ENDING_SIGNS: Final = 10
"""Only this many signs of each ending are compared. More would rule out few texts, and take longer to compile."""
_UNKNOWN: Final = "\0" * _ENDING_SIGNS
"""These signs stand for the unknown beginning of a text."""
_SET_EXPRESSIONS: Final = 50  # This many of the largest fit RE2's budget of 8 MiB for one automaton.


@lru_cache(maxsize=limits.LIST_EXPRESSIONS)
def find_problem(pattern: str) -> str:
    """Return the reason why an expression cannot be used, or an empty text."""
    import re2

    try:
        size = re2.compile(pattern[1:-1], _options()).programsize
    except re2.error as error:
        text = error.args[0]
        return text.decode("utf-8", "replace") if isinstance(text, bytes) else str(text)
    if size > LIST_EXPRESSION_STEPS:
        return f"it has {size} steps, more than {LIST_EXPRESSION_STEPS}"
    return ""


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


class ExpressionSet:
    """Expressions in order of precedence. One that cannot be used matches nothing."""

    def __init__(self, patterns: Sequence[str]) -> None:
        import re2

        usable = [pattern for pattern in patterns if not find_problem(pattern)]
        endings = sorted({required_ending(pattern)[-_ENDING_SIGNS:] for pattern in usable})
        backwards = ("".join("." if sign == _ANY else rf"[{sign}\0]" for sign in reversed(each)) for each in endings)
        self._has_ending = re.compile("|".join(backwards), re.DOTALL).match
        self._automata: list[tuple[Any, list[str]]] = []
        for start in range(0, len(usable), _SET_EXPRESSIONS):
            automaton = re2.Set.SearchSet(_options())
            own = usable[start : start + _SET_EXPRESSIONS]
            for pattern in own:
                automaton.Add(pattern[1:-1])
            automaton.Compile()
            self._automata.append((automaton, own))

    def may_match(self, ending: str) -> bool:
        """Return False if no expression matches any text in lower case that has this ending.

        Callers test that first, because each call of RE2 lets other threads take the interpreter.
        """
        return self._has_ending(ending[::-1] + _UNKNOWN) is not None

    def first(self, text: str) -> str | None:
        """Return the first expression that matches."""
        for automaton, patterns in self._automata:
            numbers: list[int] | None = automaton.Match(text.encode())
            if numbers:
                return patterns[min(numbers)]
        return None


def load_re2() -> None:
    """Import RE2 now, not at the first expression."""
    _options()


def _options() -> Any:
    import re2

    options = re2.Options()
    options.case_sensitive = False
    options.log_errors = False
    options.never_capture = True
    return options
