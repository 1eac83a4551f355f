"""Parses a list line as a spreadsheet row, and detects ambiguous rows.

Commas, semicolons and tabs separate cells alike. A cell is the action only if it can be nothing else, and a comment
only if it can be neither an action nor a part of the entry:

    news.example;Newsletter;greylist         has the action greylist
    spam.example;REJECT too much spam        has a Postfix action, so the line is skipped
    a.example;greylisting breaks them        may have an action, and is skipped
    a.example;b.example                      may have a second pattern, and is skipped
"""

from __future__ import annotations

import csv
import re
import unicodedata
from collections.abc import Iterator
from typing import Final, NamedTuple

_ROW: Final = re.compile(r"(?P<pattern>/\S+?/[a-zA-Z]*|[^\s#;,/][^\s#;,]*)[^\S\t]*(?P<separator>[;,\t])")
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
_POSTFIX_ACTION: Final = re.compile(r"\b(?:REJECT|DEFER|DISCARD|HOLD|DUNNO)\b")
_OTHER_POSTFIX_ACTION: Final = re.compile(
    r"[a-z][\w-]*$|\w+_\w|(?i:warn|filter|prepend|redirect|bcc|relay)\b|(?:info|INFO)\b"
)
"""Matches the other things that Postfix reads after a tab. A single word may be the name of a restriction class."""
_SINGLE_WORD: Final = re.compile(r"""["']?(?!(?i:unknown|localhost)\b)[\w-]+["']?""")
_BARE_ADDRESS: Final = re.compile(r"[0-9.]+|[0-9a-fA-F]*:[0-9a-fA-F:]*")
_PREFIX_LENGTH: Final = re.compile(r"/[0-9]+|[2-9]|[1-9][0-9]|1[01][0-9]|12[0-8]")
_PARTIAL_ADDRESS: Final = re.compile(r"[0-9]{1,3}(?:\.[0-9]{1,3}){1,2}\.?")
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

    @property
    def notes(self) -> list[str]:
        """The cells that are neither the action nor empty, each without what follows a `#`."""
        cells = (cell for column, cell in enumerate(self.cells) if column != self.action_column)
        return [note for cell in cells if (note := cell.partition("#")[0].strip())]

    def action_doubt(self, *, has_action: bool, is_allowed: bool) -> str:
        """Return why a note may be the row's real action, or else an empty string."""
        notes = self.notes
        contradiction = _AGAINST_ALLOWING if is_allowed else _AGAINST_GREYLISTING
        for note in notes:
            if contradiction.match(unicodedata.normalize("NFKC", note)) or _POSTFIX_ACTION.search(note):
                return f"{note!r:.40} may be an action"
        if notes and self.separator == "\t" and not has_action and _OTHER_POSTFIX_ACTION.match(notes[0]):
            return f"{notes[0]!r:.40} may be an action of Postfix"
        return ""

    def pattern_doubt(self, *, has_action: bool) -> str:
        """Return why the first cell may not be the row's whole and only pattern, or else an empty string."""
        notes = self.notes
        if notes and _SINGLE_WORD.fullmatch(self.pattern) and (self.action_column or not has_action):
            return f"{self.pattern!r:.40} may be a title or a row number, as it is no whole address, domain or network"
        return further_pattern(self.pattern, ";".join(notes))

    def warning(self, *, has_action: bool) -> str:
        """Return a warning if the row's action may have been missed, or else an empty string."""
        answer = next((note for note in self.notes if _YES_OR_NO.fullmatch(note.partition(";")[0].strip())), "")
        if answer and not has_action:
            return _comment_warning(answer)
        if self.is_cut:
            return "a cell continues on the next line, where an action would be missed; remove the line break"
        return ""


def further_pattern(pattern: str, rest: str) -> str:
    """Return why the `rest` of a line may hold another pattern, or a part of this `pattern`. Else return ""."""
    pattern = pattern.strip("\"'")
    for cell in re.split("[;,\t]", rest[:_ROW_CHARACTERS].partition("#")[0]):
        first, *others = cell.split() or [""]
        # A mail program writes an address as `Name <address>`.
        words = [first, *(word for word in others if word.startswith("<"))]
        is_partial = _PARTIAL_ADDRESS.fullmatch(pattern) and _PARTIAL_ADDRESS.fullmatch(first)
        if is_partial or any(map(_WHOLE_PATTERN.fullmatch, words)):
            return f"{cell.strip()!r:.40} may be another pattern or a netmask"
        if _BARE_ADDRESS.fullmatch(pattern) and _PREFIX_LENGTH.fullmatch(cell.strip()):
            return f"{cell.strip()!r} may be the length of a prefix, as in 192.0.2.0/24"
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
    return Row(
        found["pattern"],
        cells,
        _action_column(cells),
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
        unknown = [cell for cell in cells if cell.partition("#")[0] and not _ACTION.fullmatch(cell)]
        if row.action_column is None and unknown:
            yield number, _comment_warning(unknown[0])


def _comment_warning(cell: str) -> str:
    return f"{cell!r:.40} is taken as a comment; for an action, write only OK or greylist after the pattern"
