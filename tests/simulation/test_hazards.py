"""Scripted schedules for the known faults of pysyncobj. Each fault must occur on the stock engine, and not on ours.

The run on the stock engine proves that our guard is still needed: it fails as soon as the engine is fixed, or the
schedule no longer triggers the fault. Docstrings describe what goes wrong on the stock engine.
"""

import gc
import struct
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftcluster.consensus.operations import Operation
from raftcluster.errors import Rejected
from raftcluster.storage.log import LogStore
from tests.simulation.scripted_cluster import GuardedCluster, Message, StockCluster, StockPeer
from tests.support.memory_storage import MemoryDisk, MemoryLog

pytestmark = pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")  # the stock class leaves dumps open

AnyCluster = StockCluster | GuardedCluster
THREE = ["n1", "n2", "n3"]


@pytest.fixture(params=["stock", "ours"])
def engine(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def make_cluster(engine: str, tmp_path: Path) -> Iterator[Callable[..., AnyCluster]]:
    """Yield a factory for clusters of the engine under test."""
    stock: list[StockCluster] = []

    def make(
        ids: list[str] = THREE, *, snapshot_bytes: int = 2**16, compact_entries: int = 10**6, **options: Any
    ) -> AnyCluster:
        if engine == "stock":
            options.pop("keep_entries", None)
            stock.append(
                StockCluster(
                    ids, str(tmp_path), snapshot_bytes=snapshot_bytes, compact_entries=compact_entries, **options
                )
            )
            return stock[-1]
        options.pop("membership", None)
        return GuardedCluster(ids, **options)

    yield make
    for each in stock:
        each.close()
    if stock:
        stock.clear()
        gc.collect()


def assert_only_on_stock(engine: str, occurred: bool) -> None:
    assert occurred == (engine == "stock"), (
        "the hazard did not show on the stock class" if engine == "stock" else "it shows on ours"
    )


def lost_commands(cluster: AnyCluster, node: str, commands: list[int]) -> list[int]:
    """Return the commands that were reported as successful, but that `node` has not applied."""
    history = cluster.history(node)
    return [c for c in commands if cluster.acknowledged.get(c) and c not in history]


def deliver_snapshot(cluster: AnyCluster, leader: str, node: str) -> None:
    """Deliver messages up to the snapshot's last chunk (stock), or up to the offer and then the snapshot (ours)."""
    queue = cluster.queues[leader, node]
    while queue and not ((part := queue[0].get("serialized")) and part[2]) and "offer" not in queue[0]:
        cluster.deliver_queued(leader, node, 1)
    cluster.deliver_queued(leader, node, 1)
    if isinstance(cluster, GuardedCluster):
        cluster.complete_snapshot_fetches()


@pytest.mark.slow
def test_snapshot_offer_does_not_commit_divergent_entries(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    """A deposed leader takes the commit index from a snapshot's first message, and reports a lost command as done."""
    cluster = make_cluster(snapshot_bytes=60, compact_entries=8, keep_entries=0)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # Partition n1, which appends a command that can never commit.
    cluster.disconnect("n1", "n2")
    cluster.disconnect("n1", "n3")
    uncommitted = cluster.propose("n1")
    cluster.tick("n1")

    # The majority elects n2, commits other entries at that index, and compacts its log.
    cluster.elect("n2", ["n3"])
    for _ in range(30):
        cluster.propose("n2")
        cluster.run_rounds(["n2", "n3"], rounds=1)
    cluster.compact("n2")
    cluster.heartbeat("n2")

    # Reconnect n1, and deliver messages only up to the start of the snapshot, which carries n2's commit index.
    cluster.connect("n1", "n2")
    for _ in range(12):
        cluster.heartbeat("n2")
        queue = cluster.queues["n2", "n1"]
        offered = bool(queue) and bool(queue[0].get("serialized") or queue[0].get("offer"))
        cluster.deliver_queued("n2", "n1", 1)
        if offered:
            break
        cluster.deliver_queued("n2", "n1")
        cluster.deliver_queued("n1", "n2")

    # n1 must not take that commit index to cover its own divergent entry.
    cluster.tick("n1")
    assert_only_on_stock(engine, cluster.acknowledged.get(uncommitted) is True)


def test_delayed_ack_does_not_truncate_acknowledged_entries(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    """A resent batch truncates entries on a follower, although the leader counts them toward a commit."""
    cluster = make_cluster(batch_bytes=120)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # Queue several batches of entries for n2. n3 gets none of them.
    for _ in range(2):
        cluster.propose("n1", "x" * 20)
    cluster.tick("n1")
    cluster.heartbeat("n1")
    cluster.drop_queued("n1", "n3")
    commands = []
    for _ in range(8):
        commands.append(cluster.propose("n1", "x" * 20))
        cluster.tick("n1")
    cluster.heartbeat("n1")
    cluster.drop_queued("n1", "n3")

    # n2 stores all batches, but only its first ack reaches n1.
    cluster.deliver_queued("n1", "n2")
    cluster.deliver_queued("n2", "n1", 1)

    # That ack moves the stock leader's nextIndex back. It resends a batch, and n2 truncates the entries after it.
    cluster.heartbeat("n1")
    cluster.drop_queued("n1", "n3")
    cluster.deliver_queued("n1", "n2", 1)

    # The remaining acks arrive, so n1 commits the commands and reports success.
    cluster.deliver_queued("n2", "n1")
    cluster.tick("n1")
    cluster.tick("n1")

    # n1 crashes. Its successor must have every acknowledged command.
    cluster.drop_queued("n1", "n2")
    cluster.crash("n1")
    cluster.elect("n2", ["n3"])
    cluster.run_rounds(["n2", "n3"])
    lost = lost_commands(cluster, "n2", commands)
    acknowledged = [command for command in commands if cluster.acknowledged.get(command)]
    guards = "without" if engine == "stock" else "with"
    print(
        f"\n{guards} guards: {len(acknowledged)} writes acknowledged, {len(lost)} of them lost"
    )  # The README quotes it.
    assert_only_on_stock(engine, bool(lost))


def test_ack_from_an_old_term_does_not_count_toward_commit(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    """n2's acks of term 1 arrive when n1 leads again in term 3, with other entries at those indexes."""
    five = ["n1", "n2", "n3", "n4", "n5"]
    cluster = make_cluster(five)
    cluster.elect("n1", ["n2", "n3"])
    cluster.run_rounds(five)

    # In term 1, n1 replicates six commands to n2 alone. Hold back n2's acks.
    for _ in range(6):
        cluster.propose("n1")
        cluster.tick("n1")
    cluster.heartbeat("n1")
    cluster.deliver_queued("n1", "n2")
    stale = cluster.take_queued("n2", "n1")
    for node in ("n3", "n4", "n5"):
        cluster.drop_queued("n1", node)

    # n4 becomes leader and overwrites those entries on n1. n2 hears nothing of it.
    cluster.elect("n4", ["n3", "n5"])
    cluster.drop_queued("n4", "n2")
    for node in ("n1", "n3", "n5"):
        for _ in range(4):
            cluster.heartbeat("n4")
            cluster.deliver_queued("n4", node)
            cluster.deliver_queued(node, "n4")
            cluster.drop_queued("n4", "n2")

    # n1 is elected again, and from now on reaches only n3.
    for pair in list(cluster.queues):
        cluster.queues[pair].clear()
    cluster.elect("n1", ["n3", "n5"])
    for node in ("n2", "n4", "n5"):
        cluster.drop_queued("n1", node)
        cluster.drop_queued(node, "n1")

    # The acks of term 1 arrive.
    cluster.queues["n2", "n1"].extend(stale)
    cluster.deliver_queued("n2", "n1")

    # A new command at an index that those acks cover reaches n3. It must not commit.
    command = cluster.propose("n1")
    cluster.tick("n1")
    cluster.heartbeat("n1")
    cluster.deliver_queued("n1", "n3")
    cluster.deliver_queued("n3", "n1")
    cluster.tick("n1")
    cluster.tick("n1")
    assert_only_on_stock(engine, cluster.acknowledged.get(command) is True)  # n1 and n3 hold it: two of five


def test_incomplete_snapshot_is_not_acknowledged(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    """One chunk of a snapshot is lost, yet the leader takes the follower's divergent log to match its own."""
    cluster = make_cluster(snapshot_bytes=60, compact_entries=8, keep_entries=0)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # Partition n1, which appends a long tail of entries that can never commit.
    cluster.disconnect("n1", "n2")
    cluster.disconnect("n1", "n3")
    for _ in range(60):
        cluster.propose("n1")
        cluster.tick("n1")

    # The majority elects n2, commits other entries, and compacts its log.
    cluster.elect("n2", ["n3"])
    for _ in range(30):
        cluster.propose("n2")
        cluster.run_rounds(["n2", "n3"], rounds=1)
    leader_log = dict(cluster.log("n2"))
    cluster.compact("n2")
    cluster.run_rounds(["n2", "n3"], rounds=3)

    # Reconnect n1, but break the snapshot transfer: lose one chunk (stock) or the whole fetch (ours).
    cluster.connect("n1", "n2")
    removed = False
    for _ in range(80):
        cluster.heartbeat("n2")
        if isinstance(cluster, StockCluster):
            middle = [m for m in cluster.queues["n2", "n1"] if (s := m.get("serialized")) and not s[1] and not s[2]]
            if middle and not removed:
                cluster.queues["n2", "n1"].remove(middle[0])
                removed = True
        else:
            cluster.fetches.clear()  # The fetch never completes.
        cluster.deliver_queued("n2", "n1")
        cluster.deliver_queued("n1", "n2")
        if match_index(cluster, "n2", "n1"):
            break

    # If the leader has a matchIndex for n1, both logs must have the same term at that index.
    match = match_index(cluster, "n2", "n1")
    leader_log |= dict(cluster.log("n2"))
    assert_only_on_stock(engine, bool(match) and dict(cluster.log("n1")).get(match) != leader_log.get(match))


def match_index(cluster: AnyCluster, leader: str, peer: str) -> int:
    if isinstance(cluster, StockCluster):
        return int(cluster.engine_attribute(leader, "raftMatchIndex").get(StockPeer(peer), 0))
    return cluster.nodes[leader].engine.match_index(peer) or 0


def test_installing_an_old_snapshot_keeps_acknowledged_entries(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    """A follower installs an old snapshot, and discards later entries that it has acknowledged."""
    cluster = make_cluster(snapshot_bytes=10**6, keep_entries=0)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n1 commits ten commands with n2, and takes a snapshot. n3 gets no entries.
    for _ in range(10):
        cluster.propose("n1")
        cluster.tick("n1")
    cluster.heartbeat("n1")
    cluster.drop_queued("n1", "n3")
    cluster.deliver_queued("n1", "n2")
    cluster.deliver_queued("n2", "n1")
    cluster.tick("n1")
    cluster.tick("n1")
    cluster.compact("n1")
    cluster.tick("n1")
    cluster.tick("n1")

    # n2 stores five more commands. Hold back its acks.
    commands = []
    for _ in range(5):
        commands.append(cluster.propose("n1"))
        cluster.tick("n1")
    cluster.heartbeat("n1")
    cluster.drop_queued("n1", "n3")
    cluster.deliver_queued("n1", "n2")
    acknowledgements = cluster.take_queued("n2", "n1")

    # A delayed rejection moves nextIndex into the compacted part of the log.
    reset: Message = {"type": "next_node_idx", "next_node_idx": 3, "reset": True, "success": False}
    if engine == "ours":
        reset |= {"term": cluster.term("n1"), "seq": 10**6}
    cluster.deliver("n2", "n1", reset)
    cluster.heartbeat("n1")
    cluster.drop_queued("n1", "n3")

    # n2 gets the snapshot, which lacks the five commands. Then its acks reach n1, which commits them.
    cluster.queues["n2", "n1"].extendleft(reversed(acknowledgements))
    deliver_snapshot(cluster, "n1", "n2")
    cluster.deliver_queued("n2", "n1")
    cluster.tick("n1")
    cluster.tick("n1")

    # n1 crashes. Its successor must have every acknowledged command.
    cluster.drop_queued("n1", "n2")
    cluster.crash("n1")
    cluster.elect("n2", ["n3"])
    cluster.run_rounds(["n2", "n3"])
    assert_only_on_stock(engine, bool(lost_commands(cluster, "n2", commands)))


def test_compaction_during_a_snapshot_install_does_not_empty_the_log(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    """While n3 compacts up to index 21, an older snapshot replaces its log with entries 11 and 12."""
    cluster = make_cluster(keep_entries=0)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n1 takes a snapshot after ten commands, and then all nodes store ten more.
    for _ in range(10):
        cluster.propose("n1")
        cluster.run_rounds(THREE, rounds=1)
    cluster.compact("n1")
    cluster.tick("n1")
    cluster.tick("n1")
    for _ in range(10):
        cluster.propose("n1")
        cluster.run_rounds(THREE, rounds=1)

    # A delayed rejection makes n1 send that old snapshot to n3.
    reset: Message = {"type": "next_node_idx", "next_node_idx": 3, "reset": True, "success": False}
    if engine == "ours":
        reset |= {"term": cluster.term("n1"), "seq": 10**6}
    cluster.deliver("n3", "n1", reset)
    cluster.heartbeat("n1")

    # n3 starts its own compaction, and the snapshot arrives before the stock engine has finished it.
    cluster.compact("n3")
    cluster.tick("n3")
    deliver_snapshot(cluster, "n1", "n3")
    cluster.drop_queued("n1", "n3")

    # Finishing the compaction must not remove all entries.
    for _ in range(5):
        cluster.tick("n3")
    assert_only_on_stock(engine, len(cluster.log("n3")) == 0)


def test_crash_between_snapshot_and_compaction_keeps_acknowledged_entries(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    """A follower that crashes between its snapshot and the compaction loses the entries after the snapshot."""
    cluster = make_cluster(keep_entries=0)
    cluster.elect("n1", ["n2"])

    # Commit ten commands on all nodes.
    for _ in range(10):
        cluster.propose("n1")
        cluster.tick("n1")
    cluster.run_rounds(THREE)

    # Five more commands reach n2, but not n3.
    commands = []
    for _ in range(5):
        commands.append(cluster.propose("n1"))
        cluster.tick("n1")
    cluster.heartbeat("n1")
    cluster.drop_queued("n1", "n3")
    cluster.deliver_queued("n1", "n2")

    # n2 writes a snapshot, and has not compacted its log yet.
    if isinstance(cluster, StockCluster):
        cluster.compact("n2")
        cluster.tick("n2")
    else:
        cluster.nodes["n2"].checkpoint_now()  # The callback that would compact the log is lost in the crash.

    # n2's acks let n1 commit the five commands.
    cluster.deliver_queued("n2", "n1")
    cluster.tick("n1")
    cluster.tick("n1")

    # n2 restarts between the snapshot and the compaction.
    cluster.crash("n2")
    cluster.start("n2")
    cluster.tick("n2")

    # n1 crashes. Its successor must have every acknowledged command.
    cluster.crash("n1")
    cluster.elect("n2", ["n3"])
    cluster.run_rounds(["n2", "n3"])
    assert_only_on_stock(engine, bool(lost_commands(cluster, "n2", commands)))


def test_concurrent_membership_changes_cannot_create_two_majorities(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    """A partitioned leader adds two voters at once, and two disjoint majorities commit."""
    cluster = make_cluster([*THREE, "s1", "s2"], boot=THREE, membership=True)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # Our replica promotes only learners that have caught up.
    if isinstance(cluster, GuardedCluster):
        cluster.run_rounds([*THREE, "s1", "s2"])

    # Ask n1 for two new voters at once, and partition it from the old ones.
    for node in ("s1", "s2"):
        cluster.add_voter("n1", node)
    for node in ("n2", "n3"):
        cluster.disconnect("n1", node)
    cluster.tick("n1")

    # If both changes took effect, n1 can commit with s1 and s2: three of five.
    for node in ("s1", "s2"):
        cluster.disconnect("n1", node)
        cluster.connect("n1", node)
    one = cluster.propose("n1")
    cluster.run_rounds(["n1", "s1", "s2"], rounds=8)

    # n2 and n3 still have the old configuration, and commit as two of three. Only one side may succeed.
    cluster.elect("n2", ["n3"])
    two = cluster.propose("n2")
    cluster.run_rounds(["n2", "n3"], rounds=8)
    assert_only_on_stock(engine, cluster.acknowledged.get(one) is True and cluster.acknowledged.get(two) is True)


def test_membership_changes_survive_a_restart(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    """Two voters restart without two committed membership changes, and form a majority of the old configuration."""
    all_nodes = [*THREE, "s1", "s2"]
    cluster = make_cluster(all_nodes, boot=THREE, membership=True)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE, rounds=2)

    # Our replica promotes only learners that have caught up.
    if isinstance(cluster, GuardedCluster):
        cluster.run_rounds(all_nodes)

    # Add s1 and then s2, and replicate each change.
    for node in ("s1", "s2"):
        assert cluster.add_voter("n1", node) is not False
        cluster.run_rounds(THREE, rounds=1, seconds=0.02)
        for other in THREE:
            cluster.disconnect(other, node)
            cluster.connect(other, node)
        cluster.run_rounds(all_nodes if node == "s2" or engine == "ours" else all_nodes[:4], rounds=2)

    # Restart n2 and n3 with their original list of three voters.
    for node in ("n2", "n3"):
        cluster.crash(node)
    if isinstance(cluster, StockCluster):
        for node in ("n2", "n3"):
            cluster.disks[node].pop("commit", None)  # written once a second only
            cluster.start(node, THREE)
    else:
        for node in ("n2", "n3"):
            cluster.start(node)

    # n2 must recover both changes from its log.
    cluster.tick("n2")
    cluster.tick("n3")
    assert_only_on_stock(engine, "s1" not in cluster.other_voters("n2") or "s2" not in cluster.other_voters("n2"))


def test_snapshot_excludes_uncommitted_membership_changes(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    """The leader adds a voter that is never committed, makes a snapshot, sends it to n3, and dies."""
    cluster = make_cluster([*THREE, "s1"], boot=THREE, membership=True, keep_entries=0)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    if isinstance(cluster, GuardedCluster):
        cluster.run_rounds([*THREE, "s1"])

    # n3 misses five commands, so it will need a snapshot.
    cluster.disconnect("n1", "n3")
    for _ in range(5):
        cluster.propose("n1")
        cluster.run_rounds(["n1", "n2"], rounds=1)

    # n1 appends a change that adds s1, and takes a snapshot while that is uncommitted.
    cluster.add_voter("n1", "s1")
    cluster.tick("n1")
    cluster.compact("n1")
    cluster.tick("n1")
    cluster.tick("n1")
    cluster.drop_queued("n1", "n2")

    # n3 gets the snapshot, but no entry after it. n2 never gets the change.
    cluster.connect("n1", "n3")
    for _ in range(4):
        cluster.heartbeat("n1")
        cluster.drop_queued("n1", "n2")
        queue = cluster.queues["n1", "n3"]
        while queue:
            if queue[0].get("entries"):
                queue.clear()
                break
            cluster.deliver_queued("n1", "n3", 1)
            if isinstance(cluster, GuardedCluster):
                cluster.complete_snapshot_fetches()
        cluster.deliver_queued("n3", "n1")

    # n1 crashes, and the change is lost with it. n3 must not count s1 as a voter.
    cluster.crash("n1")
    cluster.elect("n2", ["n3"])
    cluster.run_rounds(["n2", "n3"], rounds=8)
    assert cluster.history("n3") == cluster.history("n2") != [], "the snapshot did not arrive"
    assert_only_on_stock(engine, "s1" in cluster.other_voters("n3"))


def test_response_from_before_a_restart_does_not_complete_a_new_call(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    """n2 forwards a command and restarts; the answer to it arrives when another command has the same request id."""
    cluster = make_cluster()
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n2 forwards a command. Save the leader's response, which only the stock engine sends.
    first = cluster.propose("n2")
    cluster.tick("n2")
    cluster.deliver_queued("n2", "n1")
    cluster.tick("n1")
    late = [m for m in cluster.queues["n1", "n2"] if m["type"] == "apply_command_response"]

    # n2 restarts, which resets the stock engine's request ids. A heartbeat tells it who leads.
    cluster.crash("n2")
    cluster.start("n2")
    heartbeat: Message = {
        "type": "append_entries",
        "term": cluster.term("n1"),
        "commit_index": 1,
        "entries": [],
        "prevLogIdx": 1,
        "prevLogTerm": 0,
    }
    cluster.deliver("n1", "n2", heartbeat if engine == "stock" else heartbeat | {"seq": 1})

    # n2 forwards a second command, which is lost.
    second = cluster.propose("n2")
    cluster.tick("n2")
    cluster.drop_queued("n2", "n1")

    # The old response arrives. The second call may succeed only if its own command was applied.
    for message in late:
        cluster.deliver("n1", "n2", message)
    cluster.run_rounds(THREE, rounds=4)
    assert first != second
    assert_only_on_stock(engine, cluster.acknowledged.get(second) is True and second not in cluster.history("n1"))


def test_failing_command_runs_once_and_does_not_block_later_commands(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    cluster = make_cluster()
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # The first of two commands raises an exception when it is applied.
    cluster.failing_commands.add(1)
    poison, healthy = cluster.propose("n1"), cluster.propose("n1")
    cluster.run_rounds(THREE, rounds=10)

    # It must not be retried, and the second command must succeed.
    times = Counter(cluster.executed["n1"])[poison]
    assert_only_on_stock(engine, times > 1 or cluster.acknowledged.get(healthy) is not True)


def test_restart_does_not_reapply_entries(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    cluster = make_cluster()
    cluster.elect("n1", ["n2"])

    # n2 applies one command, and gets time to persist its progress.
    cluster.propose("n1")
    cluster.run_rounds(THREE)
    if isinstance(cluster, GuardedCluster):
        cluster.compact("n2")
    cluster.heartbeat("n2", seconds=1.2)
    before = len(cluster.executed["n2"])

    # After a restart, n2 must not apply it again.
    cluster.crash("n2")
    cluster.start("n2")
    cluster.tick("n2")
    cluster.run_rounds(THREE)
    assert before == 1
    assert_only_on_stock(engine, len(cluster.executed["n2"]) > before)


def test_unreplicated_entry_is_not_committed_after_a_crash_truncates_the_log(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    """After a power cut the commit index is beyond the log's end, so new entries are applied without replication."""
    cluster = make_cluster()
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # Commit ten commands, and wait until the commit index is persisted.
    kept = {node: len(cluster.log(node)) for node in THREE}
    for _ in range(10):
        cluster.propose("n1")
        cluster.run_rounds(THREE, rounds=1)
    cluster.heartbeat(*THREE, seconds=1.1)
    cluster.run_rounds(THREE)

    # All nodes crash and lose those entries, but keep the commit index.
    for node in THREE:
        cluster.crash(node)
        disk = cluster.disks[node]
        if isinstance(disk, MemoryDisk):
            del disk.entries[kept[node] :]
        else:
            del disk["log"][kept[node] :]
    for node in THREE:
        cluster.start(node)

    # The new leader appends a command below that index. No follower gets it, so it must not succeed.
    cluster.elect("n1", ["n2"])
    for node in THREE[1:]:
        cluster.drop_queued("n1", node)
    command = cluster.propose("n1")
    cluster.tick("n1")
    cluster.tick("n1")
    assert_only_on_stock(engine, cluster.acknowledged.get(command) is True)


@pytest.mark.slow
def test_follower_with_a_divergent_log_catches_up_over_several_batches(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    cluster = make_cluster(batch_bytes=100)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n1 appends three commands that no follower gets.
    for _ in range(3):
        cluster.propose("n1")
        cluster.tick("n1")
    cluster.tick("n1")
    cluster.queues.clear()

    # n2 becomes leader, and commits several batches of entries without n1.
    cluster.elect("n2", ["n3"])
    cluster.drop_queued("n2", "n1")
    for _ in range(20):
        cluster.propose("n2")
        cluster.tick("n2")
        cluster.deliver_queued("n2", "n3")
        cluster.deliver_queued("n3", "n2")
        cluster.drop_queued("n2", "n1")
    for _ in range(12):
        cluster.heartbeat("n2", "n3")
        cluster.deliver_queued("n2", "n3")
        cluster.deliver_queued("n3", "n2")
        cluster.drop_queued("n2", "n1")

    # Messages reach n1 again. Its log must converge with the leader's.
    for _ in range(600):
        cluster.heartbeat("n2", "n1", "n3")
        for a, b in (("n2", "n1"), ("n1", "n2"), ("n2", "n3"), ("n3", "n2")):
            cluster.deliver_queued(a, b)
    assert_only_on_stock(engine, cluster.log("n1")[-1] != cluster.log("n2")[-1])


@pytest.mark.slow
def test_leader_does_not_flood_a_follower_waiting_for_a_snapshot(
    engine: str, make_cluster: Callable[..., AnyCluster]
) -> None:
    cluster = make_cluster(keep_entries=0)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n3 is disconnected while n1 commits commands and compacts its log.
    cluster.disconnect("n1", "n3")
    for _ in range(5):
        cluster.propose("n1")
        cluster.run_rounds(["n1", "n2"], rounds=1)
    cluster.compact("n1")
    cluster.tick("n1")
    cluster.tick("n1")
    for _ in range(5):
        cluster.propose("n1")
        cluster.run_rounds(["n1", "n2"], rounds=1)

    # n3 returns and needs a snapshot, which cannot be transferred yet.
    cluster.connect("n1", "n3")
    if isinstance(cluster, StockCluster):
        cluster.engine_attribute("n1", "serializer").checkSerializing = lambda: (1, 5)  # a dump is being written
        cluster.engine_attribute("n1", "serializer").getTransmissionData = lambda node: None  # so there is none to send
    cluster.run_rounds(["n1", "n3"], rounds=2)

    # One tick of the leader must not flood the link.
    cluster.drop_queued("n1", "n3")
    cluster.heartbeat("n1")
    assert_only_on_stock(engine, len(cluster.queues["n1", "n3"]) > 100)


def test_rejoining_node_does_not_depose_a_healthy_leader(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    """An isolated node keeps raising its term, and deposes a healthy leader when it rejoins."""
    cluster = make_cluster()
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    term = cluster.term("n1")

    # For four seconds, which is several election timeouts, all messages to and from n3 are lost.
    for _ in range(40):
        cluster.heartbeat("n1", "n2", "n3", seconds=0.1)
        for a, b in (("n1", "n2"), ("n2", "n1")):
            cluster.deliver_queued(a, b)
        for other in ("n1", "n2"):
            cluster.drop_queued("n3", other)
            cluster.drop_queued(other, "n3")

    # n3 rejoins. The leader's term must not change.
    cluster.run_rounds(THREE, rounds=40, seconds=0.1)
    assert_only_on_stock(engine, cluster.term("n1") > term)


def test_old_leader_steps_down_when_it_sees_a_newer_term(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    """An append of an old term gets no reply, so its sender remains leader until a timeout of 30 s."""
    cluster = make_cluster()
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # Partition n1, and elect n2 in a higher term.
    cluster.disconnect("n1", "n2")
    cluster.disconnect("n1", "n3")
    cluster.elect("n2", ["n3"])

    # n1 reaches only the follower n3. The replies to its heartbeats must make it step down.
    cluster.connect("n1", "n3")
    for _ in range(5):
        cluster.heartbeat("n1")
        cluster.deliver_queued("n1", "n3")
        cluster.deliver_queued("n3", "n1")
        cluster.drop_queued("n2", "n1")
    assert_only_on_stock(engine, cluster.is_leader("n1"))


def test_duplicate_and_non_voter_votes_are_ignored(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    five = ["n1", "n2", "n3", "n4", "n5"]
    cluster = make_cluster([*five, "evil"], boot=five)

    # n1 campaigns, and gets two votes from a non-voter. Our replica also gets n2's vote twice.
    if isinstance(cluster, StockCluster):
        cluster.nodes["n1"]._SyncObj__raftElectionDeadline = 0
        cluster.tick("n1")
        vote = {"type": "response_vote", "term": cluster.term("n1")}
        for _ in range(2):
            cluster.engine_attribute("n1", "onMessageReceived")(StockPeer("evil"), vote)
    else:
        cluster.clock.now += 5
        cluster.nodes["n1"].engine.campaign()
        cluster.tick("n1")
        vote = {"type": "response_vote", "term": cluster.term("n1")}
        for _ in range(2):
            cluster.deliver("evil", "n1", vote)
            cluster.deliver("n2", "n1", vote)

    # Fewer than three of the five voters have voted for n1.
    assert_only_on_stock(engine, cluster.is_leader("n1"))


def test_crash_during_log_compaction_loses_no_entries(engine: str, tmp_path: Path) -> None:
    """The stock journal compacts by rewriting itself entry by entry. Ours compacts in one transaction."""
    if engine == "stock":
        from pysyncobj.journal import FileJournal  # the class under test

        # Write 100 entries, and interrupt the removal of the first 50 at its fourth write.
        journal: Any = FileJournal(str(tmp_path / "journal"))
        for index in range(1, 101):
            journal.add(b"\0command", index, 1)
        real, count = journal._FileJournal__setLastRecordOffset, [0]

        def killed(offset: int) -> None:
            count[0] += 1
            if count[0] == 4:
                raise KeyboardInterrupt
            real(offset)

        journal._FileJournal__setLastRecordOffset = killed
        with pytest.raises(KeyboardInterrupt):
            journal.deleteEntriesTo(50)
        journal._destroy()
        journal = FileJournal(str(tmp_path / "journal"))
        left = len(journal)
        journal._destroy()
        with pytest.raises(struct.error):
            struct.pack("<I", 2**32)  # A stock journal of 4 GiB overflows its offset in this way.
    else:
        # Write 100 entries, and crash before the removal of the first 50 is durable.
        disk = MemoryDisk()
        log = MemoryLog(disk)
        log.submit([("append", b"\0command", index, 1) for index in range(1, 101)])
        log.complete()
        log.submit([("cut", 51), ("append", b"\0command", 101, 1)])
        disk.crash(records=0)
        left = len(MemoryLog(disk).load().entries)

        # In the real store, a completed compaction keeps exactly the last 50.
        store = LogStore(tmp_path / "log")
        store.submit([("append", b"\0command", index, 1) for index in range(1, 101)])
        store.block()
        store.submit([("cut", 51)])
        store.close()
        store = LogStore(tmp_path / "log")
        assert [e[1] for e in store.load().entries] == list(range(51, 101))
        store.close()
    assert_only_on_stock(engine, left < 50)


@pytest.mark.slow
def test_large_entry_is_sent_in_one_message(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    """The stock engine splits large entries, and for over a third of the sizes marks two parts as the last."""
    twice = 0
    for size in range(300, 420, 6):
        cluster = make_cluster(["n1", "n2"], batch_bytes=100 if engine == "stock" else 1000)
        cluster.elect("n1", ["n2"])
        cluster.run_rounds(["n1", "n2"])

        # Propose a command, and count the parts that are marked as the last one.
        cluster.propose("n1", "z" * size)
        cluster.tick("n1")
        cluster.heartbeat("n1")
        parts = Counter(m["transmission"] for m in cluster.queues["n1", "n2"] if "transmission" in m)
        twice += parts["finish"] == 2

        # Our replica must commit it without splitting it.
        cluster.run_rounds(["n1", "n2"], rounds=4)
        if engine == "ours":
            assert not parts
            assert cluster.acknowledged.get(1) is True
    assert_only_on_stock(engine, twice > 0)


def test_oversized_operation_is_rejected() -> None:
    cluster = GuardedCluster(["n1"])
    cluster.elect("n1", [])
    operation = Operation("history", b"0123456789abcdef", 1, [[1, "x" * 2**19]])
    with pytest.raises(Rejected) as refused:
        cluster.nodes["n1"].submit(operation, lambda results, error: None)
    assert refused.value.code == "too-large"


def test_forwarded_command_is_answered_after_a_reconnect(engine: str, make_cluster: Callable[..., AnyCluster]) -> None:
    """A forwarded command is lost with its connection. The leader does not change, so the callback never runs."""
    cluster = make_cluster()
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n2 forwards a command, which is lost when the connection is replaced.
    command = cluster.propose("n2")
    cluster.tick("n2")
    cluster.drop_queued("n2", "n1")
    cluster.disconnect("n1", "n2")
    cluster.connect("n1", "n2")

    # There is no election to fail the call. The caller must get an answer anyway.
    cluster.run_rounds(THREE, rounds=40)
    assert_only_on_stock(engine, command not in cluster.acknowledged)
