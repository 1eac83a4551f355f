"""Two hosts join one after the other, and a copy of the tables takes longer than a generation of certificates."""

import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

import raftcluster
from raftcluster.consensus.ports import Bounds
from raftcluster.membership.joining import absent_members
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust import generations
from raftcluster.node.replication import Replication
from raftcluster.transport.stream import TlsStream
from tests.support.clusters import join_with_retries
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes", "short_recovery_delays"), pytest.mark.slow]


def test_returning_member_waits_until_a_joining_member_has_caught_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for module in (absent_members, decisions, generations):
        monkeypatch.setattr(module, "COLLECT_TIMEOUT_MS", 2_000)
    may_copy = threading.Event()
    serve = Replication.serve_snapshot

    def serve_late(replication: Replication, stream: TlsStream) -> None:
        may_copy.wait()
        serve(replication, stream)

    def generation() -> int:
        return first.query("cluster", ClusterView.read, consistency="local").active.number

    def has_cut_its_log() -> bool:
        first.config.set("test/key", str(first.config.revision()))
        first._runtime.call(lambda replica: replica.request_checkpoint(replica.engine.applied))
        return first._runtime.call(lambda replica: replica.journal.first_index) > 3

    monkeypatch.setattr(Replication, "serve_snapshot", serve_late)
    addresses = [("127.0.0.1", port) for port in free_ports(3)]
    raftcluster.init(tmp_path / "mx1", cluster="test", node="mx1", listen=addresses[0], mail=False)
    with ExitStack() as running:
        first = running.enter_context(
            raftcluster.Node.open(tmp_path / "mx1", bounds=Bounds(checkpoint_keys=1, keep_entries=0))
        )
        running.callback(may_copy.set)
        eventually(has_cut_its_log)
        for number in (2, 3):
            name = f"mx{number}"
            token = str(first.members.invite(name))
            join_with_retries(
                tmp_path / name, address=addresses[0], token=token, node=name, listen=addresses[number - 1]
            )
            eventually(lambda number=number: generation() >= number)
        third = running.enter_context(raftcluster.Node.open(tmp_path / "mx3", ready_seconds=0))
        eventually(lambda: third.status()["leader"])
        eventually(lambda: third.id in first._monitor.lately_linked())
        running.enter_context(raftcluster.Node.open(tmp_path / "mx2", ready_seconds=0))

        # The generation that has admitted mx3 has left mx2 out, and one that readmits mx2 would cut mx3 off.
        eventually(lambda: "until mx3 has caught up" in caplog.text or generation() > 3)
        assert generation() == 3
        may_copy.set()
        eventually(lambda: len(first.status()["voters"]) == 3)
        assert generation() == 4
