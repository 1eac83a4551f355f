"""Importer for triplets in a CSV file: client, sender, recipient, and optionally first, last, passed.

A header line, which may follow a title, can reorder the columns and add others. A triplet without times is treated as
having just been seen. It counts as passed unless the column `passed` says otherwise. A date such as 03/01/2027 has the
order of day and month that the other dates of its file show.
"""

from __future__ import annotations

import csv
import math
import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from pathlib import Path
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.throttling.progress import counted
from raftcluster.mail.greylist.importers.inventory import (
    ROW_ERRORS,
    Inventory,
    TripletHistory,
    to_client,
    to_time,
)
from raftcluster.mail.greylist.importers.sources import opened, text_lines
from raftcluster.mail.greylist.machine.rules import network_of
from raftcluster.mail.greylist.records.record_file import MAGIC

_TITLES: Final = {
    "client": "client clientaddress clientip ip ipaddress ipnet relayip address network src host",
    "sender": "sender senderaddress from mailfrom",
    "recipient": "recipient recipientaddress receiver to rcpt rcptto",
    "first": "first firstseen firstms created rctime",
    "last": "last lastseen lastms updated",
    "passed": "passed status state",
}
"""The accepted header names for each column.

If a header line has several names for the same column, the name that is listed first here wins.
"""
_PASSED: Final = {
    **dict.fromkeys(["", *"yes y true t passed pass white whitelisted allowed known verified".split()], True),
    **dict.fromkeys("no n false f grey gray greylisted graylisted waiting pending deferred new".split(), False),
}
_DAY_AND_MONTH: Final = re.compile(r"(\d\d?)[/-](\d\d?)[/-](?=\d{4}(?!\d))")
"""Matches the start of a date that may have either the day or the month first."""
_DAY_FIRST: Final = r"\1.\2."
_MONTH_FIRST: Final = r"\2.\1."
_TIMES: Final = ("first", "last")
_REMEDY: Final = "specify a file with the columns client, sender, recipient, and optionally first, last, passed"


def read(sources: list[str], config: Path | None, progress: Callable[[str], None]) -> Inventory:
    """Read CSV files of triplets into an inventory."""
    if not sources or config:
        raise Rejected("csv takes at least one file, and no configuration", subject="source", remedy=_REMEDY)
    found = Inventory(sources=sources)
    for source in sources:
        with opened(Path(source)) as file:
            _read_lines(source, counted(text_lines(file, Path(source), "strict"), progress, "lines read"), found)
    if found.skipped and not found.triplets:
        raise Rejected("{what}: {why}".format(**found.skipped[0]), subject="source", remedy=_REMEDY)
    return found


def _read_lines(source: str, lines: Iterable[str], found: Inventory) -> None:
    """Add the triplets of one file. Its header or its first triplet determines the delimiter and the columns."""
    columns: list[str] = []
    delimiter = ""
    skipped = len(found.skipped)
    has_more = False
    orders: set[str] = set()
    ambiguous: dict[int, dict[str, str]] = {}
    for number, line in enumerate(lines, 1):
        if not line.strip(" \t,;\n") or line.lstrip().startswith(("#", "sep=")):
            continue
        if not columns:
            if MAGIC in line:
                remedy = "use `greylist import` to read it"
                raise Rejected(f"{source} is a raftcluster export", subject=source, remedy=remedy)
            delimiter = max((sign for sign in ",;\t|" if sign in line), key=line.count, default=" ")
        try:
            cells = [cell.strip() for cell in next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))]
            if not columns and (columns := _header(cells, delimiter)):
                if titles := len(found.skipped) - skipped:
                    del found.skipped[skipped:]
                    found.notes.append(f"{source}: lines above the header were ignored: {titles}.")
                if others := [cell or "(no title)" for cell, name in zip(cells, columns, strict=True) if not name]:
                    found.notes.append(f"{source}: these columns were ignored: {', '.join(others):.300}.")
                continue
            row = dict(zip(columns or _TITLES, cells, strict=False))
            readings = [_possible_orders(row.get(name, "")) for name in _TIMES]
            if any(len(each) > 1 for each in readings):
                _triplet(_with_order(row, _DAY_FIRST))  # Any other fault is reported now.
                ambiguous[number] = row
            else:
                found.triplets.append(_triplet(row))
            orders.update(each[0] for each in readings if len(each) == 1)
            columns = columns or list(_TITLES)
            has_more = has_more or any(cells[len(columns) :])
        except (*ROW_ERRORS, csv.Error) as error:
            found.skip_row(f"{source} line {number}", error)
            if found.unnamed and not found.triplets and not ambiguous:
                return
    for number, row in ambiguous.items():
        try:
            found.triplets.append(_triplet(_with_order(row, *orders) if len(orders) == 1 else row))
        except ROW_ERRORS as error:
            found.skip_row(f"{source} line {number}", error)
    if has_more:
        found.notes.append(
            f"{source}: cells after column {len(columns)} were ignored; a header line names the columns."
        )


def _possible_orders(time: str) -> list[str]:
    """Return the orders of day and month in which a time can be read, or [] if the order makes no difference."""
    date = _DAY_AND_MONTH.match(time)
    if date is None or int(date[1]) == int(date[2]):
        return []
    return [order for order, month in ((_DAY_FIRST, date[2]), (_MONTH_FIRST, date[1])) if int(month) <= 12]


def _with_order(row: dict[str, str], order: str) -> dict[str, str]:
    """Rewrite the ambiguous dates of a row with dots, with which the day comes first."""
    names = [name for name in _TIMES if len(_possible_orders(row.get(name, ""))) > 1]
    return row | {name: _DAY_AND_MONTH.sub(order, row[name], count=1) for name in names}


def _header(cells: list[str], delimiter: str) -> list[str]:
    """Return the column name for each cell of a header line, or [] if the line is not a header.

    The name is empty for a cell that is not recognized.
    """
    titles = [re.sub("[ _-]", "", cell.lower()) for cell in cells]
    columns = [""] * len(cells)
    for column, known in _TITLES.items():
        if title := next((each for each in known.split() if each in titles), None):
            columns[titles.index(title)] = column
    # A title above the table may contain two such words by chance, such as `from` and `host`.
    least = 3 if delimiter == " " else 2
    return columns if sum(map(bool, columns)) >= least else []


def _triplet(row: dict[str, str]) -> tuple[str, bytes, bytes, TripletHistory]:
    client = _client(row["client"])
    sender, recipient = (row[name].removeprefix("<").removesuffix(">").encode() for name in ("sender", "recipient"))
    answer = row.get("passed", "").lower()
    passed = int(answer) > 0 if answer.isdecimal() else _PASSED.get(answer)
    if passed is None:
        raise ValueError(f"passed is {answer!r:.20}, neither yes nor no")
    last = to_time(row["last"]) if row.get("last") else math.inf  # A time in the future counts as now.
    first = last if row.get("first", "") in ("", "0") else to_time(row["first"])
    return client, sender, recipient, (first, last, passed)


@lru_cache(maxsize=4_096)
def _client(text: str) -> str:
    client = to_client(text)
    network_of(client.partition("/")[0], 32, 128)  # Report an invalid address here, with its line number.
    return client
