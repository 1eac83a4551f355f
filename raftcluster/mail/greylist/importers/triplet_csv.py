"""Importer for triplets in a CSV file: client, sender, recipient, and optionally first, last, passed.

A header line, which may follow a title, can reorder the columns and add others. A triplet without times is treated as
having just been seen. It counts as passed unless the column `passed` says otherwise. A date such as 03/01/2027 has the
order of day and month that the other dates of its file show.
"""

import math
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from itertools import compress
from pathlib import Path
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.sheets import Sheet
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
    sheet = Sheet(lines, source, _TITLES, ["client", *_ADDRESSES], _is_triplet, separators="\t;,| ")
    if any(MAGIC in line for _, line in sheet.top):
        raise Rejected(f"{source} is a raftcluster export", subject=source, remedy="use `greylist import` to read it")
    if titles := sum(number < sheet.header_line for number, _ in sheet.top):
        found.notes.append(f"{source}: lines above the header were ignored: {titles}.")
    if sheet.ignored_titles:
        found.notes.append(f"{source}: these columns were ignored: {', '.join(sheet.ignored_titles):.300}.")
    sheet.columns = sheet.columns or list(_TITLES)
    has_more = False
    orders: set[str] = set()
    ambiguous: dict[int, dict[str, str]] = {}
    for number, _, cells in sheet.rows():
        if REPLACEMENT in "".join(compress(cells, sheet.columns)):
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
            has_more = has_more or any(cells[len(sheet.columns) :])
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


def _is_triplet(cells: list[str]) -> bool:
    """Return True for cells with a client and a mail address. A title may have either."""
    for cell in cells:
        with suppress(*ROW_ERRORS):
            _client(cell)
            return "@" in "".join(cells)
    return False


@lru_cache(maxsize=4_096)
def _client(text: str) -> str:
    client = to_client(text)
    network_of(client.partition("/")[0], 32, 128)  # Report an invalid address here, with its line number.
    return client
