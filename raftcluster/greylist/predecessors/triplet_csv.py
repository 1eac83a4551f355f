"""Triplets in a CSV file: client, sender, recipient, and optionally first, last, passed.

A header line may give another order, and other columns. A triplet without times has passed just now.
"""

from __future__ import annotations

import csv
import math
import re
from pathlib import Path
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.greylist.predecessors.inventory import (
    ROW_ERRORS,
    Inventory,
    TripletHistory,
    to_client,
    to_time,
)
from raftcluster.greylist.predecessors.sources import read_text
from raftcluster.greylist.record_file import MAGIC
from raftcluster.machines.greylist.rules import network_of

_TITLES: Final = {
    "client": "client clientaddress clientip ip ipaddress address network src host relayip",
    "sender": "sender senderaddress from mailfrom",
    "recipient": "recipient recipientaddress to rcpt rcptto",
    "first": "first firstseen firstms created",
    "last": "last lastseen lastms updated",
    "passed": "passed",
}
_COLUMN_OF: Final = {title: column for column, titles in _TITLES.items() for title in titles.split()}
_REMEDY: Final = "name a file with the columns client, sender, recipient, and optionally first, last, passed"


def read(sources: list[str], config: Path | None) -> Inventory:
    """Read CSV files."""
    if not sources or config:
        raise Rejected("csv takes at least one file, and no configuration", subject="source", remedy=_REMEDY)
    found = Inventory(sources=sources)
    for source in sources:
        _read_file(source, found)
    if found.skipped and not found.triplets:
        raise Rejected("{what}: {why}".format(**found.skipped[0]), subject="source", remedy=_REMEDY)
    return found


def _read_file(source: str, found: Inventory) -> None:
    columns: list[str] = []
    delimiter = ""
    for number, line in enumerate(read_text(Path(source)).split("\n"), 1):
        if not line.strip(" \t,;") or line.lstrip().startswith(("#", "sep=")):
            continue
        if not columns and MAGIC in line:
            raise Rejected(f"{source} is an export of raftcluster", subject=source, remedy="`greylist import` reads it")
        delimiter = delimiter or max((sign for sign in ",;\t|" if sign in line), key=line.count, default=" ")
        try:
            cells = [cell.strip() for cell in next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))]
            if not columns:
                columns = [_COLUMN_OF.get(re.sub("[ _-]", "", cell.lower()), "") for cell in cells]
                if sum(map(bool, columns)) > 1:
                    continue
                columns = list(_TITLES)
            found.triplets.append(_triplet(dict(zip(columns, cells, strict=False))))
        except (*ROW_ERRORS, csv.Error) as error:
            found.skip(f"{source} line {number}", error)


def _triplet(row: dict[str, str]) -> tuple[str, bytes, bytes, TripletHistory]:
    client = to_client(row["client"])
    network_of(client.partition("/")[0], 32, 128)  # A wrong address is reported here, with its line.
    sender, recipient = (row[name].removeprefix("<").removesuffix(">").encode() for name in ("sender", "recipient"))
    answer = row.get("passed", "").lower()
    passed = answer not in ("no", "n", "false", "f", "0")
    if passed and answer not in ("", "yes", "y", "true", "t") and not answer.isdigit():
        raise ValueError(f"passed is {answer!r:.20}, neither yes nor no")
    last = to_time(row["last"]) if row.get("last") else math.inf  # A time in the future counts as now.
    return client, sender, recipient, TripletHistory(to_time(row["first"]) if row.get("first") else last, last, passed)
