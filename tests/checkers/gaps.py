"""Write outages after the loss of a leader."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple


class Loss(NamedTuple):
    """A leader that was taken away. `what` says how."""

    at: float
    what: str


class Gap(NamedTuple):
    """The time until a write that was called after the loss was acknowledged."""

    seconds: float
    loss: Loss


def worst(losses: Iterable[Loss], writes: Sequence[tuple[float, float]]) -> Gap | None:
    """Return the longest outage, or None if no leader was lost.

    `writes` has the (call, answer) times of acknowledged writes. A loss with no later write is an infinite outage.
    """
    gaps = [
        Gap(min((ret for call, ret in writes if call > loss.at), default=float("inf")) - loss.at, loss)
        for loss in losses
    ]
    return max(gaps, default=None)
