"""Listings of any length. They are printed page by page, so the first rows come at once and memory stays flat.

A page is formatted column by column and written in one piece. Doing either for each row costs several times as much.
"""

import time
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence, Sized
from itertools import chain
from typing import Any, Final

from raftcluster.cli import output
from raftcluster.errors import RaftclusterError

Page = Sequence[Mapping[str, Any]]

GATHER_SECONDS: Final = 1.0
"""How long a listing waits for more rows before it prints. A table then fixes the widths of its columns."""


def limited(pages: Iterable[Page], limit: int | None) -> Iterator[Page]:
    """Yield the pages up to a total of `limit` records, and fetch no further one."""
    for page in pages:
        yield page[:limit]
        if limit is not None:
            limit -= len(page)
            if limit <= 0:
                return


def as_json_lines(pages: Iterable[Page]) -> None:
    """Print each record as a line of JSON."""
    for page in pages:
        output.lines(map(output.one_line, page))


def as_json_array(pages: Iterable[Sequence[object]]) -> None:
    """Print what `output.as_json` would print for a list of all records."""
    _as_one_json("[", pages, "]")


def as_json_object(pages: Iterable[Mapping[str, Any]]) -> None:
    """Print what `output.as_json` would print for a dict with the items of all pages."""
    _as_one_json("{", pages, "}")


def as_table(
    columns: Sequence[str], pages: Iterable[Page], *, foreign: Container[str] = (), remark: str = "", if_empty: str = ""
) -> None:
    """Print the records as a table, with one column for each field in `columns`. The first rows set the widths.

    `foreign` names the fields whose text is untrusted, and must not be able to imitate a gap between columns.
    `remark` names a field that few records have. It comes last, and has a title only if one of the first rows has it.
    `if_empty` is printed instead of a table without rows.
    """
    pages = iter(pages)
    gathered, is_all = _first_pages(pages)
    first = list(chain(*gathered))
    if if_empty and not first:
        output.echo(if_empty)
        return
    titles = [output.title(name) for name in columns]
    if remark:
        columns = [*columns, remark]
        titles.append(remark if any(row[remark] for row in first) else "")
    cells = _cells(columns, foreign, first)
    if is_all:
        output.table(titles, list(zip(*cells, strict=True)))
        return
    layout = output.layout(titles, cells)
    output.lines([(layout % tuple(titles)).rstrip()])
    output.rows(layout, cells)
    for page in pages:
        output.rows(layout, _cells(columns, foreign, page))


def _as_one_json(opening: str, pages: Iterable[Sized], closing: str) -> None:
    """Print the pages as one JSON value. A short listing that fails prints nothing, so that its error is valid JSON."""
    pages = iter(pages)
    first, _ = _first_pages(pages)
    has_begun = False
    try:
        for page in filter(None, chain(first, pages)):
            output.echo((", " if has_begun else opening) + output.one_line(page)[1:-1], nl=False)
            has_begun = True
    except RaftclusterError:
        if has_begun:  # The error gets its own line. The value stays open, so that nobody takes it for the whole list.
            output.echo()
        raise
    output.echo(closing if has_begun else opening + closing)


def _first_pages[Rows: Sized](pages: Iterator[Rows]) -> tuple[list[Rows], bool]:
    """Return the pages that are gathered before anything is printed, and whether they are the whole listing."""
    first = []
    count = 0
    end = time.monotonic() + GATHER_SECONDS
    for page in pages:
        first.append(page)
        count += len(page)
        if count > output.STYLED_ROWS or (count and time.monotonic() >= end):
            return first, False
    return first, True


def _cells(columns: Sequence[str], foreign: Container[str], page: Page) -> list[Sequence[output.Cell]]:
    """Return the cells of each column."""
    # Later rows may be wider than their columns, so alignment alone does not show where a cell ends.
    return [
        output.separable(output.values(name, page)) if name in foreign else output.values(name, page)
        for name in columns
    ]
