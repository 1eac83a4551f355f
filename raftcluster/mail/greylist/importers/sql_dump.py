"""Extracts rows from the output of `mysqldump`, `pg_dump` and SQLite's `.dump`. No statement is executed."""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

_STATEMENT: Final = re.compile(
    r"^(CREATE TABLE(?: IF NOT EXISTS)?|(?:INSERT|REPLACE)(?: +IGNORE)? +INTO|COPY) +([^\s(]+)\s*",
    re.MULTILINE | re.IGNORECASE,
)
_COLUMNS: Final = re.compile(r"\s*+(?:\(([^()]*)\)\s*)?(?:VALUES|FROM stdin;\n)", re.IGNORECASE)
_DEFINITION: Final = re.compile(r"""[(,]\s*[`"]?(\w+)[`"]? +(?!KEY\b)[a-z]""", re.IGNORECASE)
_STANDARD_VALUE: Final = re.compile(r"\s*+(?:'((?>(?:[^']++|'')*))'|([^,()'\s]++))\s*+([,)])")
_MYSQL_VALUE: Final = re.compile(r"\s*+(?:'((?>(?:[^'\\]++|\\.|'')*))'|([^,()'\s]++))\s*+([,)])")
_ROW: Final = re.compile(r"[\s,]*+\(")
_END: Final = re.compile(r"\s*+(?:;|ON )")
_ESCAPES: Final = {"0": "\0", "b": "\b", "n": "\n", "r": "\r", "t": "\t", "Z": "\x1a"}
_LINE: Final = re.compile(r"(\\\.)|(.*)\n")
_UP_TO_END: Final = re.compile(r"(?=([^;]*))")
_LOOKAHEAD: Final = 65_536
"""Minimum lookahead, in characters. A longer value or definition may be treated as malformed.

Also the maximum number of values in a row of an `INSERT` statement.
"""


class _Cursor:
    """A cursor over text that arrives in blocks of whole lines. Consumed text is discarded."""

    def __init__(self, blocks: Iterable[str]) -> None:
        self._blocks = iter(blocks)
        self._text = "\n"
        self._at = 1
        self._dropped = -1

    @property
    def offset(self) -> int:
        return self._dropped + self._at

    def take(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        """Consume `pattern` and return the match, or return None if it does not match at the cursor."""
        while len(self._text) - self._at < _LOOKAHEAD and self._read():
            pass
        if found := pattern.match(self._text, self._at):
            self._at = found.end()
        return found

    def expect(self, pattern: re.Pattern[str]) -> re.Match[str]:
        """Consume `pattern`, or raise `ValueError` if it does not match at the cursor."""
        if (found := self.take(pattern)) is None:
            raise ValueError(self.offset)
        return found

    def find(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        """Advance past the next occurrence of a single-line pattern, and return the match, if any."""
        while (found := pattern.search(self._text, self._at)) is None:
            self._at = len(self._text)
            if not self._read():
                return None
        self._at = found.end()
        return found

    def _read(self) -> bool:
        if (block := next(self._blocks, None)) is None:
            return False
        passed = self._at - 1  # Keep one character, so that `^` can detect the start of a line.
        self._text = self._text[passed:] + block
        self._at = 1
        self._dropped = self._dropped + passed
        return True


def rows(blocks: Iterable[str], skip: Callable[[str, str], None]) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield each row with the name of its table. Columns that the dump does not name are called "0", "1" and so on."""
    defined: dict[str, list[str]] = {}
    cursor = _Cursor(blocks)
    while statement := cursor.find(_STATEMENT):
        verb = statement[1].upper()
        table = statement[2].rpartition(".")[2].strip('`"')
        start = cursor.offset - len(statement[0])
        if verb.startswith("CREATE"):
            defined[table] = _DEFINITION.findall(cursor.expect(_UP_TO_END)[1])
            continue
        try:
            head = cursor.expect(_COLUMNS)
            names = re.findall(r"\w+", head[1]) if head[1] else defined.get(table)
            rows = _copied(cursor) if verb == "COPY" else _inserted(cursor, "`" in statement[2])
            for values in rows:
                yield table, dict(zip(names or map(str, range(len(values))), values, strict=False))
        except ValueError:
            skip(f"the rest of {verb} {table} at character {start}", "the statement is truncated or malformed")


def _copied(cursor: _Cursor) -> Iterator[list[str]]:
    while not (line := cursor.expect(_LINE))[1]:
        yield [_unescaped(cell) for cell in line[2].split("\t")]


def _inserted(cursor: _Cursor, is_mysql: bool) -> Iterator[list[str]]:
    """Yield the rows after VALUES. Backslash is an escape character only in MySQL."""
    pattern = _MYSQL_VALUE if is_mysql else _STANDARD_VALUE
    while cursor.take(_ROW):
        values = []
        separator = ","
        while separator == ",":
            quoted, bare, separator = cursor.expect(pattern).groups()
            values.append(bare or (_unescaped(quoted) if is_mysql and "\\" in quoted else quoted.replace("''", "'")))
            if len(values) > _LOOKAHEAD:
                raise ValueError(cursor.offset)
        yield values
    cursor.expect(_END)


def _unescaped(text: str) -> str:
    return re.sub(r"\\(.)", lambda found: _ESCAPES.get(found[1], found[1]), text) if "\\" in text else text
