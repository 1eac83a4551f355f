"""Output of results: tables for people, JSON for programs. On a terminal, rich draws the tables, if installed."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import chain, islice
from typing import Any, TextIO, TypeVar

import click

from raftcluster.errors import Refusal

T = TypeVar("T")
Cell = object
JSON = "raftcluster.json"
"""The key in click's `meta` that records whether --json was given."""
IF_NEEDED = "raftcluster.if_needed"
"""The key in click's `meta` that records whether --if-needed was given."""
_STYLED_ROWS = 1_000  # rich would take minutes for a long list
_TIMES = ("time", "since", "captured", "expires")
"""Fields that hold cluster time in milliseconds, in addition to those ending in `_ms`."""
_CONTROLS = re.compile(r"\r(?!\n)|[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Matches invalid bytes, and characters that control a terminal or reorder text, except tabs and line endings."""
_SEPARATING_SPACES = re.compile(r"^ +| +$| {2,}")


class Harmless(str):
    """A string that is already escaped for the terminal, and is printed unchanged."""

    __slots__ = ()


def echo(message: str | bytes = "", *, err: bool = False, nl: bool = True, color: bool | None = None) -> None:
    """Like `click.echo`, but escape control characters when writing to a terminal. Commands print through this."""
    click.echo(for_stream(sys.stderr if err else sys.stdout, message), err=err, nl=nl, color=color)


def for_stream(stream: TextIO | None, content: str | bytes) -> str | bytes:
    """Return `content` with its control characters escaped if the stream is a terminal, and otherwise unchanged."""
    if stream is None or not _is_terminal(stream):
        return content
    decoded = content.decode(stream.encoding, "backslashreplace") if isinstance(content, bytes) else content
    return _CONTROLS.sub(lambda found: _escaped(found[0]), decoded)


def _is_terminal(stream: TextIO) -> bool:
    # An application may have replaced the stream with an object that only has `write` and `flush`.
    return hasattr(stream, "isatty") and stream.isatty()


def is_json() -> bool:
    """Return True if the current command was given --json."""
    return bool(click.get_current_context().meta.get(JSON))


def result(value: T, show: str | Callable[[T], None]) -> None:
    """Print the result of a command.

    With --json, print `value` as JSON. Otherwise, print `show` if it is a string, or call `show(value)`.
    """
    if is_json():
        as_json(value)
    elif isinstance(show, str):
        echo(show)
    else:
        show(value)


def raw(data: bytes) -> None:
    """Write all of `data` to standard output, retrying partial writes.

    On a terminal, the data is printed as text, with control characters escaped. Otherwise, a write error raises
    `Refusal`, except that `BrokenPipeError` propagates.
    """
    if sys.stdout.isatty():
        echo(data, nl=False)
        return
    sys.stdout.flush()
    stream = getattr(
        sys.stdout.buffer, "raw", sys.stdout.buffer
    )  # Bypass the buffer: data left in it would fail again at exit.
    rest = memoryview(data)
    try:
        while rest:
            rest = rest[stream.write(rest) or 0 :]
    except BrokenPipeError:
        raise
    except OSError as error:
        problem = f"only {len(data) - len(rest)} of {len(data)} bytes were written: {error.strerror}"
        raise Refusal(problem, subject="output", remedy="free up space, or write somewhere else") from error


def change(value: Mapping[str, Any], show: str | Callable[[Any], None], *, is_changed: bool = True) -> None:
    """Print the outcome of a command that makes a change. With --if-needed, add a `changed` field to `value`.

    `value` and `show` have the same meaning as in `result`.
    """
    result({**value, "changed": is_changed} if click.get_current_context().meta.get(IF_NEEDED) else value, show)


def no_change(value: Mapping[str, Any], why: str) -> None:
    """Print the result of an --if-needed command that had nothing to do."""
    change(value, f"no change: {why}", is_changed=False)


def as_json(value: Any) -> None:
    """Print `value` as one line of JSON. Bytes become hexadecimal, and non-ASCII characters are escaped."""
    echo(one_line(value))


def one_line(value: Any) -> str:
    """Return `value` as one line of JSON."""
    return json.dumps(value, default=_from_bytes)


def numbered(heading: str, steps: Iterable[str]) -> str:
    """Return the heading, followed by a numbered line for each step."""
    return "\n".join([f"{text(heading)}:", *(f"  {number}. {text(step)}" for number, step in enumerate(steps, 1))])


def table(columns: Sequence[str], rows: Sequence[Sequence[Cell]], more: Iterable[Sequence[Cell]] = ()) -> None:
    """Print a table, with numeric columns right-aligned.

    `more` streams additional rows for a long table, which do not affect the column widths. It must be empty unless
    `rows` has more than `_STYLED_ROWS` entries.
    """
    cells = [[text(cell) for cell in row] for row in rows]
    right = [bool(rows) and all(type(row[n]) in (int, float) for row in rows) for n in range(len(columns))]
    if len(rows) > _STYLED_ROWS or not _is_terminal(sys.stdout):
        _plain_table(columns, cells, right, ([text(cell) for cell in row] for row in more))
        return
    try:  # Imported here, because it is slow to import.
        from rich.console import Console
        from rich.table import Table
    except ImportError:  # the extra `cli` is not installed
        _plain_table(columns, cells, right)
        return
    shown = Table(box=None, pad_edge=False, header_style="bold")
    for name, to_right in zip(columns, right, strict=True):
        shown.add_column(text(name), justify="right" if to_right else "left", overflow="fold")
    for row in cells:
        shown.add_row(*row)
    Console(markup=False, emoji=False, highlight=False, soft_wrap=False).print(shown)


def records(*columns: str) -> Callable[[Sequence[Mapping[str, Any]]], None]:
    """Return a function that prints a list of records as a table, with one column for each field in `columns`."""
    titles = [_title(column) for column in columns]
    return lambda rows: table(titles, [[_value(column, row.get(column)) for column in columns] for row in rows])


def long_records(columns: Sequence[str], rows: Iterable[Mapping[str, Any]]) -> None:
    """Print any number of records as a table, streaming them. The first rows determine the column widths."""
    titles = [_title(column) for column in columns]
    # Later rows may be wider than their columns, so alignment alone does not show where a cell ends.
    cells = ([_value(name, row.get(name)) for name in columns] for row in rows)
    values = ([column(cell) if type(cell) is str else cell for cell in row] for row in cells)
    first = list(islice(values, _STYLED_ROWS + 1))
    table(titles, first, more=values)


def facts(values: Mapping[str, Cell]) -> None:
    """Print names and values, one pair per line."""
    shown = {_title(name): text(_value(name, value)) for name, value in values.items()}
    width = max(map(len, shown), default=0)
    for name, value in shown.items():
        echo(f"{name:<{width}}  {value or '-'}")


def document(value: Mapping[str, Any]) -> None:
    """Print a nested mapping.

    Simple values come first, as name-value pairs. Each inner mapping follows as a separate block, and each list of
    mappings as a table.
    """
    nested = {name: each for name, each in value.items() if isinstance(each, Mapping) or _is_records(each)}
    facts({name: each for name, each in value.items() if name not in nested})
    for name, each in nested.items():
        echo()
        if isinstance(each, Mapping):
            facts({f"{name} {key}": inner for key, inner in each.items()})
        else:
            records(*dict.fromkeys(column for record in each for column in record))(each)


def text(value: Cell) -> str:
    """Format `value` for display in a table cell."""
    if type(value) is str and value.isprintable():
        return value
    if isinstance(value, Harmless):
        return str(value)
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.3f}".rstrip("0").rstrip(".")
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Mapping):
        return ", ".join(f"{name} {text(each)}" for name, each in value.items()) or "-"
    if isinstance(value, list | tuple):
        return ", ".join(text(each) for each in value) or "-"
    return "".join(char if char.isprintable() else _escaped(char) for char in str(value))


def column(value: Cell) -> str:
    """Format `value` like `text`, escaping spaces that could be mistaken for the two-space column separator."""
    return _SEPARATING_SPACES.sub(lambda found: _escaped(" ") * len(found[0]), text(value))


def _escaped(char: str) -> str:
    return f"\\x{ord(char):02x}"


def moment(milliseconds: float) -> str:
    """Format milliseconds since the epoch as a local date and time, with the time zone name."""
    return datetime.fromtimestamp(milliseconds / 1000, UTC).astimezone().strftime("%Y-%m-%d %H:%M:%S %Z")


def stamp(seconds: float) -> str:
    """Format seconds since the epoch as a local date and time for a log line.

    The UTC offset is attached to the time, so that scripts see exactly two words.
    """
    return datetime.fromtimestamp(seconds, UTC).astimezone().isoformat(" ", "seconds")


def address(record: Mapping[str, Any]) -> str:
    """Format a record's `host` and `port` fields as `host:port`, with an IPv6 address in brackets."""
    host = record["host"]
    return f"[{host}]:{record['port']}" if ":" in host else f"{host}:{record['port']}"


def _title(name: str) -> str:
    return name.removesuffix("_ms").replace("_", " ")


def _value(name: str, value: Cell) -> Cell:
    """Format the value as a date if the field `name` holds a time, and otherwise return it unchanged.

    A cluster time of 0 means "never", and yields None. Certificate validity dates (`not_...`) are in seconds rather
    than milliseconds.
    """
    if isinstance(value, int | float):
        if name.endswith("_ms") or name in _TIMES:
            return moment(value) if value else None  # The time 0 stands for "never".
        if name.startswith("not_"):
            return moment(value * 1000)
    return value


def _plain_table(
    columns: Sequence[str], cells: Sequence[Sequence[str]], right: Sequence[bool], more: Iterable[Sequence[str]] = ()
) -> None:
    widths = [max([len(name), *(len(row[n]) for row in cells)]) for n, name in enumerate(columns)]
    for row in chain([columns], cells, more):
        padded = [each.rjust(w) if r else each.ljust(w) for each, w, r in zip(row, widths, right, strict=True)]
        echo("  ".join(padded).rstrip())


def _is_records(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(each, Mapping) for each in value)


def _from_bytes(value: Any) -> str:
    if isinstance(value, bytes):
        return value.hex()
    raise TypeError(f"{type(value).__name__} is not JSON serializable")
