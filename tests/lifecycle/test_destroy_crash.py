"""A node that is killed at any step of its cluster's destruction finishes it when it is started again.

No step may be done out of order.
"""

import signal
from contextlib import suppress
from pathlib import Path

import pytest

import raftcluster
from raftcluster.assembly.client import Client
from raftcluster.errors import OutcomeUnknown, RaftclusterError
from raftcluster.internal import failpoints
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.served import program, started

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

STEPS = [
    "destroy.record.before",
    "destroy.record.after",
    "destroy.mark.before",
    "destroy.mark.after",
    "destroy.wipe:1",
    "destroy.wipe:2",
    "destroy.wipe:6",
    "destroy.wipe:9",
    "destroy.wipe.marker",
    "destroy.wipe.directory",
    "destroy.wipe.after",
]


def serve(path: Path, failpoint: str | None = None) -> Child:
    settings = {failpoints.VARIABLE: failpoint} if failpoint else {}
    command = [*program(), "-C", str(path), "serve", "--policy", "none"]
    return started("mx0", command, path.parent / "log", **settings)


def is_leader(path: Path) -> bool:
    try:
        status = Client(path / "control.sock").status()
        return bool(status["leader"] == status["id"] and status["members"])
    except RaftclusterError:
        return False


def event_names(path: Path) -> list[str]:
    return [each["event"] for each in raftcluster.read_events(path)]


@pytest.mark.parametrize("step", STEPS)
def test_destroy_resumes_after_a_kill_at_any_step(tmp_path: Path, step: str) -> None:
    path, where = tmp_path / "mx0", ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(path, cluster="one", node="mx0", listen=where)
    node = serve(path, step)
    try:
        eventually(lambda: node.alive() and is_leader(path))
        with suppress(OutcomeUnknown):  # It may reach the step before it has answered.
            Client(path / "control.sock").destroy("one")
        eventually(lambda: node.process.poll() is not None, 60, "it reaches the step")
        assert node.process.returncode == -signal.SIGKILL, node.tail()
        if (path / "certificates").exists() is False:
            assert "cluster-destroyed" in event_names(path), "recorded before anything was removed"
    finally:
        node.kill()
    again = serve(path)
    try:
        eventually(lambda: again.process.poll() is not None, 60, "what is left is finished")
    finally:
        again.kill()
    assert not path.exists() or not list(path.iterdir())
    events = event_names(path)
    assert events.count("cluster-destroyed") in (1, 2), "once, or again when the kill came before it was kept"
    assert events.index("cluster-destroyed") < events.index("teardown-step")
    assert "teardown-finished" in events
    raftcluster.init(path, cluster="two", node="mx0", listen=where)
