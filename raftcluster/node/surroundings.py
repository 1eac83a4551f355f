"""The parts of a node's environment that `raftcluster.testing` replaces."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from raftcluster.extension import Extension
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.machine import StateMachine
from raftcluster.migration import Migration
from raftcluster.transport.mint import Signer


@dataclass(frozen=True, slots=True)
class Surroundings:
    """A node's replaceable dependencies.

    The functions may be called from any thread, and must not block.
    """

    advanced_ms: Callable[[], int]
    """Returns the milliseconds by which a test has advanced cluster time. See `Ports.advanced_ms`."""
    can_reach: Callable[[str], bool]
    """Returns False for the id of a member from which this node is cut off. Call `Mesh.recheck` after a change."""
    sign: Signer | None
    """If set, signs certificates instead of the usual child process."""
    machine_set: Callable[[Sequence[StateMachine | Migration], Sequence[Extension]], MachineSet]
    """Collects the state machines of the application and the extensions."""
    on_entry: Callable[[int], None]
    """Called with the index of each log entry that the node has applied."""


REAL_HOST: Final = Surroundings(
    advanced_ms=lambda: 0, can_reach=lambda peer: True, sign=None, machine_set=MachineSet, on_entry=lambda index: None
)
"""The surroundings of every node outside a test cluster."""
