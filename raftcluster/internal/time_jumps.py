"""Large differences between a wall clock and cluster time, which one host's clock cannot settle.

Such a clock may be wrong, or the cluster may have been off for so long. Only a second host or the operator can tell.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.machine import StateMachine, Tables

DAY_MS: Final = 86_400_000
LARGE_JUMP_MS: Final = 3 * DAY_MS
"""One host's clock moves cluster time by at most this, which is enough for a host that was off over a weekend."""


def is_large(difference_ms: float) -> bool:
    """Return True if two times differ by more than one host's clock may decide."""
    return abs(difference_ms) > LARGE_JUMP_MS


def unconfirmed_ms(cluster_time: float, wall: float) -> int:
    """Return the large jump ahead that cluster time would make if the clock `wall` were confirmed, or else 0."""
    return int(wall - cluster_time) if wall - cluster_time > LARGE_JUMP_MS else 0


def check_today(today: str, wall: float) -> None:
    """Raise `Rejected` unless the clock `wall` shows the date `today` in some time zone."""
    try:
        noon = datetime.strptime(today, "%Y-%m-%d").replace(hour=12, tzinfo=UTC)
    except (TypeError, ValueError):
        raise Rejected(f"{today!a:.40} is no date", subject="today", remedy="give today's date as YYYY-MM-DD") from None
    if abs(1000 * noon.timestamp() - wall) > (12 + 14) * 3_600_000:  # Time zones are up to 14 hours from UTC.
        shown = datetime.fromtimestamp(wall / 1000, UTC).date()
        raise Rejected(f"the clock shows {shown}, not {today}", subject="today", remedy="set the clock right")


class Rewindable(ABC):
    """An extension whose rows would do harm if they were dated in the future."""

    @abstractmethod
    def rewind(self, tables_of: Callable[[StateMachine], Tables], time: int) -> None:
        """Adapt the rows to a restored cluster whose time is set back to `time`. The extension is not open."""
