"""Parses a list line as a spreadsheet row, and detects ambiguous rows.

In other list formats a semicolon starts a comment, so a cell counts as the action only if it can be nothing else:

    news.example;Newsletter;greylist         has the action greylist
    spam.example;REJECT too much spam        has a Postfix action, so the line is skipped
    a.example;greylisting breaks them        has a comment, and gets a warning
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_ROW: Final = re.compile(r"(?P<pattern>/\S+?/[a-zA-Z]*|[^\s#;,/][^\s#;,]*)(?P<gap>[^\S\t]*)(?P<separator>[;,\t])")
_ALLOWING_WORDS: Final = "ok|permit|allow|whitelist|opt-out"
_GREYLISTING_WORDS: Final = r"gr[ae]ylist\w*|opt-in"
_OTHER_WORDS: Final = "blacklist|dunno|reject|defer|discard|hold|deny|block"
_ACTION_WORD: Final = f"(?i:{_ALLOWING_WORDS}|{_GREYLISTING_WORDS}|{_OTHER_WORDS})"
_ACTION: Final = re.compile(rf"{_ACTION_WORD}|(?:REJECT|DEFER|DISCARD|HOLD)\s.*")
_LEADING_ACTION: Final = re.compile(rf'^("?) *{_ACTION_WORD} *\1[;,]')
"""Matches an action directly after the pattern, followed by `;` or `,`, as in `a.example;greylist, since May`."""
_ALLOWING: Final = re.compile(_ALLOWING_WORDS, re.IGNORECASE)
_REFUSAL: Final = rf"(?:{_OTHER_WORDS})(?:ed|_\w+)?|denied|[45]\d\d"
_AGAINST_ALLOWING: Final = re.compile(
    rf"(?:{_GREYLISTING_WORDS}|check_\w+|postgrey|sqlgrey|{_REFUSAL})\b", re.IGNORECASE
)
_AGAINST_GREYLISTING: Final = re.compile(rf"(?:(?:{_ALLOWING_WORDS})(?:t?ed)?|{_REFUSAL})\b", re.IGNORECASE)
_YES_OR_NO: Final = re.compile("yes|no|y|n|0|1|true|false|on|off|enabled|disabled|ja|nein|wahr|falsch", re.IGNORECASE)
"""Matches a cell whose meaning depends on its column's title, which could be "greylist" as well as "exempt"."""
_LIKE_A_PATTERN: Final = re.compile(r"\S+[.:]\S+")
_WHOLE_PATTERN: Final = re.compile(
    r"""["'<]? (?: /.+/i? | \S*@\S* | \S+\.[^\W\d][\w-]+\.?
               | \d+(?:\.\d+){3}\S* | \S*::\S* | (?:\w+:){3}\S+ ) ["'>]?""",
    re.VERBOSE,
)
"""Matches an expression, a mail address, a domain or an IP address, but not a title, a row number or a date."""
_ROW_CHARACTERS: Final = 4_096
"""Number of characters of a line that are split into cells."""


class Row(NamedTuple):
    """A line, split into its pattern and further cells."""

    pattern: str
    cells: list[str]
    """The cells after the pattern, without their quotes."""
    action_column: int | None
    """The index of the action in `cells`, or None if no cell is clearly an action."""
    is_cut: bool
    """Whether the last cell continues on the next line."""
    separator: str

    def doubt(self, *, is_allowed: bool) -> str:
        """Return a warning if the row may have been misinterpreted, or else an empty string."""
        contradiction = _AGAINST_ALLOWING if is_allowed else _AGAINST_GREYLISTING
        for cell in self.cells:
            if contradiction.match(cell):
                return _comment_warning(cell)
        if self.action_column is None and self.separator != "\t":
            for cell in self.cells:
                if _YES_OR_NO.fullmatch(re.split("[#;]", cell)[0].strip()):
                    return _comment_warning(cell)
        if self.is_cut:
            return "a cell continues on the next line, where an action would be missed; remove the line break"
        if re.fullmatch(r'"?[\w-]+"?', self.pattern) and any(map(_LIKE_A_PATTERN.fullmatch, self.cells)):
            return f"{self.pattern:.40} is taken as the pattern; if that is wrong, move the pattern to the first column"
        before_action = self.cells[: self.action_column or 0]
        if second := next(filter(_LIKE_A_PATTERN.fullmatch, before_action), ""):
            return f"{second!r:.40} is taken as a comment; if it is a pattern, give it a line of its own"
        return ""

    def comma_doubt(self, *, is_allowed: bool) -> str:
        """Return why the cells after a comma cannot be taken as a comment, or else an empty string.

        Unlike a semicolon, a comma may also separate several patterns, or be a mistyped dot.
        """
        if not _WHOLE_PATTERN.fullmatch(self.pattern):
            return f"{self.pattern!r:.40} before the comma is not a complete address, domain or network"
        contradiction = _AGAINST_ALLOWING if is_allowed else _AGAINST_GREYLISTING
        for cell in filter(None, self.cells):
            words = re.split(r"[\s;]+", cell)
            if any(map(contradiction.match, words)):
                return f"{cell!r:.40} after the comma may be an action"
            if _WHOLE_PATTERN.fullmatch(words[0]):
                return f"{cell!r:.40} after the comma may be another pattern"
        return ""


def read_row(line: str) -> Row | None:
    """Return the cells of a line, or None if no separator follows its pattern."""
    found = _ROW.match(line)
    if found is None:
        return None
    rest = line[found.end() : _ROW_CHARACTERS].replace("\r", " ")
    rest = _LEADING_ACTION.sub(lambda action: action[0][:-1] + found["separator"], rest)
    # The added line break stays in the last cell only if its quotes are still open.
    written = next(csv.reader([f"{rest}\n"], delimiter=found["separator"], skipinitialspace=True))
    cells = [cell.strip() for cell in written]
    # A semicolon between spaces starts a comment, and a tab is whitespace in Postfix's tables.
    is_other_syntax = found["separator"] == "\t" or (found["gap"] and rest.startswith(" "))
    action_column = None if is_other_syntax else _action_column(cells)
    return Row(
        found["pattern"],
        cells,
        action_column,
        is_cut=any(cell.endswith("\n") for cell in written),
        separator=found["separator"],
    )


def _action_column(cells: list[str]) -> int | None:
    """Return the index of the first cell that is an action, or None.

    A word that allows mail, such as `OK`, counts only in the first cell, because in another column it could mean
    anything.
    """
    for column, cell in enumerate(cells):
        if _ACTION.fullmatch(cell) and (column == 0 or not _ALLOWING.fullmatch(cell)):
            return column
    return None


def unknown_actions(rows: dict[int, Row]) -> Iterator[tuple[int, str]]:
    """Yield (line number, warning) for each row with unrecognized text in a column where other rows have actions."""
    columns = sorted({row.action_column for row in rows.values() if row.action_column is not None})
    for number, row in rows.items():
        cells = [row.cells[column] for column in columns if column < len(row.cells)]
        unknown = [cell for cell in cells if cell and not _ACTION.fullmatch(cell)]
        if row.action_column is None and unknown:
            yield number, _comment_warning(unknown[0])


def _comment_warning(cell: str) -> str:
    return f"{cell!r:.40} is taken as a comment; for an action, write only OK or greylist after the pattern"
