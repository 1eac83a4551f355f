"""The rows in the text of `mysqldump`, `pg_dump` and SQLite's `.dump`. No statement is executed."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

_STATEMENT: Final = re.compile(
    r"^(CREATE TABLE(?: IF NOT EXISTS)?|(?:INSERT|REPLACE)(?: +IGNORE)? +INTO|COPY) +([^\s(]+)\s*",
    re.MULTILINE | re.IGNORECASE,
)
_COLUMNS: Final = re.compile(r"(?:\(([^()]*)\)\s*)?(?:VALUES|FROM stdin;\n)", re.IGNORECASE)
_DEFINITION: Final = re.compile(r"""[(,]\s*[`"]?(\w+)[`"]? +(?!KEY\b)[a-z]""", re.IGNORECASE)
_STANDARD_VALUE: Final = re.compile(r"\s*+(?:'((?>(?:[^']++|'')*))'|([^,()'\s]++))\s*+([,)])")
_MYSQL_VALUE: Final = re.compile(r"\s*+(?:'((?>(?:[^'\\]++|\\.|'')*))'|([^,()'\s]++))\s*+([,)])")
_ROW: Final = re.compile(r"[\s,]*+\(")
_END: Final = re.compile(r"\s*+(?:;|ON )")
_ESCAPES: Final = {"0": "\0", "b": "\b", "n": "\n", "r": "\r", "t": "\t", "Z": "\x1a"}


def rows(text: str, skip: Callable[[str, str], None]) -> Iterator[tuple[str, dict[str, str]]]:
    """Each row with the name of its table. Where the dump names no columns, they are called "0", "1" and so on."""
    defined: dict[str, list[str]] = {}
    for statement in _STATEMENT.finditer(text):
        verb, table, at = statement[1].upper(), statement[2].rpartition(".")[2].strip('`"'), statement.end()
        if verb.startswith("CREATE"):
            defined[table] = _DEFINITION.findall(text, at, text.find(";", at))
            continue
        try:
            head = _COLUMNS.match(text, at)
            if head is None:
                raise ValueError(at)
            names = re.findall(r"\w+", head[1]) if head[1] else defined.get(table)
            for values in (
                _copied(text, head.end()) if verb == "COPY" else _inserted(text, head.end(), "`" in statement[2])
            ):
                yield table, dict(zip(names or map(str, range(len(values))), values, strict=False))
        except ValueError:
            skip(f"the rest of {verb} {table} at character {statement.start()}", "the statement is cut or malformed")


def _copied(text: str, at: int) -> Iterator[list[str]]:
    while not text.startswith("\\.", at):
        end = text.index("\n", at)
        yield [_unescaped(cell) for cell in text[at:end].split("\t")]
        at = end + 1


def _inserted(text: str, at: int, is_mysql: bool) -> Iterator[list[str]]:
    """The rows after VALUES. Only in MySQL does a backslash escape."""
    pattern = _MYSQL_VALUE if is_mysql else _STANDARD_VALUE
    while row := _ROW.match(text, at):
        values, at, separator = [], row.end(), ","
        while separator == ",":
            value = pattern.match(text, at)
            if value is None:
                raise ValueError(at)
            (quoted, bare, separator), at = value.groups(), value.end()
            values.append(bare or (_unescaped(quoted) if is_mysql and "\\" in quoted else quoted.replace("''", "'")))
        yield values
    if not _END.match(text, at):
        raise ValueError(at)


def _unescaped(text: str) -> str:
    return re.sub(r"\\(.)", lambda found: _ESCAPES.get(found[1], found[1]), text) if "\\" in text else text
