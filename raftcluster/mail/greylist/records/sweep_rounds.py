"""Decides how fast the caller of `forget` drives the sweep: at full speed while no mail comes, and gently otherwise."""

from __future__ import annotations

from typing import Final

from raftcluster.internal.duty_cycle import rest_after

SWEEPS_AT_ONCE: Final = 8
"""Up to this many sweeps form a round, and share the cost of a log entry."""
ROUND_SECONDS: Final = 0.025
"""While mail comes, a round that takes longer is made smaller, because checks wait for it."""
SWEEP_SHARE: Final = 1 / 3
"""While mail comes, the rounds take this share of the time."""


def plan_round(sweeps: int, seconds: float, *, has_mail: bool) -> tuple[float, int]:
    """Return the rest before the next round and its number of sweeps, after `sweeps` have taken `seconds`."""
    more = min(2 * sweeps, SWEEPS_AT_ONCE)
    if not has_mail:
        return 0.0, more
    rest = rest_after(seconds, SWEEP_SHARE)
    if seconds > ROUND_SECONDS:
        return rest, max(1, sweeps // 2)
    return rest, more
