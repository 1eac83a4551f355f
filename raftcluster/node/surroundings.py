"""The parts of a node's environment that `raftcluster.testing` replaces."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from raftcluster.machine import StateMachine
from raftcluster.transport.mint import Signer


@dataclass(frozen=True, slots=True)
class Surroundings:
    """A node's replaceable dependencies, with defaults for a real host.

    The functions may be called from any thread, and must not block.
    """

    advanced_ms: Callable[[], int] = lambda: 0
    """Returns the milliseconds by which a test has advanced cluster time. See `Ports.advanced_ms`."""
    can_reach: Callable[[str], bool] = lambda peer: True
    """Returns False for the id of a member from which this node is cut off. Call `Mesh.recheck` after a change."""
    sign: Signer | None = None
    """If set, signs certificates instead of the usual child process."""
    wrap_machine: Callable[[StateMachine], StateMachine] = lambda machine: machine
    """Called with each of the application's state machines. The node runs the returned machine instead."""
    on_entry: Callable[[int], None] = lambda index: None
    """Called with the index of each log entry that the node has applied."""
