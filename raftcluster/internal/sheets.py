"""Reads a sheet, as a spreadsheet program saves it or a person types it. Every import of rows uses this reader.

A sheet has a *key* in each row: a pattern, a client or a host. The keys show where the rows begin and what separates
the cells. The rows above them are titles, in any language, and one of those may be the header.
"""

import csv
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache, cached_property
from itertools import chain, islice, zip_longest
from typing import Final

from raftcluster.errors import Rejected

CLEAR: Final = 100
"""Weight of a cell that is clearly a key. A cell that may as well be something else, such as a date, weighs less."""
COMMENT: Final = re.compile(r'\s*(?:"?#|;\s[^;]*$)')
NO_ROW: Final = re.compile(r"""[\s,;"]*+$|\s*#(?:\s|[^,;\t|]*$)|sep=.$""")
"""Matches an empty row, what can only be a comment, or the line by which Excel is told the separator."""
DATA: Final = re.compile(r"[/*<!]|if\s+!?/|\S*(?:@|\.[^\s.)]|\w:\w|::)")
"""Matches a cell that may be a misspelled key, so that its row must not be passed over as a title."""
_TRAILING_COMMENT: Final = re.compile(r'^([^"#]*[^\s"#](?=\s+#\s)|[\w:/-]+\.[^\s,;]+)\s+#.*')
"""Matches a line with a comment at its end. `Ticket #4` is a cell."""
_KEY_TITLE: Final = re.compile("ip|host|server|network|domain|address|email")
"""Matches a title that decides between columns that both look like keys, such as `j.smith` and `a.example`."""
_TOP: Final = 60
"""Number of rows, and of columns, from which the layout is found."""
_TOP_CHARACTERS: Final = 4_096


class Sheet:
    """The layout of a file: its separator, its header if it has one, and the column of its keys."""

    def __init__(
        self, lines: Iterable[str], name: str, known: Mapping[str, str], weigh: Callable[[str], int], also: str = ""
    ) -> None:
        """Find the layout from the first lines.

        Args:
            lines: The lines of the file.
            name: The name of the file, for errors.
            known: For each column, its titles in lowercase and without spaces, the best first. The keys come first.
            weigh: Returns how surely a cell is a key, from 0 to about `CLEAR`.
            also: Possible separators other than a tab, a semicolon and a comma. A space counts only without them.
        """
        self._name = name
        self._known = {title: column for column, titles in known.items() for title in titles.split()}
        self._key = next(iter(known))
        top: dict[int, str] = {}
        comments: dict[int, str] = {}
        numbered = enumerate(lines, 1)
        for number, line in numbered:
            text = line[:_TOP_CHARACTERS]
            if COMMENT.match(text):
                comments[number] = re.sub(r"^\s*# +", "#", text)  # Between spaces, the sign must not count as a cell.
                comments.pop(number - _TOP, None)
            elif not NO_ROW.match(text):
                text = _TRAILING_COMMENT.sub(r"\1", text)
                while text.count('"') % 2 and len(text) < _TOP_CHARACTERS and re.search('(^|[\t;,] ?)"', text):
                    text += " " + next(numbered, (0, '"'))[1][:_TOP_CHARACTERS]  # A cell in quotes has line breaks.
                top[number] = text
                if len(top) == _TOP:
                    break
        weigh = cache(weigh)
        layouts = [each for separator in f"\t;,{also}" for each in self._layouts(top, comments, separator, weigh)]
        best = max(layouts, key=lambda layout: layout[0])
        # `place` is the index of the keys' column. The lines of the first key and of the header are 0 if there is none.
        _, self.separator, self.place, self.first_line, self.header_line, self.titles = best
        self.meanings = self._meanings(self.titles)
        """The column that each of the `titles` stands for, or "" if it is unknown."""
        rivals = [rank for rank, by, *_ in layouts if by == self.separator and rank[:3] == best[0][:3]]
        self.has_rival = sum(2 * rank[3] > best[0][3] for rank in rivals) > 1
        """Whether another column has about as many keys, and no title says which one is meant."""
        normal = [*map(_normal, self.titles)]
        self.columns = {column: normal.index(each) for each, column in reversed(self._known.items()) if each in normal}
        """The index of each column that the header has."""

    def _layouts(
        self, top: dict[int, str], comments: dict[int, str], separator: str, weigh: Callable[[str], int]
    ) -> Iterator[tuple[tuple[int, ...], str, int, int, int, list[str]]]:
        """Yield, for each column, how well it would serve as that of the keys, and the layout that follows from it."""
        top = {number: line for number, line in top.items() if separator != " " or not re.search("[\t;,|]", line)}
        table = {number: self.split(number, line, separator) for number, line in sorted((top | comments).items())}
        known = {number: len({*self._meanings(cells)} - {""}) for number, cells in table.items()}
        rows = [number for number in top if known[number] < 2]  # A title such as `Tel.No` may look like a key.
        columns = [*islice(zip_longest(*map(table.__getitem__, rows), fillvalue=""), _TOP)]
        for place, column in enumerate(columns or [()]):
            keys = [(weigh(cell) < CLEAR, number) for number, cell in zip(rows, column, strict=True) if weigh(cell)]
            first = min(keys, default=(0, 0))[1]
            header: tuple[int, ...] = (0, 0, 0, 0, 0)
            for number, cells in table.items():
                width = sum(map(bool, cells))
                if number == first:
                    break
                if number in comments:  # Prose has a title among its words, but seldom between separators.
                    is_header = width > 1 and 2 * known[number] > width * (separator == " ")
                else:
                    is_header = known[number] > 1 or not DATA.match(next(filter(None, cells[place:]), ""))
                if is_header and (known[number] or "@" not in "".join(cells)):
                    is_sure = known[number] > 0 and number in top
                    header = max(header, (width > 1, known[number] + is_sure, width, -number * is_sure, number))
            titles = table.get(header[-1], [])
            meaning = "".join(self._meanings(titles[place : place + 1]))
            first = min((number for _, number in keys if number > header[-1]), default=0)  # A doubtful key counts now.
            is_next = header[-1] in top and not any(header[-1] < number < first for number in top)
            is_likely = not meaning and titles[1:] and _KEY_TITLE.match(_normal("".join(titles[place : place + 1])))
            titled = 2 * is_next if meaning == self._key else int(is_next) if is_likely else -bool(meaning)
            evidence = (header[-1] in top and known[header[-1]] > 1, bool(keys), titled, sum(map(weigh, set(column))))
            rank = (*evidence, header[1] * (header[-1] in top), -place, *header[:3], len(table.get(first, ())))
            yield rank, separator, place, first, header[-1], titles

    def _meanings(self, titles: list[str]) -> list[str]:
        return [self._known.get(_normal(each), "") for each in titles[:_TOP]]

    @cached_property
    def has_header(self) -> bool:
        """Whether there is a header of several cells that is no comment. A mere `#` is the title of row numbers."""
        return len(self.titles) > 1 and not re.match("#.", self.titles[0])

    def ignored(self, source: str) -> list[str]:
        """Return a note that names the columns that are not read, if there are any."""
        titles = [title for at, title in enumerate(self.titles) if title and at not in self.columns.values()]
        return [f"{source}: these columns were ignored: {', '.join(titles):.300}."] if titles else []

    def rows(self, lines: Iterable[str]) -> Iterator[tuple[int, list[str]]]:
        """Yield the line number and the cells of each row below the header, given all lines of the file."""
        numbered = islice(enumerate(lines, 1), self.header_line, None)
        for number, line in numbered:
            if not NO_ROW.match(line):
                cells = self.split(number, line, self.separator, numbered)
                is_comment = cells[0].startswith("#") and not (self.place and any(cells[1:]))
                if any(cells) and not is_comment and cells != self.titles:  # Joined files repeat the header.
                    yield number, cells

    def split(self, number: int, line: str, separator: str, more: Iterable[tuple[int, str]] = ()) -> list[str]:
        """Return the cells of the row that begins with `line`. A cell in quotes may take further lines from `more`.

        Raises `Rejected` if a quote is not closed, because it would hide the rows that follow.
        """
        if '"' not in line and separator != " ":
            return [cell.strip() for cell in line.split(separator)]
        taken: list[str] = []

        def feed() -> Iterator[str]:
            for _, each in chain([(number, line)], more):
                taken.append(re.sub("[\r\n]", " ", each.rstrip("\r\n")) + "\n")
                yield taken[-1]

        try:
            cells = next(csv.reader(feed(), delimiter=separator, skipinitialspace=True))
            if len(taken) > 1:
                next(csv.reader(taken, delimiter=separator, skipinitialspace=True, strict=True))
        except csv.Error as error:
            raise self.error(number, "a quote is not closed, or a cell is too long", "correct it") from error
        return [cell.strip() for cell in cells] or [""]

    def by_column(self, cells: list[str]) -> dict[str, str]:
        """Return the cells of a row by their columns. Raises `Rejected` if the row does not fit the header."""
        if self.has_header and any(cells[len(self.titles) :]):
            raise Rejected("it has more cells than the header", remedy="put a cell with a separator in quotes")
        self.check_is_no_comment(cells[0])
        return {column: cells[at] for column, at in self.columns.items() if at < len(cells)}

    def check_is_no_comment(self, row: str) -> None:
        """Raise `Rejected` for a row such as `#4711,a.example`."""
        if row.lstrip(' "').startswith("#"):
            raise Rejected("it may be a comment or a row", remedy="put a space after the #, or remove the #")

    def error(self, number: int, problem: str, remedy: str) -> Rejected:
        """Return the error that refuses the whole file because of a line."""
        return Rejected(f"{self._name}, line {number}: {problem}", subject=self._name, remedy=remedy)


def _normal(title: str) -> str:
    """Return a title in the form of the known ones. A remark in parentheses is not a part of it."""
    return re.sub(r"\([^()]*\)|[\s_:*#-]", "", title.lower())
