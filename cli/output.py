"""Output of results: tables for people, JSON for programs. On a terminal, rich draws the tables, if installed."""

import json
import re
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import cache
from typing import Any, TextIO, TypeGuard, cast

import click

from raftcluster.errors import Refusal

Cell = object
JSON = "raftcluster.json"
"""The key in click's `meta` that records whether --json was given."""
IF_NEEDED = "raftcluster.if_needed"
"""The key in click's `meta` that records whether --if-needed was given."""
STYLED_ROWS = 1_000
"""Maximum length of a table that rich draws. It would take minutes for a long one."""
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


def lines(texts: Iterable[str]) -> None:
    """Print the lines with one write."""
    if block := list(texts):
        echo("\n".join(block))


def for_stream(stream: TextIO | None, content: str | bytes) -> str | bytes:
    """Return `content` with its control characters escaped if the stream is a terminal, and otherwise unchanged."""
    if stream is None or not is_terminal(stream):
        return content
    decoded = content.decode(stream.encoding, "backslashreplace") if isinstance(content, bytes) else content
    return _CONTROLS.sub(lambda found: _escaped(found[0]), decoded)


def is_terminal(stream: TextIO | None) -> bool:
    """Return True if the stream is a terminal. A closed one is None, and an application's may lack `isatty`."""
    return stream is not None and hasattr(stream, "isatty") and stream.isatty()


def is_json() -> bool:
    """Return True if the current command was given --json."""
    return bool(click.get_current_context().meta.get(JSON))


def result[T](value: T, show: str | Callable[[T], None]) -> None:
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
    return _ENCODER.encode(value)


def numbered(heading: str, steps: Iterable[str]) -> str:
    """Return the heading, followed by a numbered line for each step."""
    return "\n".join([f"{text(heading)}:", *(f"  {number}. {text(step)}" for number, step in enumerate(steps, 1))])


def table(columns: Sequence[str], content: Sequence[Sequence[Cell]]) -> None:
    """Print a table, with numeric columns right-aligned. For one that is fetched in pages, see `listing`."""
    cells = list(zip(*content, strict=True)) or [()] * len(columns)
    if len(content) > STYLED_ROWS or not is_terminal(sys.stdout):
        _plain_table(columns, cells)
        return
    try:  # Imported here, because it is slow to import.
        from rich.console import Console
        from rich.table import Table
    except ImportError:  # the extra `cli` is not installed
        _plain_table(columns, cells)
        return
    shown = Table(box=None, pad_edge=False, header_style="bold")
    for name, each in zip(columns, cells, strict=True):
        shown.add_column(text(name), justify="right" if _is_numeric(each) else "left", overflow="fold")
    for row in content:
        shown.add_row(*map(text, row))
    Console(markup=False, emoji=False, highlight=False, soft_wrap=False).print(shown)


def records(*columns: str) -> Callable[[Sequence[Mapping[str, Any]]], None]:
    """Return a function that prints a list of records as a table, with one column for each field in `columns`."""
    titles = [title(column) for column in columns]
    return lambda found: table(titles, list(zip(*(values(column, found) for column in columns), strict=True)))


def values(name: str, found: Sequence[Mapping[str, Any]]) -> list[Cell]:
    """Return the field `name` of each record, as a date if it holds a time."""
    cells = [record.get(name) for record in found]
    unit = _milliseconds_per_unit(name)
    if not unit:
        return cells
    return [moment(cell * unit) if cell and type(cell) is int else _value(name, cell) for cell in cells]


def layout(titles: Sequence[str], cells: Sequence[Sequence[Cell]]) -> str:
    """Return the `%` format of a plain table's rows. `cells` has the cells of each column."""
    return "  ".join(
        f"%{'' if _is_numeric(each) else '-'}{max(map(len, [name, *_texts(each)]))}s"
        for name, each in zip(titles, cells, strict=True)
    )


def rows(row_format: str, cells: Sequence[Sequence[Cell]]) -> None:
    """Print rows in a format from `layout`. `cells` has the cells of each column."""
    lines([(row_format % row).rstrip() for row in zip(*map(_texts, cells), strict=True)])


def separable(cells: Sequence[Cell]) -> Sequence[Cell]:
    """Return the cells of a column, with `column` applied to the strings among them."""
    if _is_plain(cells) and "  " not in f" {' '.join(filter(None, cells))} ":
        return cells
    return [column(cell) if type(cell) is str else cell for cell in cells]


def key_values(named: Mapping[str, Cell]) -> None:
    """Print names and values, one pair per line."""
    shown = {title(name): text(_value(name, value)) for name, value in named.items()}
    width = max(map(len, shown), default=0)
    for name, value in shown.items():
        echo(f"{name:<{width}}  {value or '-'}")


def document(value: Mapping[str, Any]) -> None:
    """Print a nested mapping.

    Simple values come first, as name-value pairs. Each inner mapping follows as a separate block, and each list of
    mappings as a table.
    """
    nested = {name: each for name, each in value.items() if isinstance(each, Mapping) or _is_records(each)}
    key_values({name: each for name, each in value.items() if name not in nested})
    for name, each in nested.items():
        echo()
        if isinstance(each, Mapping):
            key_values({f"{name} {key}": inner for key, inner in each.items()})
        else:
            records(*dict.fromkeys(column for record in each for column in record))(each)


def text(value: Cell) -> str:
    """Format `value` for display in a table cell."""
    if type(value) is str and value.isprintable():
        return value
    if type(value) is int or isinstance(value, Harmless):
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
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(milliseconds / 1000))


def stamp(seconds: float) -> str:
    """Format seconds since the epoch as a local date and time for a log line.

    The UTC offset is attached to the time, so that scripts see exactly two words.
    """
    return datetime.fromtimestamp(seconds, UTC).astimezone().isoformat(" ", "seconds")


def address(record: Mapping[str, Any]) -> str:
    """Format a record's `host` and `port` fields as `host:port`, with an IPv6 address in brackets."""
    host = record["host"]
    return f"[{host}]:{record['port']}" if ":" in host else f"{host}:{record['port']}"


def title(name: str) -> str:
    """Return the title under which the field `name` is shown."""
    return name.removesuffix("_ms").replace("_", " ")


def _value(name: str, value: Cell) -> Cell:
    """Format the value as a date if the field `name` holds a time, and otherwise return it unchanged."""
    if isinstance(value, (int, float)) and (unit := _milliseconds_per_unit(name)):
        return moment(value * unit) if value or unit > 1 else None  # The cluster time 0 stands for "never".
    return value


@cache
def _milliseconds_per_unit(name: str) -> int:
    """Return 1 for a field that holds a cluster time, 1,000 for a certificate's date, and 0 for any other field."""
    if name.endswith("_ms") or name in _TIMES:
        return 1
    return 1000 if name.startswith("not_") else 0


def _plain_table(columns: Sequence[str], cells: Sequence[Sequence[Cell]]) -> None:
    row_format = layout(columns, cells)
    echo((row_format % tuple(columns)).rstrip())
    rows(row_format, cells)


def _texts(cells: Sequence[Cell]) -> Sequence[str]:
    return cells if _is_plain(cells) else list(map(text, cells))


def _is_plain(cells: Sequence[Cell]) -> TypeGuard[Sequence[str]]:
    """Return True if all cells are strings that `text` leaves unchanged."""
    return set(map(type, cells)) <= {str, Harmless} and "".join(cast("Sequence[str]", cells)).isprintable()


def _is_numeric(cells: Sequence[Cell]) -> bool:
    return bool(cells) and set(map(type, cells)) <= {int, float}


def _is_records(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(each, Mapping) for each in value)


def _from_bytes(value: Any) -> str:
    if isinstance(value, bytes):
        return value.hex()
    raise TypeError(f"{type(value).__name__} is not JSON serializable")


_ENCODER = json.JSONEncoder(default=_from_bytes)
