"""A real node that was away catches up from the log, or else gets the tables over a connection of its own."""

import logging
import re
import threading
from pathlib import Path

import pytest

from raftcluster.cli.status import _show_status
from raftcluster.consensus import snapshots
from raftcluster.consensus.ports import Bounds
from raftcluster.consensus.replica import Replica
from raftcluster.mail.greylist.stages.overdue import LEAST_SECONDS
from tests.support.clusters import Cluster
from tests.support.digests import digest
from tests.support.helpers import eventually
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

ENTRIES = 600  # more than twice `LOG_KEEP_ENTRIES`


@pytest.mark.nightly
def test_lagging_node_catches_up_from_a_snapshot(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with Cluster(tmp_path, 3, bounds=Bounds(checkpoint_keys=100, absent_seconds=0)) as cluster:
        # Stop a follower, and write until the others have compacted the entries that it needs.
        sleeper = next(number for number in cluster.nodes if number != cluster.leader())
        last = cluster.nodes[sleeper].status()["last_index"]
        cluster.stop(sleeper)
        writer = cluster.nodes[cluster.leader()]
        for number in range(ENTRIES):
            writer.config.set(f"away/{number % 50}", number)
        eventually(
            lambda: all(
                s["last_index"] - s["log_entries"] > last for s in (n.status() for n in cluster.nodes.values())
            ),
            what="the log is cut beyond what the sleeper has",
        )

        # It returns and gets a snapshot.
        with caplog.at_level(logging.INFO, "raftcluster.node"):
            cluster.start(sleeper)
            eventually(cluster.settled, what="all have the same")
            eventually(lambda: "rows as of entry" in caplog.text, what="a snapshot was sent")
        eventually(lambda: not (cluster.path(sleeper) / "snapshot.part").exists())
        assert cluster.nodes[sleeper].config.get("away/49") == ENTRIES - 1

        def same() -> bool:
            """Return whether all disks have the same tables at the same index."""
            found = []
            for node in cluster.nodes.values():
                node._runtime.call(Replica.checkpoint_now)
                snapshot = node._storage.tables.snapshot()
                assert snapshot is not None
                found.append((snapshot.index, digest(snapshot)))
            return all(each == found[0] for each in found)

        eventually(same, what="equal hashes of all tables at one index")


def write(cluster: Cluster, count: int, value: str = "") -> None:
    """Make `count` entries, and wait until the leader has cut its log behind them as far as it may."""
    leader = cluster.nodes[cluster.leader()]
    for number in range(count):
        leader.config.set("filler", f"{number}{value}")
    written = leader.status()["applied_index"]

    def has_checkpoint() -> bool:
        leader._runtime.call(Replica.checkpoint_now)
        return leader.status()["checkpoint_index"] >= written

    eventually(has_checkpoint)


def test_restarted_leader_catches_up_without_a_snapshot(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "raftcluster.node")
    with Cluster(tmp_path, 3, bounds=Bounds(checkpoint_keys=10, keep_entries=2)) as cluster:
        write(cluster, 1)

        # The leader misses 40 entries, and returns.
        absent = cluster.leader()
        cluster.stop(absent)
        write(cluster, 40)
        caplog.clear()
        cluster.start(absent)
        eventually(cluster.settled)

        def are_logs_short() -> bool:
            write(cluster, 3)
            return all(node.status()["log_entries"] < 40 for node in cluster.nodes.values())

        # The retained entries are then compacted, and no snapshot was sent.
        eventually(are_logs_short)
    assert "rows as of entry" not in caplog.text


def test_alarm_is_raised_when_a_snapshot_transfer_cannot_keep_up_with_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    line_is_free = threading.Event()
    with Cluster(
        tmp_path, 3, bounds=Bounds(checkpoint_keys=10, keep_entries=2, absent_seconds=0, hold_bytes=200_000)
    ) as cluster:
        # Stop a follower until it needs a snapshot.
        absent = next(number for number in cluster.nodes if number != cluster.leader())
        cluster.stop(absent)
        last = cluster.nodes[cluster.leader()].status()["last_index"]

        def are_logs_cut() -> bool:
            write(cluster, 5)
            return all(node._replication._first_index > last for node in cluster.nodes.values())

        eventually(are_logs_cut)

        # It returns, and the transfer stalls.
        monkeypatch.setattr(snapshots.failpoints, "reach", lambda at: at == "snapshot.send" and line_is_free.wait(60))
        cluster.start(absent, ready_seconds=0)
        receiver = cluster.nodes[absent]

        # Both ends show the progress.
        (copy,) = eventually(lambda: [each for each in receiver.status()["copies"] if each["bytes"]])
        (sender,) = (node for node in cluster.nodes.values() if node.name == copy["member"])
        eventually(lambda: sender.status()["copies"][0]["bytes"])
        for node, line in [(receiver, f"receiving the tables from {sender.name}"), (sender, "sending the tables to")]:
            _show_status(node.status())
            assert re.search(f"{line}.* MB, .* left", capsys.readouterr().out)

        # Greylist checks at the receiver do not wait for the transfer.
        greylist = receiver.greylist
        eventually(
            lambda: (
                backend_of(greylist).decider.seconds_to_wait(backend_of(greylist).settings.refresh(), 2.0)
                == LEAST_SECONDS
            )
        )

        # The log outgrows what the sender may retain, which raises an alarm.
        write(cluster, 30, "x" * 10_000)
        assert receiver.name in eventually(lambda: sender.status()["alarms"].get("copy-outrun"))

        # The transfer resumes, the node catches up, and the alarm ends.
        line_is_free.set()
        eventually(cluster.settled)
        eventually(lambda: "copy-outrun" not in sender.status()["alarms"])
        eventually(lambda: receiver._runtime.outage() is None)
        eventually(lambda: sender.status()["copies"] == receiver.status()["copies"] == [])
