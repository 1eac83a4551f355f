"""Throttling for the sweep of `forget`: full speed while no mail arrives, and slower otherwise."""

from __future__ import annotations

from typing import Final

from raftcluster.internal.throttling.duty_cycle import rest_after

SWEEPS_AT_ONCE: Final = 8
"""Maximum number of `sweep` commands that are submitted together, as one round. They share the cost of a log entry."""
ROUND_SECONDS: Final = 0.025
"""Target duration of a round while mail is arriving. Longer rounds are shrunk, because checks wait for them."""
SWEEP_SHARE: Final = 1 / 3
"""Fraction of the time spent on sweeping while mail is arriving."""


def plan_round(sweeps: int, seconds: float, *, has_mail: bool) -> tuple[float, int]:
    """Return the pause before the next round, and the number of `sweep` commands in it.

    The previous round had `sweeps` commands, and took `seconds`.
    """
    more = min(2 * sweeps, SWEEPS_AT_ONCE)
    if not has_mail:
        return 0.0, more
    rest = rest_after(seconds, SWEEP_SHARE)
    if seconds > ROUND_SECONDS:
        return rest, max(1, sweeps // 2)
    return rest, more
