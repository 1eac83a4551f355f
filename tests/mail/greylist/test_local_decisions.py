"""Local decisions while the cluster does not answer, and their merge."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from raftcluster.errors import MissingPrivilege, RaftclusterError, Removed, StorageFailed, StorageFull, Unavailable
from raftcluster.mail.greylist.explain.explainer import Explainer
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.local import decisions as local_decisions
from raftcluster.mail.greylist.machine.machine import GreylistMachine, read_record
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.settings import Settings, waits_of
from raftcluster.mail.greylist.verdict import Verdict
from tests.support.builders import make_greylist
from tests.support.helpers import eventually, no_more_threads
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.parts import backend_of

DELAY, WINDOW, LIFE = waits_of(Settings())
MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
KEY = bytes.fromhex("60f8c2d327e0326b92d55b72882a61d2")
NO_QUORUM = Unavailable("no quorum")


class Node:
    """One node of a cluster, and its own store."""

    def __init__(self) -> None:
        self.host = LocalHost([GreylistMachine(), ListsMachine()])
        self.rows = MemoryRows()
        self.greylist = make_greylist(self.host, self.rows)
        self.greylist.configure({"on_unavailable": "local"})

    def check(self, **changes: Any) -> Verdict:
        return self.greylist.check(**{**MAIL, "deadline": 60, **changes})

    def record(self) -> Record | None:
        return read_record(self.host.tables["greylist"], KEY)

    def heal_and_wait_for_merge(self) -> None:
        """End the outage, and wait until the node's local records are merged into the cluster."""
        self.host.failure = None
        eventually(
            lambda: self.greylist.stats()["alone"] == 0 and not self.rows.keys(b"greylist/"), what="all is merged"
        )


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setattr(local_decisions, "RETRY_SECONDS", 0.01)
    made = Node()
    yield made
    backend_of(made.greylist).close()


def summary(verdict: Verdict) -> tuple[str, str, bool]:
    return verdict.action, verdict.reason, verdict.degraded


def test_node_without_a_quorum_keeps_greylisting_in_degraded_mode(node: Node) -> None:
    node.host.failure = NO_QUORUM
    began = node.host.now
    first = node.check()
    assert (summary(first), first.seconds_left, first.text) == (
        ("defer", "new", True),
        180,
        "Greylisted, retry in 180 s",
    )
    node.host.now += DELAY - 1
    assert summary(node.check()) == ("defer", "early", True)
    node.host.now += 1
    waited = node.check()
    assert summary(waited) == ("pass", "waited", True)
    assert waited.header is not None
    assert summary(node.check()) == ("pass", "known", True)
    assert node.greylist.stats()["degraded"] == {"pass": 2, "defer": 2}
    explained = node.greylist.explain(**MAIL)
    assert (explained["degraded_here"], explained["alone_first_seen_ms"]) == (4, began)
    assert node.record() is None
    node.heal_and_wait_for_merge()
    assert summary(node.check()) == ("pass", "known", False)
    record = node.record()
    assert record is not None
    assert (record.first, record.passed) == (began, True)
    assert record.counters == ((b"node-1\0\0", 0, 1), (b"node-1*\0", 2, 2)), "counted apart, and not lost"


@pytest.mark.parametrize(
    ("settings", "action"),
    [
        ({"replicate": False, "on_unavailable": "pass"}, "pass"),
        ({"replicate": False, "on_unavailable": "defer"}, "defer"),
        ({"on_unavailable": "local"}, "pass"),
    ],
)
def test_check_is_answered_while_the_disk_hangs(
    node: Node, monkeypatch: pytest.MonkeyPatch, settings: dict[str, Any], action: str
) -> None:
    node.greylist.configure(settings)
    node.host.failure = NO_QUORUM
    thawed = threading.Event()
    monkeypatch.setattr("raftcluster.mail.greylist.stages.overdue.GRACE_SECONDS", 0.01)
    monkeypatch.setattr(node.rows, "write", lambda rows: thawed.wait(30))
    try:
        assert summary(node.check(deadline=0.05)) == (action, "outcome-unknown", True)
    finally:
        thawed.set()


def test_node_uses_existing_greylist_records_after_losing_quorum(node: Node) -> None:
    began = node.host.now
    node.check()
    node.host.failure = NO_QUORUM
    node.host.now += DELAY
    assert summary(node.check()) == ("pass", "waited", True)
    node.heal_and_wait_for_merge()
    record = node.record()
    assert record is not None, "the wait must not restart"
    assert record.first == began, "the wait must not restart"
    assert record.counters == ((b"node-1\0\0", 1, 0), (b"node-1*\0", 0, 1))


def test_delay_started_during_an_outage_continues_after_recovery(node: Node) -> None:
    node.host.failure = NO_QUORUM
    node.check()
    node.host.now += DELAY - 1000
    node.heal_and_wait_for_merge()
    assert summary(node.check()) == ("defer", "early", False)
    node.host.now += 1000
    assert summary(node.check()) == ("pass", "waited", False)


def test_merging_records_after_a_partition_keeps_the_earliest_attempt(node: Node) -> None:
    """Both the isolated node and the cluster see the triplet. The earlier first attempt wins."""
    node.host.failure = NO_QUORUM
    began = node.host.now
    node.check()
    node.host.now += 60_000
    other = make_greylist(node.host)
    node.host.failure = None
    node.host.id = "node-2"
    assert other.check(**MAIL).reason in ("new", "early")
    node.heal_and_wait_for_merge()
    node.host.now = began + DELAY
    assert other.check(**MAIL).reason == "waited"


def test_deleted_record_stays_deleted_after_a_partition_heals(node: Node) -> None:
    node.check()
    node.host.now += DELAY
    node.check()
    node.host.failure = NO_QUORUM
    node.host.now += 1000
    assert node.check().reason == "known"
    node.host.now += 1000
    command = ["forget", {"triplet": KEY}, "admin", "elsewhere", ""]
    node.host.entry("greylist", [command])  # on the other side
    node.heal_and_wait_for_merge()
    assert summary(node.check()) == ("defer", "new", False)


def test_merge_does_not_restore_expired_records(node: Node) -> None:
    node.host.failure = NO_QUORUM
    node.check()
    node.host.now += WINDOW
    node.heal_and_wait_for_merge()
    assert node.record() is None
    assert summary(node.check()) == ("defer", "new", False)


def test_records_created_without_a_quorum_are_replicated_after_a_restart(node: Node) -> None:
    node.host.failure = NO_QUORUM
    node.check()
    backend_of(node.greylist).close()
    assert node.rows.keys(b"greylist/") == [b"greylist/" + KEY]
    node.greylist = make_greylist(node.host, node.rows)
    assert node.greylist.stats()["alone"] == 1
    node.heal_and_wait_for_merge()
    assert node.record() is not None


def test_large_backlog_of_local_records_is_merged_after_an_outage(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_decisions, "ROWS_MAX", 7)
    node.host.failure = NO_QUORUM
    for number in range(40):
        node.check(sender=f"s{number}x@example.net")
    assert node.greylist.stats()["alone"] == 40
    node.heal_and_wait_for_merge()
    assert node.greylist.stats()["records"] == 40


def test_record_update_during_a_merge_is_not_lost(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.host.failure = NO_QUORUM
    node.check()
    held: list[Callable[[], None]] = []
    submit = node.host.submit

    def late(machine: str, command: Any, callback: Any, **options: Any) -> None:
        held.append(lambda: submit(machine, command, callback, **options))

    monkeypatch.setattr(node.host, "submit", late)
    eventually(lambda: len(held) == 1)
    node.host.now += 1000
    monkeypatch.setattr("raftcluster.mail.greylist.stages.overdue.GRACE_SECONDS", 60.0)
    assert node.check(deadline=0.05).reason == "early"
    node.host.failure = None
    monkeypatch.setattr(node.host, "submit", submit)
    held[0]()
    node.heal_and_wait_for_merge()
    record = node.record()
    assert record is not None
    assert record.counters == ((b"node-1*\0", 2, 0),)


@pytest.mark.parametrize("how", ["acheck", "submit"])
def test_async_checks_are_answered_locally_without_a_quorum(node: Node, how: str) -> None:
    node.host.failure = NO_QUORUM
    if how == "acheck":
        assert summary(asyncio.run(node.greylist.acheck(**MAIL))) == ("defer", "new", True)
        return
    answers: list[tuple[Verdict | None, RaftclusterError | None, str]] = []
    node.greylist.submit(lambda v, e: answers.append((v, e, threading.current_thread().name)), **MAIL)
    eventually(lambda: len(answers) == 1)
    ((verdict, error, thread),) = answers
    assert verdict is not None
    assert error is None
    assert summary(verdict) == ("defer", "new", True)
    assert thread == "raftcluster-greylist", "no disk is waited for on the tick thread"


def test_disk_writes_are_batched_during_an_outage(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.host.failure = NO_QUORUM
    node.check()
    writes: list[int] = []
    entered, leave = threading.Event(), threading.Event()
    write = node.rows.write

    def slow(rows: Any) -> None:
        writes.append(len(rows))
        entered.set()
        assert leave.wait(60)
        write(rows)

    monkeypatch.setattr(node.rows, "write", slow)
    answers: list[Verdict | None] = []
    for number in range(50):
        node.greylist.submit(lambda v, _: answers.append(v), **{**MAIL, "sender": f"s{number}x@example.net"})
        assert entered.wait(60)
    leave.set()
    eventually(lambda: len(answers) == 50)
    assert writes[0] < 50
    assert len(writes) <= 3


def test_mail_is_deferred_when_the_disk_is_full(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node.check()
    node.host.now += DELAY

    def full(_: Any) -> None:
        raise StorageFull("no space")

    with monkeypatch.context() as patched:
        patched.setattr(node.rows, "write", full)
        node.host.failure = NO_QUORUM
        for _ in range(3):
            assert summary(node.check()) == ("defer", "unavailable", True)
    assert caplog.text.count("cannot decide locally") == 1
    assert summary(node.check()) == ("pass", "waited", True)


def test_local_record_table_is_bounded(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_decisions, "KEPT_MAX", 3)
    node.host.failure = NO_QUORUM
    verdicts = [node.check(sender=f"s{number}x@example.net") for number in range(5)]
    assert [verdict.reason for verdict in verdicts] == ["new", "new", "new", "unavailable", "unavailable"]
    node.host.now += DELAY
    assert node.check(sender="s0x@example.net").reason == "waited"


def test_mail_is_deferred_if_both_cluster_and_local_store_are_unavailable(node: Node) -> None:
    node.host.failure = NO_QUORUM
    assert summary(make_greylist(node.host).check(**MAIL)) == ("defer", "unavailable", True)
    backend_of(node.greylist).close()
    assert summary(node.check()) == ("defer", "unavailable", True)


def test_privacy_mode_stores_no_addresses_in_local_records(node: Node) -> None:
    node.greylist.configure({"privacy": True})
    node.host.failure = NO_QUORUM
    node.check()
    assert b"example" not in b"".join(node.rows.rows.values())
    node.host.now += 1000
    node.heal_and_wait_for_merge()
    assert summary(node.check()) == ("defer", "early", False)


def test_training_mode_accepts_new_senders_during_an_outage(node: Node) -> None:
    node.greylist.configure({"training": True})
    node.host.failure = NO_QUORUM
    verdict = node.check()
    assert (summary(verdict), verdict.training) == (("pass", "new", True), True)


def test_auto_allowed_client_is_accepted_without_a_quorum(node: Node) -> None:
    node.greylist.configure({"auto_allow": 1})
    node.check()
    node.host.now += DELAY
    node.check()
    backend_of(node.greylist).allowed_clients.refresh()
    node.host.failure = NO_QUORUM
    assert summary(node.check(sender="new@example.net")) == ("pass", "client", True)


@pytest.mark.parametrize(("was_dropped", "reason"), [(False, "client"), (True, "new")])
def test_explain_agrees_with_a_check_about_an_auto_allowed_client_without_a_quorum(
    node: Node, monkeypatch: pytest.MonkeyPatch, was_dropped: bool, reason: str
) -> None:
    node.greylist.configure({"auto_allow": 1})
    node.check()
    node.host.now += DELAY
    node.check()
    backend_of(node.greylist).allowed_clients.refresh()
    if was_dropped:  # The client must then pass once more before the node treats it as allowed.
        node.greylist.configure({"auto_allow": 2})
        node.check(sender="other@example.net")
        node.greylist.configure({"auto_allow": 1})
    node.host.failure = NO_QUORUM
    monkeypatch.setattr(Explainer, "_is_cut_off", lambda self: True)
    mail = {**MAIL, "sender": "new@example.net"}
    assert node.greylist.explain(**mail)["rule"] == node.check(**mail).reason == reason


@pytest.mark.parametrize(
    "error", [MissingPrivilege("may not be read"), StorageFailed("the disk broke"), Removed("gone")]
)
def test_mail_is_deferred_while_local_storage_is_failing(
    node: Node, monkeypatch: pytest.MonkeyPatch, error: RaftclusterError
) -> None:
    node.greylist.configure({"replicate": False})

    def refuse(_: Any) -> None:
        raise error

    with monkeypatch.context() as patched:
        patched.setattr(node.rows, "write", refuse)
        assert summary(node.check()) == summary(node.check()) == ("defer", "unavailable", True)
    assert summary(node.check()) == ("defer", "new", False)


def test_stopped_node_keeps_its_local_records(node: Node) -> None:
    """A record that cannot be merged now is still valid, and is merged after the next start."""
    node.host.failure = NO_QUORUM
    node.check()
    for error in (StorageFailed("the disk broke"), Removed("gone")):
        node.host.failure = error
        before = node.host.proposals
        eventually(lambda before=before: node.host.proposals > before + 1, what="merging is tried")  # type: ignore[misc]
        assert len(node.rows.keys(b"greylist/")) == 1, "only what the cluster itself refuses is dropped"
    node.heal_and_wait_for_merge()
    assert node.record() is not None


def test_corrupt_local_record_is_dropped_without_affecting_others(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    node.host.failure = NO_QUORUM
    for number in range(3):
        node.check(sender=f"s{number}x@example.net")
    backend_of(node.greylist).close()  # Ensures that no running merge has read the intact rows.
    cut, odd, _ = keys = node.rows.keys(b"greylist/")
    node.rows.rows[cut] = node.rows.rows[cut][:20]
    node.rows.rows[odd] = node.rows.rows[odd][:-3] + b"xxx"
    node.greylist = make_greylist(node.host, node.rows)
    node.heal_and_wait_for_merge()
    assert caplog.text.count("is damaged; dropping it") == 2
    records = node.host.tables["greylist"].scan("records")
    assert [key for key, _ in records] == [keys[2].removeprefix(b"greylist/")], "the others are merged"


def test_callback_exception_does_not_stop_the_worker(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    node.greylist.configure({"replicate": False})

    def fail(*_: Any) -> None:
        raise ZeroDivisionError

    node.greylist.submit(fail, **MAIL)
    eventually(lambda: "a caller's callback failed" in caplog.text)
    assert node.check().reason == "new", "its time stands still"


def test_checks_are_answered_while_the_worker_thread_cannot_start(node: Node) -> None:
    """Regression: the first caller got the system's error, and later callers blocked forever."""
    node.host.failure = NO_QUORUM
    with no_more_threads():
        assert summary(node.check()) == ("defer", "unavailable", True)
    answers: list[Verdict | None] = []
    node.greylist.submit(lambda verdict, _: answers.append(verdict), **MAIL)
    eventually(lambda: answers, what="it is decided")
    assert answers[0] is not None
    assert summary(answers[0]) == ("defer", "new", True)


def test_corrupt_record_does_not_hang_checks_during_an_outage(node: Node) -> None:
    """Regression: reading the row killed the decision thread, and later callers blocked forever."""
    node.check()
    rows = node.host.tables["greylist"].rows["records"]
    rows[KEY] = rows[KEY][:20]
    node.host.failure = NO_QUORUM
    for sender, reason in (("a@example.net", "unavailable"), ("other@example.net", "new")):
        answers: list[Verdict | None] = []
        node.greylist.submit(lambda verdict, _: answers.append(verdict), **{**MAIL, "sender": sender})  # noqa: B023
        eventually(lambda: answers, what="it is answered")  # noqa: B023
        assert answers[0] is not None
        assert summary(answers[0]) == ("defer", reason, True)
