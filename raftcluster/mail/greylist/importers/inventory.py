"""The data read from a previous greylister, converted to this greylist's concepts.

Times are in seconds since the epoch.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.arguments import with_iso_date
from raftcluster.mail.greylist.importers.spool import Spool
from raftcluster.mail.greylist.inherited.key_schemes import KeyScheme

MOVE_IN_SKIPPED: Final = 10_000
"""Maximum number of invalid rows that are reported individually. Further ones are only counted."""


ROW_ERRORS: Final = (ValueError, LookupError, OverflowError, Rejected)
"""Errors that cause a single row to be skipped."""
_SPREADSHEET_DAYS: Final = range(30_000, 80_000)
"""Numbers that are interpreted as spreadsheet dates. The range covers the years 1982 to 2119."""
_SPREADSHEET_EPOCH: Final = "1899-12-30"
_EARLIEST: Final = 10**8
"""Smallest number that is interpreted as a Unix time (March 1973)."""

TripletHistory = tuple[float, float, bool]
"""A triplet's first attempt, its last attempt, and whether it has passed."""


@dataclass
class Inventory:
    """Everything that was read from the previous greylister. A client is an address or a network in CIDR notation."""

    port: str = ""
    """The port or socket name at which Postfix queries the previous greylister."""
    sources: list[str] = field(default_factory=list)
    triplets: Spool[tuple[str, bytes, bytes, TripletHistory]] = field(default_factory=Spool)
    """(client, sender, recipient, history) for each triplet."""
    inherited: Spool[tuple[bytes, TripletHistory]] = field(default_factory=Spool)
    """(key, history) for each record that cannot be converted to a triplet. The keys follow `scheme`."""
    scheme: KeyScheme | None = None
    clients: Spool[tuple[str, int, bool, float]] = field(default_factory=Spool)
    """(client, number of passes, whether it is exempt, time of the last pass) for each client."""
    settings: dict[str, Value] = field(default_factory=dict)
    """The settings that the operator chose explicitly in the previous greylister."""
    defaults: dict[str, Value] = field(default_factory=dict)
    """The previous greylister's default values, which apply to the settings that are not in `settings`."""
    lists: list[tuple[Path, str]] = field(default_factory=list)
    """(path, subject) for each whitelist file. The subject is what its patterns match: `client` or `recipient`."""
    entries: list[dict[str, Value]] = field(default_factory=list)
    """List entries that do not come from a file."""
    skipped: list[dict[str, str]] = field(default_factory=list)
    unnamed: int = 0
    """The number of invalid rows that did not fit in `skipped`."""
    notes: list[str] = field(default_factory=list)
    """Remarks for the operator, mostly about what works differently after the move."""

    def skip(self, what: str | bytes, why: str | Exception) -> None:
        """Record that something was not imported, and why."""
        text = what if isinstance(what, str) else what.decode("utf-8", "backslashreplace")
        self.skipped.append(
            {"what": text[:200], "why": (f"it has no {why}" if isinstance(why, KeyError) else str(why))[:300]}
        )

    def skip_row(self, what: str | bytes, why: str | Exception) -> None:
        """Record that a row was not imported, and why.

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
    """Parse a timestamp, and return it as Unix time. Raises `ValueError` if it is not recognized.

    Accepted formats are seconds or milliseconds since the epoch, a spreadsheet's day number, and a date that
    `with_iso_date` accepts. The last two are in local time, unless the string has an offset.
    """
    number = float(text.replace(",", ".")) if re.fullmatch(r"\d{1,14}([.,]\d*)?", text) else 0
    if number >= _EARLIEST:
        return number / (1000 if number > 1e11 else 1)
    if int(number) in _SPREADSHEET_DAYS:
        return (datetime.fromisoformat(_SPREADSHEET_EPOCH) + timedelta(days=number)).timestamp()
    iso_text = with_iso_date(text)
    with suppress(ValueError):
        if (seconds := datetime.fromisoformat(iso_text).timestamp()) >= _EARLIEST:
            return seconds
    raise ValueError(f"{text!r:.40} is not a time like 2026-11-24 18:30 or 1795545000")


def to_client(text: str) -> str:
    """Expand a partial address to a network in CIDR notation. Any other string is returned unchanged.

    A partial address has three IPv4 octets or four IPv6 groups.
    """
    if text.count(".") == 2 and "/" not in text:
        return f"{text}.0/24"
    return f"{text}::/64" if text.count(":") == 3 and "::" not in text else text
