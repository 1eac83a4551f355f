"""A variant of `raftcluster.testing.Cluster` for tests that damage nodes and inspect intermediate states."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Migration, Node, testing
from raftcluster.consensus.ports import Timing
from raftcluster.errors import Incomplete, OutcomeUnknown, RaftclusterError, TryAgain, Unavailable
from raftcluster.machine import StateMachine
from raftcluster.node.surroundings import Surroundings
from tests.support.helpers import eventually, free_ports
from tests.support.leaders import agreed_leader

SECONDS = 60.0
NO_TABLE_COMPARISON = Timing(compare=float("inf"))
"""For tests in which a node with damaged tables must keep running."""


def join_with_retries(path: Path, **how: Any) -> None:
    """Join a node to a cluster. After a timeout, retry with the same token and directory."""

    def attempt() -> bool:
        try:
            raftcluster.join(path, **how)
        except TryAgain:  # The member has answered, so this is no timeout.
            raise
        except Unavailable, OutcomeUnknown:
            return False
        return True

    eventually(attempt, SECONDS, f"{path.name} is let in")


def destroy_without(node: Node, absent: str, *, keep_data: bool = False) -> str:
    """Destroy the cluster while the member `absent` is down, and return the event's id.

    The call must report that member, unless the hosts keep their data and so can tell it later.
    """
    if keep_data:
        return node.destroy("test", every_node=True, keep_data=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftcluster.lifecycle.destruction.REACH_SECONDS", 0.2)
        with pytest.raises(Incomplete, match=f"data and keys: .*{absent}") as caught:
            node.destroy("test", every_node=True)
    return caught.value.subject


class Cluster(testing.Cluster):
    """A cluster that leaves waiting and checking to the test.

    Unlike in the base class, the table comparer runs, `start` only calls `Node.open`, `stop` does not wait for a
    leader, and closing does not compare the nodes.
    """

    def __init__(
        self,
        directory: Path,
        size: int,
        machines: Callable[[], Sequence[StateMachine | Migration]] = list,
        **settings: Any,
    ) -> None:
        """`settings` are passed to every `Node.open`."""
        self._make_machines = machines
        settings = {"timing": None, "nameservers": None, "outlet": None, **settings}
        super().__init__(size, directory=directory, replay=False, **settings)
        self.nodes, self.ports = self._nodes, self._ports
        eventually(self.settled, SECONDS, "one generation everywhere")

    def _reserve_ports(self, count: int) -> list[int]:
        return free_ports(count)  # They stay claimed for nodes that a test opens after the cluster's end.

    def _program(self, number: int) -> Sequence[StateMachine | Migration]:
        return self._make_machines()

    def _surroundings(self, number: int) -> Surroundings:
        return replace(super()._surroundings(number), sign=None)  # The fixtures of `real_nodes` choose the signer.

    def settled(self) -> bool:
        """Return whether the cluster is at rest.

        It is when the open nodes are linked, know their leader, have stored and applied everything, and have no
        membership work left.
        """
        try:
            return self._is_settled()
        except RaftclusterError:
            return False

    def leader(self) -> int:
        """Wait until all open nodes agree on a leader, even without a quorum, and return its number."""
        return agreed_leader(lambda: {number: node.status() for number, node in self.nodes.items()}, SECONDS)

    def start(self, number: int, **settings: Any) -> Node:  # type: ignore[override]
        return self._open(number, ready_seconds=settings.pop("ready_seconds", SECONDS), **settings)

    def stop(self, number: int) -> None:
        self.nodes.pop(number).close()

    def check(self) -> None:
        pass


def wait_until_all_vote(cluster: Cluster) -> None:
    ids = {node.id for node in cluster.nodes.values()}
    eventually(lambda: cluster.nodes[1].position().voters == ids and cluster.settled(), SECONDS, "all vote")
