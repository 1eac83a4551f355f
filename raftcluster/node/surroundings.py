"""The parts of a node's surroundings that `raftcluster.testing` replaces. The defaults are those of a real host."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from raftcluster.transport.mint import Signer


@dataclass(frozen=True, slots=True)
class Surroundings:
    """The functions are called from any thread, and must not block."""

    advanced_ms: Callable[[], int] = lambda: 0
    """See `Ports.advanced_ms`."""
    can_reach: Callable[[str], bool] = lambda peer: True
    """False for the id of a member from which this node is cut off. `Mesh.recheck` must follow a change."""
    sign: Signer | None = None
    """Signs certificates in place of the minting child."""
