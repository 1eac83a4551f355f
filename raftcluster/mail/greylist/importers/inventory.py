"""The contents of a predecessor, in the terms of this greylist. Times are seconds since the epoch."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.mail.greylist.importers.spool import Spool
from raftcluster.mail.greylist.inherited.key_schemes import KeyScheme

MOVE_IN_SKIPPED: Final = 10_000
"""This many wrong rows are named. Further ones are only counted."""


ROW_ERRORS: Final = (ValueError, LookupError, OverflowError, Rejected)
"""The errors for which a single row is skipped."""
_SPREADSHEET_DAYS: Final = range(30_000, 80_000)
"""A number in this range is taken for a spreadsheet's date, which covers the years 1982 to 2119."""
_SPREADSHEET_EPOCH: Final = "1899-12-30"
_EARLIEST: Final = 10**8
"""A lower number is not taken for a Unix time, because that would be before March 1973."""

TripletHistory = tuple[float, float, bool]
"""The first and the last attempt, and True if it has passed."""


@dataclass
class Inventory:
    """Everything that was read from the previous greylister. A client is an address, or a network with its length."""

    port: str = ""
    """The port or the name of the socket at which Postfix asks the predecessor."""
    sources: list[str] = field(default_factory=list)
    triplets: Spool[tuple[str, bytes, bytes, TripletHistory]] = field(default_factory=Spool)
    """Each item has the client, the sender, the recipient and the history of one triplet."""
    inherited: Spool[tuple[bytes, TripletHistory]] = field(default_factory=Spool)
    """Records that are no triplets, by their keys under `scheme`."""
    scheme: KeyScheme | None = None
    clients: Spool[tuple[str, int, bool, float]] = field(default_factory=Spool)
    """Each item has a client, the number of its passes, whether they exempt it, and the time of the last one."""
    settings: dict[str, Value] = field(default_factory=dict)
    """The settings that the operator has chosen."""
    defaults: dict[str, Value] = field(default_factory=dict)
    """The predecessor's defaults, which applied to the settings that the operator has not chosen."""
    lists: list[tuple[Path, str]] = field(default_factory=list)
    """The files of the whitelists, each with what it is about, which is `client` or `recipient`."""
    entries: list[dict[str, Value]] = field(default_factory=list)
    """List entries that are in no file."""
    skipped: list[dict[str, str]] = field(default_factory=list)
    unnamed: int = 0
    """The number of wrong rows for which `skipped` had no room."""
    notes: list[str] = field(default_factory=list)
    """Remarks for the operator, mostly about what works differently after the move."""

    def skip(self, what: str | bytes, why: str | Exception) -> None:
        """Note something that is not taken."""
        text = what if isinstance(what, str) else what.decode("utf-8", "backslashreplace")
        self.skipped.append(
            {"what": text[:200], "why": (f"it has no {why}" if isinstance(why, KeyError) else str(why))[:300]}
        )

    def skip_row(self, what: str | bytes, why: str | Exception) -> None:
        """Note a row that is not taken.

        Beyond `MOVE_IN_SKIPPED`, rows are only counted, since there may be millions.
        """
        if len(self.skipped) < MOVE_IN_SKIPPED:
            self.skip(what, why)
        else:
            self.unnamed += 1

    def setting(self, name: str) -> Value:
        """Return the value that a setting had in the previous greylister."""
        return self.settings.get(name, self.defaults[name])


def to_time(text: str) -> float:
    """Return the Unix time that a text stands for. Raises `ValueError` if it is no time.

    The text may have seconds or milliseconds since the epoch, a spreadsheet's days, or ISO 8601. The last two are local
    time, unless the text has an offset.
    """
    number = float(text.replace(",", ".")) if re.fullmatch(r"\d{1,14}([.,]\d*)?", text) else 0
    if number >= _EARLIEST:
        return number / (1000 if number > 1e11 else 1)
    if int(number) in _SPREADSHEET_DAYS:
        return (datetime.fromisoformat(_SPREADSHEET_EPOCH) + timedelta(days=number)).timestamp()
    with suppress(ValueError):
        if (seconds := datetime.fromisoformat(text).timestamp()) >= _EARLIEST:
            return seconds
    raise ValueError(f"{text!r:.40} is no time like 2026-11-24 18:30 or 1795545000")


def to_client(text: str) -> str:
    """Complete three parts of an IPv4 address, or four of an IPv6 address, to a network. Other text is unchanged."""
    if text.count(".") == 2 and "/" not in text:
        return f"{text}.0/24"
    return f"{text}::/64" if text.count(":") == 3 and "::" not in text else text
