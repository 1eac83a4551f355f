"""Importer for triplets in a CSV file: client, sender, recipient, and optionally first, last, passed.

A header line, which may follow a title, can reorder the columns and add others. A triplet without times is treated as
having just been seen. It counts as passed unless the column `passed` says otherwise. A date such as 03/01/2027 has the
order of day and month that the other dates of its file show.
"""

import math
import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from itertools import islice, tee
from pathlib import Path
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.sheets import CLEAR, Sheet
from raftcluster.internal.text_files import REPLACEMENT, not_text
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
    "sender": "sender senderaddress senderemail from mailfrom envelopefrom",
    "recipient": "recipient recipientaddress recipientemail receiver to rcpt rcptto envelopeto",
    "first": "first firstseen firstms created rctime",
    "last": "last lastseen lastms updated",
    "passed": "passed status state",
}
"""The accepted titles of each column. If a header has several for the same column, the one listed first wins."""
_PASSED: Final = {
    **dict.fromkeys(["", *"yes y true t passed pass white whitelisted allowed known verified".split()], True),
    **dict.fromkeys("no n false f grey gray greylisted graylisted waiting pending deferred new".split(), False),
}
_DAY_AND_MONTH: Final = re.compile(r"(\d\d?)[/-](\d\d?)[/-](?=\d{4}(?!\d))")
"""Matches the start of a date that may have either the day or the month first."""
_DAY_FIRST: Final = r"\1.\2."
_MONTH_FIRST: Final = r"\2.\1."
_ADDRESSES: Final = ("sender", "recipient")
_TIMES: Final = ("first", "last")
_REMEDY: Final = (
    "specify a file whose header names the columns client, sender, recipient, and optionally first, last, passed"
)


def read(sources: list[str], config: Path | None, progress: Callable[[str], None]) -> Inventory:
    """Read CSV files of triplets into an inventory."""
    if not sources or config:
        raise Rejected("csv takes at least one file, and no configuration", subject="source", remedy=_REMEDY)
    found = Inventory(sources=sources)
    for source in sources:
        with opened(Path(source)) as file:
            _read_lines(source, counted(text_lines(file, Path(source), "replace"), progress, "lines read"), found)
    if found.skipped and not found.triplets:
        raise Rejected("{what}: {why}".format(**found.skipped[0]), subject="source", remedy=_REMEDY)
    return found


def _read_lines(source: str, lines: Iterable[str], found: Inventory) -> None:
    """Add the triplets of one file. Without a header, its columns are in the order of `_TITLES`."""
    (lines,) = tee(lines, 1)  # Each further `tee` looks ahead.
    if any(MAGIC in line for line in islice(tee(lines, 1)[0], 10)):
        raise Rejected(f"{source} is a raftcluster export", subject=source, remedy="use `greylist import` to read it")
    sheet = Sheet(tee(lines, 1)[0], source, _TITLES, _weigh, also="| ")
    has_header = sum(map(bool, sheet.titles)) > (1 if sheet.columns else 2) or "recipient" in str(sheet.titles).lower()
    if has_header:
        if sheet.first_line and not sheet.has_rival and sheet.place not in sheet.columns.values():
            sheet.columns.setdefault("client", sheet.place)
        if missing := [each for each in ("client", *_ADDRESSES) if each not in sheet.columns]:
            problem = f"the header {', '.join(sheet.titles)!r:.200} does not say which column is the {missing[0]}"
            raise sheet.error(sheet.header_line, problem, f"write {' and '.join(missing)} above the right columns")
        found.notes += sheet.ignored(source)
    else:
        sheet.header_line *= bool(sheet.first_line)  # A file without any client has no title either.
        sheet.titles, sheet.columns = [], {column: at for at, column in enumerate(_TITLES)}
    has_more = False
    orders: set[str] = set()
    ambiguous: dict[int, dict[str, str]] = {}
    for number, cells in sheet.rows(lines):
        if REPLACEMENT in "".join([cells[at] for at in sheet.columns.values() if at < len(cells)]):
            raise not_text(source, number)
        try:
            row = sheet.by_column(cells)
            readings = [each for name in _TIMES if name in row and (each := _possible_orders(row[name]))]
            if readings and any(len(each) > 1 for each in readings):
                _triplet(_with_order(row, _DAY_FIRST))  # Any other fault is reported now.
                ambiguous[number] = row
            else:
                found.triplets.append(_triplet(row))
            orders.update([each[0] for each in readings if len(each) == 1])
            has_more = has_more or (not has_header and any(cells[len(_TITLES) :]))
        except ROW_ERRORS as error:
            found.skip_row(f"{source} line {number}", error)
            if found.unnamed and not found.triplets and not ambiguous:
                return
    for number, row in ambiguous.items():
        try:
            found.triplets.append(_triplet(_with_order(row, *orders) if len(orders) == 1 else row))
        except ROW_ERRORS as error:
            found.skip_row(f"{source} line {number}", error)
    if has_more:
        found.notes.append(f"{source}: cells after column {len(_TITLES)} were ignored; a header names the columns.")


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


def _triplet(row: dict[str, str]) -> tuple[str, bytes, bytes, TripletHistory]:
    client = _client(row["client"])
    sender, recipient = _address(row["sender"]), _address(row["recipient"])
    answer = row.get("passed", "").lower()
    passed = int(answer) > 0 if answer.isdecimal() else _PASSED.get(answer)
    if passed is None:
        raise ValueError(f"passed is {answer!r:.20}, neither yes nor no")
    last = to_time(row["last"]) if row.get("last") else math.inf  # A time in the future counts as now.
    first = last if row.get("first", "") in ("", "0") else to_time(row["first"])
    return client, sender, recipient, (first, last, passed)


def _address(cell: str) -> bytes:
    """Return the address in a cell, which may be written as `<address>` or `Name <address>`."""
    return (cell[:-1].rpartition("<")[2] if cell.endswith(">") else cell).encode()


def _weigh(cell: str) -> int:
    """Return how surely a cell is a client. Three octets may as well be a date."""
    try:
        return CLEAR if _client(cell) == cell else 1
    except ROW_ERRORS:
        return 0


@lru_cache(maxsize=4_096)
def _client(text: str) -> str:
    client = to_client(text)
    network_of(client.partition("/")[0], 32, 128)  # Report an invalid address here, with its line number.
    return client
