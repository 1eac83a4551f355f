"""A member with a valid certificate sends messages that no correct node would.

No node may stop, lose data, or accept from a follower a message that only the leader may send. Most of these are
regression tests.
"""

from dataclasses import replace
from typing import Any

import pytest

from raftcluster.codec import pack
from raftcluster.consensus import operations
from raftcluster.consensus.applier import Applier
from raftcluster.consensus.messages import TERM_LEAP
from raftcluster.consensus.operations import Operation
from raftcluster.errors import FrameError, Rejected
from raftcluster.internal import limits
from raftcluster.internal.machines import machine_parts
from raftcluster.machine import Tables
from raftcluster.mail.greylist.machine import check
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from tests.simulation.scripted_cluster import GuardedCluster, History, Message
from tests.support.memory_storage import MemoryDisk, MemoryTables

LAST = 2**62 - 1
NODES = ["n1", "n2", "n3"]


def cluster_with_leader() -> GuardedCluster:
    cluster = GuardedCluster(NODES)
    cluster.elect("n1", ["n2", "n3"])
    for _ in range(3):
        cluster.propose("n1")
    cluster.run_rounds(NODES)
    return cluster


def append(**fields: Any) -> Message:
    return {"type": "append_entries", "term": 1, "commit_index": 0, "seq": 1, "entries": [], **fields}


HOSTILE: dict[str, Message] = {
    "an append that follows nothing": append(term=2),
    "an append that follows no term": append(term=2, prevLogIdx=None),
    "another entry where one is committed": append(
        term=2, entries=[[b"\x01", 2, 7]], prevLogIdx=1, prevLogTerm=0, commit_index=2
    ),
    "the last term of all": {"type": "term", "term": LAST},
    "a vote in the last term": {"type": "request_vote", "term": LAST, "last_log_index": LAST, "last_log_term": LAST},
    "an append of the last term": append(term=LAST),
    "the end of time": append(prevLogIdx=1, prevLogTerm=0, time=float(LAST), fresh=float(LAST)),
    "nearly the end of time": append(term=2, prevLogIdx=1, prevLogTerm=0, time=2.0**47, fresh=2.0**47),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", HOSTILE)
@pytest.mark.parametrize("victim", ["n1", "n2"])
def test_cluster_keeps_working_after_a_hostile_message(name: str, victim: str) -> None:
    cluster = cluster_with_leader()

    # n3 sends the hostile message.
    try:
        cluster.nodes[victim].deliver("n3", dict(HOSTILE[name]))
    except FrameError:
        pass  # the caller closes that link
    cluster.tick(victim)

    # The cluster must still have a leader, commit a command, and agree on its history.
    for _ in range(20):  # long enough for an election
        cluster.run_rounds(NODES, 10)
    leader = next(node for node in NODES if cluster.is_leader(node))
    number = cluster.propose(leader)
    cluster.run_rounds(NODES)
    assert cluster.errors == []
    assert cluster.acknowledged[number]
    assert len({tuple(cluster.history(node)) for node in NODES}) == 1


def test_append_from_a_second_leader_in_the_same_term_is_rejected() -> None:
    cluster = cluster_with_leader()
    for node in ("n1", "n2"):
        with pytest.raises(FrameError, match="already has a different leader"):
            cluster.nodes[node].deliver("n3", append(prevLogIdx=1, prevLogTerm=0, time=2.0**46))
    assert cluster.is_leader("n1")


def test_oversized_entry_is_rejected() -> None:
    cluster = cluster_with_leader()
    _, index, term = cluster.nodes["n2"].journal.last
    entry = [b"\x00" * limits.APPEND_BYTES, index + 1, term + 1]
    message = append(term=term + 1, entries=[entry], prevLogIdx=index, prevLogTerm=term)
    with pytest.raises(FrameError, match="entries"):
        cluster.nodes["n2"].deliver("n3", message)
    cluster.elect("n2", ["n1", "n3"])
    assert cluster.errors == []


def test_excessive_term_jump_is_rejected() -> None:
    cluster = cluster_with_leader()
    with pytest.raises(FrameError, match="too far ahead"):
        cluster.nodes["n2"].deliver("n3", {"type": "term", "term": cluster.term("n2") + TERM_LEAP + 1})
    cluster.nodes["n2"].deliver("n3", {"type": "term", "term": cluster.term("n2") + TERM_LEAP})
    assert cluster.term("n2") > TERM_LEAP


def test_read_index_from_a_non_leader_is_ignored() -> None:
    cluster = cluster_with_leader()
    reader, outcomes = cluster.nodes["n2"], []
    reader.queries.ask(lambda: outcomes.append("read"), lambda error: outcomes.append("failed"), within=None)
    question = cluster.queues["n2", "n1"][-1]
    assert question["type"] == "read_index"

    # n3 answers in the leader's place.
    reader.deliver("n3", {"type": "read_at", "number": question["number"], "index": 0})
    cluster.tick("n2")
    assert outcomes == [], "n3 is no leader, and has answered for it"

    # The leader's own answer completes the read.
    cluster.run_rounds(NODES)
    assert outcomes == ["read"]


def test_pending_read_fails_when_the_leader_disconnects() -> None:
    cluster = cluster_with_leader()
    reader, outcomes = cluster.nodes["n2"], []
    reader.queries.ask(lambda: outcomes.append("read"), lambda error: outcomes.append("failed"), within=None)
    cluster.disconnect("n1", "n2")
    cluster.tick("n2")
    assert outcomes == ["failed"]


def test_read_completes_even_if_its_first_quorum_check_is_lost() -> None:
    cluster = cluster_with_leader()
    leader, outcomes = cluster.nodes["n1"], []

    # The probes of the first read are lost.
    leader.queries.ask(lambda: outcomes.append(1), lambda error: outcomes.append(-1), within=None)
    cluster.drop_queued("n1", "n2")
    cluster.drop_queued("n1", "n3")

    # Those of the second read confirm both.
    leader.queries.ask(lambda: outcomes.append(2), lambda error: outcomes.append(-2), within=None)
    cluster.run_rounds(NODES)
    assert outcomes == [1, 2]


def test_unsolicited_read_ack_is_ignored() -> None:
    cluster = cluster_with_leader()
    leader, outcomes = cluster.nodes["n1"], []
    leader.deliver("n3", {"type": "read_ack", "term": cluster.term("n1"), "number": 1000})
    leader.queries.ask(lambda: outcomes.append(1), lambda error: outcomes.append(-1), within=None)
    cluster.tick("n1")
    assert outcomes == []


def test_follower_does_not_forward_a_transfer_request_back_to_the_leader() -> None:
    cluster = cluster_with_leader()
    cluster.drop_queued("n2", "n1")
    cluster.nodes["n2"].deliver("n1", {"type": "transfer", "target": None})
    assert not [m for m in cluster.queues["n2", "n1"] if m["type"] == "transfer"]


def test_votes_from_other_terms_are_discarded() -> None:
    cluster = cluster_with_leader()
    for term in range(1000, 2000):
        cluster.nodes["n2"].deliver("n3", {"type": "response_vote", "term": term})
    assert len(cluster.nodes["n2"].guard._votes) <= len(NODES)


def test_queue_of_forwarded_operations_is_bounded_in_bytes() -> None:
    cluster = cluster_with_leader()
    leader = cluster.nodes["n1"]
    leader.bounds = replace(leader.bounds, queue_bytes=10_000)

    # n3 forwards ten times what the queue holds, twice.
    flood = [b"%04d" % number + b"x" * 1_000 for number in range(100)]

    # The queue drains, and the leader accepts commands again.
    for _ in range(2):
        leader.deliver("n3", {"type": "forward", "operations": flood})
    assert sum(map(len, leader._queue)) == leader._queue_bytes < 11_004
    for _ in range(100):
        cluster.tick("n1")
    assert not leader._queue
    assert leader._queue_bytes == 0
    number = cluster.propose("n1")
    cluster.run_rounds(NODES)
    assert cluster.acknowledged[number]


def test_pending_local_operations_are_bounded_in_bytes() -> None:
    cluster = GuardedCluster(NODES)
    node, answers = cluster.nodes["n1"], []
    node.bounds = replace(node.bounds, pending_bytes=10_000)
    for number in range(20):
        operation = Operation("history", number.to_bytes(16, "big"), 0, [[number, "x" * 1_000]])
        node.submit(operation, lambda result, error: answers.append(error))
    assert 9 < len(answers) < 12
    assert len(node.outbox) + len(answers) == 20


def test_canceled_calls_are_removed_from_the_send_queue() -> None:
    cluster = GuardedCluster(NODES)
    node = cluster.nodes["n1"]

    def answer(*_: object) -> None: ...

    for number in range(100):
        node.submit(Operation("history", number.to_bytes(16, "big"), 0, [[number, ""]]), answer)
        cluster.tick("n1")
        assert node.outbox.give_up(number.to_bytes(16, "big"), answer)
    assert not node.outbox
    assert len(node.outbox) == node.outbox.bytes == node.outbox.commands == 0


def test_leadership_transfer_to_a_disconnected_node_is_ignored() -> None:
    cluster = cluster_with_leader()
    cluster.disconnect("n1", "n3")
    cluster.nodes["n1"].deliver("n2", {"type": "transfer", "target": "n3"})
    assert not cluster.nodes["n1"].leadership.is_transferring
    number = cluster.propose("n1")
    cluster.run_rounds(["n1", "n2"])
    assert cluster.acknowledged[number]


def test_memory_error_while_decoding_an_operation_is_propagated(monkeypatch: pytest.MonkeyPatch) -> None:
    def exhausted(*_: object, **__: object) -> None:
        raise FrameError("malformed") from MemoryError()

    monkeypatch.setattr(operations, "unpack", exhausted)
    with pytest.raises(MemoryError):
        operations.decode_operation(b"")
    with pytest.raises(MemoryError):
        operations.entry_operations(b"\x00" * 9)


def test_healthy_table_storage_does_not_mask_a_full_log_disk() -> None:
    cluster = cluster_with_leader()
    node = cluster.nodes["n2"]

    # The log is full. The recovery of the tables must not hide that.
    cluster.logs["n2"].on_health("full", "no space")
    for health in ("full", "ok"):
        node.store.on_health(health, "")
    cluster.run_callbacks("n2")
    assert node.health == "full"
    assert node.guard.is_disk_full

    # The log recovers too.
    cluster.logs["n2"].on_health("ok", "")
    cluster.run_callbacks("n2")
    assert node.health == "ok"
    assert not node.guard.is_disk_full


@pytest.mark.slow
def test_result_cache_stays_within_its_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every node caches results. Without a limit, 65,536 rejections that quote 250 kB each took 16 GB."""
    monkeypatch.setattr(limits, "RING_BYTES", 20_000)
    cluster = cluster_with_leader()

    # n3 forwards operations for an unknown state machine with a huge name.
    for number in range(100, 160):
        packed = operations.encode_operation(Operation("é" * 100_000, number.to_bytes(16, "big"), 0, [None]))
        cluster.nodes["n1"].deliver("n3", {"type": "forward", "operations": [packed]})
        cluster.tick("n1")
    cluster.run_rounds(NODES)

    # Every node bounds both the size of each rejection and their total.
    for node in NODES:
        ring = cluster.nodes[node].applier._ring
        kept = ring._results.values()
        assert sum(map(len, kept)) == ring._bytes <= 20_000 + limits.RESULT_BYTES
        assert max(map(len, kept)) < sum(machine_parts.TEXT_BYTES) + 100

    # The cluster still commits.
    number = cluster.propose("n1")
    cluster.run_rounds(NODES)
    assert cluster.acknowledged[number]
    assert cluster.errors == []


class SizedResults(History):
    """Returns a result of the requested length, or a rejection of that length if the command is negative."""

    def apply(self, command: Any, tables: Tables, time: int) -> Any:
        tables.put("rows", b"key", b"value")
        if command < 0:
            raise Rejected("x" * -command)
        return "x" * command


def test_operation_is_rolled_back_if_its_result_is_too_large() -> None:
    applier = Applier([SizedResults(cluster_with_leader(), "n1")], MemoryTables(MemoryDisk(), auto=True), 10, 0)
    packed = [
        operations.encode_operation(Operation("history", bytes([n] * 16), 0, [limits.RESULT_BYTES + n * 9 - 9]))
        for n in range(2)
    ]

    # A result just over the limit is rejected, and its write is undone.
    results, _ = applier.apply((b"\x00" + operations.encode_entry(1, packed[1:]), 2, 1))
    assert results[0][1][0][0] == operations.REJECTED
    assert applier.tables("history").scan("rows") == []

    # A result just under the limit is accepted.
    results, _ = applier.apply((b"\x00" + operations.encode_entry(1, packed[:1]), 3, 1))
    assert results[0][1][0][0] == operations.DONE
    assert applier.tables("history").scan("rows") != []


def test_total_size_of_results_is_limited_per_log_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """An entry can hold 4,096 * 256 commands. Beyond the limit, commands are undone and rejections are not cached."""
    monkeypatch.setattr(limits, "ENTRY_RESULT_BYTES", 1_000)
    cluster = cluster_with_leader()
    applier = Applier([SizedResults(cluster, "n1")], MemoryTables(MemoryDisk(), auto=True), 10, 0)
    commands: list[list[Any]] = [[300] * 5, [-300] * 5]
    packed = [
        operations.encode_operation(Operation("history", bytes([n] * 16), 0, each)) for n, each in enumerate(commands)
    ]
    results, _ = applier.apply((b"\x00" + operations.encode_entry(1, packed), 2, 1))
    kinds = [[result[0] for result in outcomes] for _, outcomes in results]
    assert kinds == [[0, 0, 0, 1, 1], [1] * 5]
    assert applier._ring.get(bytes([1] * 16)) == [[operations.UNKNOWN]] * 5
    again, _ = applier.apply((b"\x00" + operations.encode_entry(1, packed[1:]), 3, 1))
    assert again[0][1] == [[operations.UNKNOWN]] * 5


def test_operation_with_too_many_commands_is_invalid() -> None:
    most = Operation("history", bytes(16), 0, [None] * limits.OPERATION_COMMANDS)
    assert operations.decode_operation(pack(list(most))) == most
    assert (
        operations.decode_operation(pack(["history", bytes(16), 0, [None] * (limits.OPERATION_COMMANDS + 1)])) is None
    )


def test_error_is_serializable_even_if_its_fields_are_invalid() -> None:
    error = Rejected("\udcff", subject=7, remedy="x" * 5_000)  # type: ignore[arg-type]
    assert pack(operations.rejection(error))
    assert operations.rejection(error)[3] == "7"


def test_greylist_check_succeeds_at_the_maximum_timestamp() -> None:
    """Every check and every tick used to fail at a stamp that was too large for the greylist's rows."""
    applier = Applier([GreylistMachine()], MemoryTables(MemoryDisk(), auto=True), 10, 0)
    asked = check.command(0, bytes(16), bytes(8), False, b"")
    packed = operations.encode_operation(Operation("greylist", bytes(16), 0, [asked]))
    results, _ = applier.apply((b"\x00" + (2**64 - 1).to_bytes(8, "big") + pack([packed]), 2, 1))
    assert results[0][1][0][0] == operations.DONE
    assert applier.stamp == limits.TIME_MS
    assert applier.tables("greylist").scan("expiry") != []


@pytest.mark.parametrize(("entries", "previous_term"), [([[b"\x01", 6, 3]], 1), ([[b"\x01", 6, 2]], 3), ([], 3)])
def test_append_with_entries_from_a_future_term_is_rejected(entries: list[Any], previous_term: int) -> None:
    cluster = cluster_with_leader()
    with pytest.raises(FrameError, match="do not follow"):
        cluster.nodes["n2"].deliver("n3", append(term=2, entries=entries, prevLogIdx=5, prevLogTerm=previous_term))


def test_too_deeply_nested_operation_is_rejected() -> None:
    """Guard against a command that exceeds the recursion limit on one node, but not on another with a shorter stack.

    The two nodes would keep different results in their rings.
    """

    def operation(levels: int) -> Operation:
        command: Any = None
        for _ in range(levels):
            command = [command]
        return Operation("history", bytes(16), 0, [command])

    deepest = operations.encode_operation(operation(operations.DEPTH - 3))
    assert operations.decode_operation(deepest) is not None
    assert operations.decode_operation(deepest[:-1] + b"\x91" + b"\xc0") is None
    with pytest.raises(Rejected, match="nested more than"):
        operations.encode_operation(operation(operations.DEPTH - 2))
