"""A lease whose holder is interrupted by a signal's handler, or forks."""

import os
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from raftcluster import Node
from raftcluster.leases.holder import Lease
from raftcluster.leases.machine import LeaseLost
from raftcluster.testing import Cluster


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(1, mail=False) as cluster:
        yield cluster[0]


@pytest.mark.parametrize("interruption", [KeyboardInterrupt, TimeoutError])
@pytest.mark.parametrize("step", ["propose", "_start", "wait"])
def test_interrupted_acquire_does_not_leak_the_lease(
    node: Node, monkeypatch: pytest.MonkeyPatch, step: str, interruption: type[BaseException]
) -> None:
    name = f"{interruption.__name__}/{step}"
    lease = node.lease(name, seconds=600)
    owner = {"propose": lease._host, "_start": lease, "wait": lease._wait_queues}[step]
    original = getattr(owner, step)
    pending = [interruption]

    def interrupt_the_first_call(*arguments: Any, **options: Any) -> Any:
        result = original(*arguments, **options)
        if pending:
            raise pending.pop()
        return result

    monkeypatch.setattr(owner, step, interrupt_the_first_call)
    with pytest.raises(interruption):
        lease.acquire()
    assert not lease.held
    with node.lease(name) as successor:
        assert successor.held


def describe(lease: Lease) -> str:
    """Return what a process learns when it uses the lease."""
    with pytest.raises(LeaseLost, match="stays with its parent"):
        lease.check()
    return f"held={lease.held} lost={lease.wait_lost(0)} token={lease.token} released={lease.release()}"


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_does_not_inherit_the_lease(node: Node) -> None:
    reader, writer = os.pipe()
    with node.lease("forked", seconds=600) as lease:
        child = os.fork()
        if child == 0:
            try:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(30)  # This ends a child that hangs.
                os.write(writer, describe(lease).encode())
            finally:
                os._exit(0)
        os.close(writer)
        with open(reader) as pipe:
            seen = pipe.read()
        os.waitpid(child, 0)
        assert seen == f"held=False lost=True token={lease.token} released=False"
        assert not node.lease("forked").acquire()
