"""Reads a sheet, as a spreadsheet program saves it or a person types it. Every import of rows uses this reader.

Only the header says what a column is. It may follow a title, and determines the separator. Empty rows and comments are
skipped.
"""

import csv
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import chain
from typing import Final

from raftcluster.errors import Rejected

TITLE_LINES: Final = 30
"""Number of lines, apart from comments and empty ones, among which the header is sought."""
_HEADER_CHARACTERS: Final = 4_096
"""Number of characters of a line that are examined in that search."""
_TRAILING_COMMENT: Final = re.compile(r"\s# ?[^\s,;].*")
_NO_ROW: Final = re.compile(r"""[\s,;"]*+$|\s*#(?:\s|[^,;\t|]*$)|sep=.$""")
"""Matches an empty row, a comment, or the line by which Excel is told the separator."""


class Sheet:
    """A file's header, if it has one, and the rows below it."""

    def __init__(
        self,
        lines: Iterable[str],
        name: str,
        known_titles: Mapping[str, str],
        required: Collection[str],
        is_data: Callable[[list[str]], bool],
        separators: str = "\t;,",
    ) -> None:
        """Read up to the first line with data. Raises `Rejected` if two titles claim the same column.

        Args:
            lines: The lines of the file.
            name: The name of the file, for errors.
            known_titles: For each column, its titles in lowercase and without spaces. Those that are listed first take
                precedence, but not among titles that are joined by `|`.
            required: The columns that make a line a header.
            is_data: Whether a line is a row, rather than a title. It gets the cells that are neither empty nor known.
            separators: The possible separators. A space counts only in a line that has no other.
        """
        self.header_line = 0
        """The line number of the header, or 0 if there is none."""
        self.titles: list[str] = []
        """The cells of the header."""
        self.columns: list[str] = []
        """The column that each of the `titles` stands for, or "" if it is unknown."""
        self.top: list[tuple[int, str]] = []
        """The numbered lines that were examined."""
        self._name = name
        self._required = required
        self._lines = enumerate(lines, 1)
        self._separator = separators[-1]
        known = set(re.split("[ |]", " ".join(known_titles.values())))
        best = (0, 0)
        for number, line in self._lines:
            if _NO_ROW.match(line):
                continue
            self.top.append((number, line))
            text = _TRAILING_COMMENT.sub("", line[:_HEADER_CHARACTERS])
            present = [each for each in separators.strip(" ") if each in text] or [separators[-1]]
            separator, cells = max(
                ((each, split_cells(text, each)) for each in present),
                key=lambda split: (len(known.intersection(map(_normal, split[1]))), len(split[1])),
            )
            is_comment = cells[0].startswith("#") and cells[0] != "#"  # That is the title of the rows' numbers.
            if not self.header_line:
                self._separator = separator
            indexes = _find_columns(cells, known_titles)
            may_be_header = not is_comment and all(each in indexes for each in required)
            # A further title, such as `Tel.No`, may look like data.
            is_header = may_be_header and len(indexes) > 1 and not self.header_line
            unknown = [each for each in cells if each and _normal(each) not in known]
            if not (is_comment or is_header) and is_data(unknown):
                break
            # A title may be a known word too, but has fewer cells than the header.
            rank = (len(indexes), sum(map(bool, cells)))
            if may_be_header and rank > best:
                best = rank
                self.header_line, self.titles, self._separator = number, cells, separator
            if len(self.top) == TITLE_LINES:
                break
        self.columns = [""] * len(self.titles)
        for column, (index, *others) in _find_columns(self.titles, known_titles).items():
            if others:
                problem = f"both {self.titles[index]!r} and {self.titles[others[0]]!r} may be the column {column}"
                raise self.error(self.header_line, problem, f"give the title {column} to one of them")
            self.columns[index] = column

    @property
    def ignored_titles(self) -> list[str]:
        """The titles of the unknown columns."""
        return [title for title, column in zip(self.titles, self.columns, strict=True) if title and not column]

    def rows(self) -> Iterator[tuple[int, str, list[str]]]:
        """Yield the line number, the first line and the cells of each row below the header. May be called once.

        Raises `Rejected` if a quote is not closed, because it would hide the rows that follow.
        """
        lines: list[str] = []  # Those of the current row, whose cells may have line breaks.
        number = 0

        def feed() -> Iterator[str]:
            nonlocal number
            for at, line in chain((each for each in self.top if each[0] > self.header_line), self._lines):
                if not lines:
                    if _NO_ROW.match(line):
                        continue
                    number = at
                lines.append(line + "\n")
                yield lines[-1]

        try:
            for written in csv.reader(feed(), delimiter=self._separator, skipinitialspace=True):
                if len(lines) > 1:
                    next(csv.reader(lines, delimiter=self._separator, skipinitialspace=True, strict=True))
                cells = [cell.strip() for cell in written]
                is_comment = cells[0].startswith("#") and (not any(cells[1:]) or self.columns[0] in self._required)
                if any(cells) and not is_comment and cells != self.titles:  # Joined files repeat the header.
                    yield number, lines[0].strip(), cells
                lines.clear()
        except csv.Error as error:
            raise self.error(number, "a quote is not closed, or a cell is too long", "correct it") from error

    def by_column(self, cells: list[str]) -> dict[str, str]:
        """Return the cells of a row by their columns. Raises `Rejected` if the row does not fit the header."""
        if self.header_line and any(cells[len(self.columns) :]):
            raise Rejected("it has more cells than the header", remedy="put a cell with a separator in quotes")
        if cells[0].startswith("#"):
            raise Rejected("it may be a comment or a row", remedy="put a space after the #, or remove the #")
        return dict(zip(self.columns, cells, strict=False))

    def error(self, number: int, problem: str, remedy: str) -> Rejected:
        """Return the error that refuses the whole file because of a line."""
        return Rejected(f"{self._name}, line {number}: {problem}", subject=self._name, remedy=remedy)


def split_cells(line: str, separator: str) -> list[str]:
    """Return the cells at the start of a single line."""
    cells = next(csv.reader([line[:_HEADER_CHARACTERS].replace("\r", " ")], delimiter=separator, skipinitialspace=True))
    return [cell.strip() for cell in cells] or [""]


def _find_columns(cells: list[str], known_titles: Mapping[str, str]) -> dict[str, list[int]]:
    """Return, for each column that a header has, the indexes of the cells that have the best title for it."""
    titles = [*map(_normal, cells)]
    found: dict[str, list[int]] = {}
    for column, known in known_titles.items():
        for equals in known.split():
            if indexes := [index for index, title in enumerate(titles) if title in equals.split("|")]:
                found.setdefault(column, indexes)
    return found


def _normal(title: str) -> str:
    """Return a title in the form of the known ones. A remark in parentheses is not a part of it."""
    return re.sub(r"\([^()]*\)|[\s_:*-]", "", title.lower())
