"""Handling of large differences between a host's wall clock and cluster time.

The clock may be wrong, or the cluster may really have been switched off for that long. Only a second host or the
operator can tell. A single clock is therefore trusted only up to a limit, unless the cluster has a single member and no
irreplaceable data to lose.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.machine import ReadTables, StateMachine, Tables

DAY_MS: Final = 86_400_000
LARGE_JUMP_MS: Final = DAY_MS // 2
"""Largest difference between a wall clock and cluster time that is always accepted.

A larger one raises an alarm for as long as it lasts.
"""
BELIEVED_MS: Final = 3 * DAY_MS
"""Maximum amount by which a single, unconfirmed clock may advance cluster time. It is long enough for a weekend."""


def is_large(difference_ms: float) -> bool:
    """Return True if two times differ by so much that one of them may have the wrong date."""
    return abs(difference_ms) > LARGE_JUMP_MS


def unconfirmed_ms(cluster_time: float, wall: float) -> int:
    """Return how far cluster time would jump ahead if the clock `wall` were confirmed.

    Return 0 unless the jump exceeds `LARGE_JUMP_MS`.
    """
    return int(wall - cluster_time) if wall - cluster_time > LARGE_JUMP_MS else 0


def describe_days(difference_ms: float) -> str:
    """Format a large difference as days or hours."""
    days = abs(difference_ms) / DAY_MS
    return f"{days:.0f} days" if days >= 1.5 else f"{24 * days:.0f} hours"


def check_today(today: str, wall: float) -> None:
    """Raise `Rejected` unless the clock `wall` shows the date `today` in some time zone."""
    try:
        noon = datetime.strptime(today, "%Y-%m-%d").replace(hour=12, tzinfo=UTC)
    except TypeError, ValueError:
        remedy = "give today's date as YYYY-MM-DD"
        raise Rejected(f"{today!a:.40} is not a valid date", subject="today", remedy=remedy) from None
    if abs(1000 * noon.timestamp() - wall) > (12 + 14) * 3_600_000:  # Time zones are up to 14 hours from UTC.
        shown = datetime.fromtimestamp(wall / 1000, UTC).date()
        raise Rejected(f"the clock shows {shown}, not {today}", subject="today", remedy="correct the clock")


class Perishable(ABC):
    """An extension whose data expires and is irreplaceable, so one host's wrong clock must not cause its deletion."""

    @abstractmethod
    def lifetime_ms(self, tables_of: Callable[[str], ReadTables]) -> int | None:
        """Return the total lifetime of the next item to expire, or None if nothing expires.

        This may be called while the extension is not open.
        """


def believed_ms(members: int, perishables: Iterable[Perishable], tables_of: Callable[[str], ReadTables]) -> float:
    """Return how far one host's clock may move cluster time ahead, or infinity if the clock is fully trusted."""
    limit = math.inf if members == 1 else BELIEVED_MS
    for perishable in perishables:
        lifetime = perishable.lifetime_ms(tables_of)
        if lifetime is not None:
            limit = min(limit, BELIEVED_MS, lifetime / 2)
    return max(limit, LARGE_JUMP_MS)


class Rewindable(ABC):
    """An extension whose rows must be adjusted when cluster time is set back, because future dates would do harm."""

    @abstractmethod
    def rewind(self, tables_of: Callable[[StateMachine], Tables], time: int) -> None:
        """Adapt the rows to a restored cluster whose time is set back to `time`. The extension is not open."""
