"""Verification on replicas in memory, and the inspection of rows by their machines."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from raftcluster.config import limits as config_limits
from raftcluster.config.machine import ConfigMachine
from raftcluster.consensus.chosen_results import inspect_row
from raftcluster.consensus.operations import Operation
from raftcluster.errors import FrameError, Unavailable
from raftcluster.internal import limits
from raftcluster.machine import Inspectable
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.verification.answer import Answer, KeyRange
from raftcluster.verification.report import compare_rows, compare_tables, differing
from raftcluster.verification.table_checker import MARK_BYTES, TableChecker
from raftcluster.verification.verifier import Verifier
from tests.simulation.scripted_cluster import GuardedCluster
from tests.support.builders import make_config, make_greylist
from tests.support.helpers import eventually, no_more_threads
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.parts import backend_of

NODES = ("n1", "n2", "n3")
MARK = bytes(range(MARK_BYTES))


def no_rest(seconds: float) -> None: ...


class ThreeReplicas:
    """Three replicas with their checkers; n1 leads."""

    def __init__(self) -> None:
        self.cluster = GuardedCluster(NODES)
        self.checkers = {node: self._checker(node) for node in NODES}
        self.cluster.elect("n1", ["n2", "n3"])
        self.commands(20)

    def _checker(self, node: str) -> TableChecker:
        replica = self.cluster.nodes[node]
        checker = TableChecker(
            replica.journal.get,
            replica.applier.overlay.image,
            self.cluster.logs[node],
            {"engine": inspect_row},
            no_rest,
            has_consistent_results=lambda: True,
        )
        replica.observer.on_applied = lambda entry, machines: checker.on_applied(entry[1])
        return checker

    def commands(self, count: int) -> None:
        for _ in range(count):
            self.cluster.propose("n1")
        self._settle()

    def mark(self, mark: bytes = MARK) -> None:
        replica = self.cluster.nodes["n1"]
        replica.submit(Operation("history", mark, replica.engine.applied, [[0, ""]]), lambda result, error: None)
        self.cluster.propose("n1")  # right behind it, in an entry of its own
        self._settle()

    def _settle(self) -> None:
        for _ in range(100):
            self.cluster.run_rounds(NODES)
            histories = [self.cluster.history(node) for node in NODES]
            if self.cluster.commands in histories[0] and histories[0] == histories[1] == histories[2]:
                return
        raise AssertionError(f"not settled: {self.cluster.errors}")

    def round(self, wanted: list[KeyRange] | None = None, mark: bytes = MARK) -> dict[str, Answer]:
        answers = {node: Answer() for node in NODES}
        frames = {node: checker.check(mark, wanted) for node, checker in self.checkers.items()}
        for node in NODES:
            answers[node].add(next(frames[node]))
        self.mark(mark)
        for node in NODES:
            for frame in frames[node]:
                answers[node].add(frame)
        assert all(answer.is_complete for answer in answers.values())
        return answers


def test_replicas_with_different_checkpoints_compare_equal() -> None:
    replicas = ThreeReplicas()
    replicas.cluster.compact("n2")
    replicas.commands(10)
    replicas.cluster.compact("n3")
    replicas.cluster.nodes["n3"].checkpoint_now()  # durable, and not yet released
    answers = replicas.round()
    (index,) = {answer.index for answer in answers.values()}
    assert all(replica.engine.applied > index for replica in replicas.cluster.nodes.values()), (
        "they have gone on meanwhile"
    )
    assert {each.table: set(each.nodes.values()) for each in compare_tables(answers, [])} == {
        "engine.ring": {"equal"},
        "history.rows": {"equal"},
    }
    assert {answer.tables["history.rows"][-1].rows for answer in answers.values()} == {31}, "20, 10 and the mark's"
    assert all(answer.entries > 30 and not answer.problems for answer in answers.values())


def test_corrupt_row_on_one_replica_is_detected() -> None:
    replicas = ThreeReplicas()
    for node in NODES:
        replicas.cluster.compact(node)
    key = (7).to_bytes(4)
    replicas.cluster.disks["n2"].tables["history.rows"][key] = b"decayed"
    ring = replicas.cluster.disks["n3"].tables["engine.ring"]
    cut = min(ring)
    ring[cut] = ring[cut][:-1]
    answers = replicas.round()
    odd = {
        each.table: [n for n, state in each.nodes.items() if state != "equal"] for each in compare_tables(answers, [])
    }
    assert odd == {"engine.ring": ["n3"], "history.rows": ["n2"]}
    assert [(each.where, each.key) for each in answers["n3"].problems] == [("engine.ring", cut)]
    wanted = differing(list(answers.values()))
    rows = compare_rows(wanted, replicas.round(wanted, MARK[::-1]), 4_096)
    assert [(each.table, each.key, each.odd) for each in rows] == [
        ("engine.ring", cut, ["n3"]),
        ("history.rows", key, ["n2"]),
    ]


def test_verification_times_out_if_its_log_entry_is_never_applied() -> None:
    replicas = ThreeReplicas()
    frames = replicas.checkers["n1"].check(MARK, None, seconds=0.01)
    assert next(frames) == {"armed": True}
    with pytest.raises(Unavailable, match="did not apply"):
        next(frames)
    replicas.mark()
    assert replicas.checkers["n1"]._armed == {}


class ScriptedStream:
    """A stream from a member that sends these values."""

    def __init__(self, *incoming: Any) -> None:
        self.incoming, self.sent = list(incoming), []  # type: ignore[var-annotated]

    def send(self, value: Any) -> None:
        self.sent.append(value)

    def receive(self, timeout: float) -> Any:
        return self.incoming.pop(0)

    def close(self) -> None: ...

    def abort(self) -> None: ...


@pytest.mark.parametrize(
    "incoming",
    [
        None,
        {},
        {"mark": b"short", "wanted": None},
        {"mark": MARK, "wanted": [["history.rows", b""]]},
        {"mark": MARK, "wanted": [["../rows", b"", None]]},
        {"mark": MARK, "wanted": [["history.rows", b"", None]] * 1_000},
        {"mark": MARK, "wanted": "all"},
    ],
    ids=repr,
)
def test_malformed_verification_request_is_rejected(incoming: Any) -> None:
    stream = ScriptedStream(incoming)
    verifier = Verifier("n2", ThreeReplicas().checkers["n2"], dict, lambda peer: stream, lambda mark, seconds: None)
    with pytest.raises(FrameError):
        verifier.serve(stream)
    assert stream.sent == []


class SilentStream:
    """A member that does not answer until its connection is aborted."""

    def __init__(self) -> None:
        self.ended = threading.Event()

    def send(self, value: Any) -> None: ...

    def receive(self, timeout: float) -> Any:
        assert self.ended.wait(60)
        raise Unavailable("it was ended")

    def close(self) -> None: ...

    def abort(self) -> None:
        self.ended.set()


def test_verification_leaks_no_threads_if_one_fails_to_start() -> None:
    members, silent = {"mx1": "n1", "mx3": "n3"}, SilentStream()
    verifier = Verifier(
        "n2", ThreeReplicas().checkers["n2"], lambda: members, lambda peer: silent, lambda mark, seconds: None
    )
    with no_more_threads(left=1), pytest.raises(RuntimeError):
        list(verifier.steps(60.0))
    eventually(lambda: not [each for each in threading.enumerate() if each.name == "raftcluster-verify"])


def test_canceling_one_verification_does_not_affect_another() -> None:
    """One check ends while the tick thread takes the image for another."""
    other = bytes(MARK_BYTES)
    images: list[int] = []

    def image(index: int) -> Any:
        images.append(index)
        leaving.close()
        raise Unavailable("there is none")

    checker = TableChecker(
        lambda index: (MARK + other, index, 1),
        image,
        ThreeReplicas().cluster.logs["n1"],
        {},
        no_rest,
        has_consistent_results=lambda: True,
    )
    staying, leaving = checker.check(MARK, None), checker.check(other, None)
    assert next(staying) == next(leaving) == {"armed": True}
    checker.on_applied(7)
    assert images == [7]
    with pytest.raises(Unavailable, match="there is none"):
        next(staying)


# --- row inspection


@contextmanager
def populated_host() -> Iterator[LocalHost]:
    """A host with rows in every table of its machines."""
    host = LocalHost([ConfigMachine(), GreylistMachine(), ListsMachine()])
    greylist = make_greylist(host)
    greylist.configure({"delay": 240, "text": "Wait %s s", "auto_allow": 1}, reason="slow")
    for number in range(200):
        sender = "" if number % 5 == 0 else f"s{number % 50}@example.net"
        greylist.check(client=f"192.0.2.{number % 7}", sender=sender, recipient="r@example.org")
        host.now += 60_000
    greylist.lists.add("opt-out", "recipient", "postmaster@example.org", comment="by law", lifetime=86_400)
    for version in (32 * "a", 32 * "b"):
        backend_of(greylist.lists).put_part(version, 0, ["allow", "client-name", ["example.com"], [""]])
    backend_of(greylist.lists).put_file(
        "partners", "", 32 * "a", [["added", [["allow", "client-name", "example.com", ""]], 1]]
    )
    greylist.records.forget(sender_domain="nobody.example")
    host.id = "another-node"
    other = make_greylist(host)
    for number in range(50):
        other.check(client=f"192.0.2.{number % 7}", sender=f"s{number}@example.net", recipient="r@example.org")
    for number in range(30):
        host.propose("config", ["set", f"a/{number % 7}", number, "me", "why", "mx1", None])
    host.propose("config", ["delete", "a/1", "me", "", "mx1", None])
    host.propose("config", ["schema", "b", 1, {"properties": {"size": {"type": "integer"}}}])
    host.propose("config", ["report", "n1", "mx1", 3, "no such file"])
    config = make_config(host, MemoryRows())
    config.set("a/large", "x" * 100_000)
    host.propose("config", ["part", bytes(32), 200_000, 0, bytes(config_limits.CONFIG_PART_BYTES)])  # and is given up
    yield host


def rows_of(host: LocalHost) -> list[tuple[Inspectable, str, bytes, bytes]]:
    found: list[tuple[Inspectable, str, bytes, bytes]] = []
    for name, machine in host.machines.items():
        assert isinstance(machine, Inspectable)
        found += [(machine, t, k, v) for t, rows in host.tables[name].rows.items() for k, v in rows.items()]
    return found


def test_rows_written_by_state_machines_pass_validation() -> None:
    with populated_host() as host:
        rows = rows_of(host)
        assert {(machine.name, table) for machine, table, _, _ in rows} == {  # type: ignore[attr-defined]
            (name, table) for name, machine in host.machines.items() for table in machine.tables
        }
        for machine, table, key, value in rows:
            machine.inspect(table, key, value)


def test_truncated_and_empty_rows_fail_validation() -> None:
    """Exceptions are parts of large values, which have a digest, and index rows, which have no value."""
    with populated_host() as host:
        for machine, table, key, value in rows_of(host):
            for damaged in (b"", value[:-1]):
                if table != "uploads" and (table != "parts" or not damaged):
                    with pytest.raises(Exception):  # noqa: B017 -- whatever the decoder says
                        machine.inspect(table, key, damaged)


def test_greylist_record_under_the_wrong_key_fails_validation() -> None:
    with populated_host() as host:
        records = host.tables["greylist"].rows["records"]
        machine = host.machines["greylist"]
        assert isinstance(machine, Inspectable)
        (one, first), (other, second), *_ = records.items()
        for key, value in ((one, second), (other, first), (one, first[:-1] + b"\0")):
            with pytest.raises(ValueError, match="not that of its triplet"):
                machine.inspect("records", key, value)


@pytest.mark.parametrize("table", ClusterMachine.tables)
def test_malformed_cluster_state_rows_fail_validation(table: str) -> None:
    for value in (b"", b"\x01", b"\x90", b"\xc1"):
        with pytest.raises((FrameError, ValueError, LookupError)):
            ClusterMachine().inspect(table, b"key", value)


def test_verification_does_not_hang_when_all_members_stop_responding(monkeypatch) -> None:
    monkeypatch.setattr(limits, "VERIFY_SECONDS", 0)
    verifier = Verifier("n2", ThreeReplicas().checkers["n2"], lambda: {"mx1": "n1"}, lambda peer: None, lambda *_: None)
    silent = SilentStream()

    def frames(node_id, mark, wanted, on_stream):
        on_stream(silent)
        yield {"armed": True}
        yield silent.receive(60)

    monkeypatch.setattr(verifier, "frames", frames)
    *_, report = verifier.steps(1e7)
    assert [each.reason for each in report.nodes] == ["its answer was not complete in time"]
