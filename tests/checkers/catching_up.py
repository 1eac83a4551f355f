"""After a fault, every member catches up while the load goes on. This holds in chaos and in the simulation."""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

TRAILING_SECONDS: Final = 3.0
"""A member has caught up when it has applied all that any member had applied this long ago."""


class Positions(NamedTuple):
    """The index of the last entry that each member has applied, at one time."""

    at: float
    applied: Mapping[str, int]


def violations(samples: Iterable[Positions], seconds: float) -> list[str]:
    """Consume samples until all members have caught up. Describe each member that has not within `seconds`."""
    taken: list[Positions] = []
    for sample in samples:
        taken.append(sample)
        earlier = next((each for each in reversed(taken) if sample.at - each.at >= TRAILING_SECONDS), taken[0])
        expected = max(earlier.applied.values(), default=0)
        behind = {member: index for member, index in sample.applied.items() if index < expected}
        if not behind or sample.at - taken[0].at >= seconds:
            return [
                f"{member} has applied {index} of {expected} entries after {seconds:.0f} s of steady load"
                for member, index in sorted(behind.items())
            ]
    return []
