"""The contents of a predecessor, in the terms of this greylist. Times are seconds since the epoch."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.greylist.key_schemes import KeyScheme

ROW_ERRORS: Final = (ValueError, LookupError, OverflowError, Rejected)
"""The errors for which a single row is skipped."""


class TripletHistory(NamedTuple):
    """The first and the last attempt, and the outcome."""

    first: float
    last: float
    passed: bool


@dataclass
class Inventory:
    """All that was read. A client is an address, or a network with its prefix length."""

    port: str = ""
    """The port or the name of the socket at which Postfix asks the predecessor."""
    sources: list[str] = field(default_factory=list)
    triplets: list[tuple[str, bytes, bytes, TripletHistory]] = field(default_factory=list)
    """Client, sender, recipient."""
    inherited: list[tuple[bytes, TripletHistory]] = field(default_factory=list)
    """Records that are no triplets, by their keys under `scheme`."""
    scheme: KeyScheme | None = None
    clients: list[tuple[str, int, bool, float]] = field(default_factory=list)
    """Client, its counted passes, True if it is exempt by them, the time of the last one."""
    settings: dict[str, Value] = field(default_factory=dict)
    """The settings that the operator has chosen."""
    defaults: dict[str, Value] = field(default_factory=dict)
    """The predecessor's own choice for the others."""
    lists: list[tuple[Path, str]] = field(default_factory=list)
    """Whitelists, each about `client` or `recipient`."""
    entries: list[dict[str, Value]] = field(default_factory=list)
    """List entries that are in no file."""
    skipped: list[dict[str, str]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    """Changes for the operator."""

    def skip(self, what: str | bytes, why: str | Exception) -> None:
        """Note something that is not taken."""
        text = what if isinstance(what, str) else what.decode("utf-8", "backslashreplace")
        self.skipped.append(
            {"what": text[:200], "why": (f"it has no {why}" if isinstance(why, KeyError) else str(why))[:300]}
        )

    def setting(self, name: str) -> Value:
        """The value that was in force."""
        return self.settings.get(name, self.defaults[name])


def to_time(text: str) -> float:
    """A time in seconds or milliseconds since the epoch, or in ISO 8601, local unless it has an offset. Raises `ValueError`."""
    try:
        if text.replace(".", "", 1).isdigit() and float(text) < 1e14:
            return float(text) / (1000 if float(text) > 1e11 else 1)
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        raise ValueError(f"{text!r:.40} is no time like 2026-11-24 18:30 or 1795545000") from None


def to_client(text: str) -> str:
    """A client; the first three parts of an IPv4 address, or four of an IPv6 address, are a network."""
    if text.count(".") == 2 and "/" not in text:
        return f"{text}.0/24"
    return f"{text}::/64" if text.count(":") == 3 and "::" not in text else text
