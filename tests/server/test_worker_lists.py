"""A worker passes a list of mails as a list, and each mail gets the answer that it would get as a single check."""

import asyncio
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from enum import StrEnum
from random import Random

import pytest

from raftcluster import Mail, OutcomeUnknown, Rejected, Unavailable, Worker, WorkerServer
from raftcluster.calls import protocol
from raftcluster.calls.conversation import PendingList
from raftcluster.calls.protocol import LIST_ITEMS
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.internal.throttling.deadline_queue import MIN_IN_FLIGHT
from raftcluster.mail.greylist.extension import GreylistExtension
from raftcluster.mail.greylist.stages.sliced_list import LIST_IN_FLIGHT
from raftcluster.mail.greylist.verdict import WITHOUT_SETTINGS
from raftcluster.server import client_connection
from tests.support.builders import log_verdicts_to
from tests.support.held_node import HeldNode
from tests.support.helpers import SEED, eventually
from tests.support.local_node import LocalNode
from tests.support.parts import backend_of
from tests.support.raw_client import RawClient

pytestmark = pytest.mark.usefixtures("real_nodes")

PATIENT = 60.0
CHECK_MANY = "greylist.check_many"
MAIL = Mail(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
EXEMPT = MAIL._replace(spf_pass=True)
"""A mail that only the node can exempt."""


class Address(StrEnum):
    ANNA = "anna@example.org"


class Server(WorkerServer):
    """A started server that counts the requests by name."""

    def __init__(self, node, path):
        super().__init__(node, path)
        self.requests = Counter()
        self.start()

    def _on_request(self, connection, message):
        self.requests[message.method] += 1
        super()._on_request(connection, message)


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def serve(stack, tmp_path):
    return lambda node, name="w", **more: stack.enter_context(closing(Server(node, tmp_path / name, **more)))


@pytest.fixture
def node(stack):
    node = HeldNode()
    stack.callback(backend_of(node.greylist).close)
    return node


@pytest.fixture
def server(node, serve):
    return serve(node)


@pytest.fixture
def worker(server):
    with Worker(server.path) as worker:
        yield worker


@pytest.fixture(params=["threads", "asyncio"])
def check_many(request):
    if request.param == "threads":
        return lambda host, mails, deadline=PATIENT: host.greylist.check_many(mails, deadline=deadline)
    return lambda host, mails, deadline=PATIENT: asyncio.run(host.greylist.acheck_many(mails, deadline=deadline))


@pytest.fixture
def in_thread(worker, stack):
    pool = stack.enter_context(ThreadPoolExecutor())
    return pool.submit


@pytest.fixture
def answered(monkeypatch):
    """The indexes of the mails whose answers have reached a worker."""
    indexes = []
    put = PendingList.put

    def put_and_note(pending, answer):
        put(pending, answer)
        indexes.extend(answer.indexes)

    monkeypatch.setattr(PendingList, "put", put_and_note)
    return indexes


def mails(count):
    return [MAIL._replace(recipient=f"b@d{number}.example") for number in range(count)]


def columns(count, deadline=PATIENT):
    fields = [MAIL.client, MAIL.sender, MAIL.recipient, None, None, False, False, ""]
    return [*([each] * count for each in fields), deadline]


def random_mail(random):
    domain = f"d{random.randrange(40)}.example"
    return Mail(
        client=random.choice(["192.0.2.7", "198.51.100.1", "2001:db8::1", "::ffff:192.0.2.9"]),
        client_name=random.choice([None, "", "unknown", f"mail.{domain}"]),
        sender=random.choice(["", f"a@{domain}", f"A+b@{domain}".encode(), b"\xe9@b", "\udce9@b", Address.ANNA]),
        recipient=random.choice([f"b@{domain}", b"\xff@example.org", "postmaster@example.org", "ü@example.org"]),
        instance=random.choice([None, None, "1", "2"]),
        authenticated=random.choice([False, False, False, 0, None, "anna"]),
        spf_pass=random.random() < 0.1,
        helo=random.choice(["", domain]),
    )


@pytest.mark.slow
@pytest.mark.parametrize("text", ["Later", "Later, %r"])
def test_worker_and_node_give_and_log_the_same_verdicts_for_random_lists(serve, stack, check_many, text):
    random = Random(SEED)
    nodes = reference, served = LocalNode(), LocalNode()
    logs = [], []
    for node, log in zip(nodes, logs, strict=True):
        node.greylist.configure({"text": text, "auto_allow": 0})
        log_verdicts_to(node.greylist, lambda *entry, log=log: log.append(entry))
    worker = stack.enter_context(Worker(serve(served).path))
    reasons = set()
    for count in (1, 2, 300, LIST_ITEMS, LIST_ITEMS + 1, 7, LIST_IN_FLIGHT + 1):
        batch = [random_mail(random) for _ in range(count)]
        expected = reference.greylist.check_many(batch, deadline=PATIENT)
        assert check_many(worker, batch) == expected
        reasons.update(each.reason for each in expected)
        for node in nodes:
            node.host.now += 100_000
    assert reasons >= {"new", "early", "waited", "known", "authenticated", "spf"}
    assert Counter(logs[1]) == Counter(
        (mail._replace(authenticated=bool(mail.authenticated)), verdict, "worker") for mail, verdict, _ in logs[0]
    )


def test_list_takes_one_request_for_each_slice(node, server, worker, check_many):
    node.resume()
    verdicts = check_many(worker, mails(LIST_ITEMS + 1))
    assert [each.text for each in verdicts] == [f"d{number}.example" for number in range(LIST_ITEMS + 1)]
    assert server.requests == {CHECK_MANY: 2}
    assert server.stats()["checks"] == LIST_ITEMS + 1


@pytest.mark.parametrize(
    "bad",
    [
        None,
        tuple(MAIL),
        MAIL._replace(client="no address"),
        MAIL._replace(client=["192.0.2.7"]),
        MAIL._replace(sender=None),
        MAIL._replace(recipient=""),
        MAIL._replace(recipient=b""),
        MAIL._replace(client_name=7),
        MAIL._replace(instance=7),
        MAIL._replace(pool="example.net"),
    ],
)
def test_invalid_mail_rejects_the_whole_list_as_at_the_node(node, server, worker, check_many, bad):
    batch = [*[MAIL] * LIST_ITEMS, MAIL, bad, bad]
    with pytest.raises(Rejected, match=rf"^mails\[{LIST_ITEMS + 1}\]") as at_node:
        check_many(node, batch)
    with pytest.raises(Rejected) as at_worker:
        check_many(worker, batch)
    assert at_worker.value.as_dict() == at_node.value.as_dict()
    assert not server.requests


def test_helo_may_be_bytes_or_none_but_nothing_else(node, worker, check_many):
    helos = []
    log_verdicts_to(node.greylist, lambda mail, *_: helos.append(mail.helo))
    check_many(worker, [EXEMPT._replace(helo=each) for each in (b"mx\xff", None, "mx")])
    assert helos == ["mx\\xff", "", "mx"]
    with pytest.raises(Rejected, match=r"^mails\[1\]: helo"):
        check_many(worker, [MAIL, MAIL._replace(helo=0)])


@pytest.mark.slow
def test_list_larger_than_a_frame_degrades_only_a_mail_that_is_too_large_by_itself(node, worker, check_many):
    node.resume()
    large, too_large = (MAIL._replace(helo="x" * (limits.REQUEST_FRAME_BYTES // part)) for part in (2, 1))
    verdicts = check_many(worker, [large, too_large, EXEMPT, large])
    assert [each.reason for each in verdicts] == ["new", FrameError.code, "spf", "new"]
    assert worker._client.connection()._shared.pending == 0


@pytest.mark.slow
def test_only_unanswered_mails_are_repeated_after_a_restart(
    node, server, serve, worker, check_many, in_thread, answered
):
    result = in_thread(check_many, worker, [MAIL, EXEMPT, *mails(2)])
    eventually(lambda: len(node.commands) == 3 and answered)
    server.close()
    restarted = serve(LocalNode())
    assert [each.reason for each in result.result(PATIENT)] == ["new", "spf", "new", "new"]
    assert restarted.stats()["checks"] == 3


def test_answered_mails_keep_their_verdicts_if_the_node_never_returns(node, server, check_many, in_thread, answered):
    with Worker(server.path, patience=0) as worker:
        result = in_thread(check_many, worker, [MAIL, EXEMPT, MAIL])
        eventually(lambda: len(node.commands) == 2 and answered)
        server.close()
        assert [(each.action, each.reason) for each in result.result(PATIENT)] == [
            ("defer", OutcomeUnknown.code),
            ("pass", "spf"),
            ("defer", OutcomeUnknown.code),
        ]


def test_list_gets_degraded_verdicts_while_a_callback_blocks_the_connection(worker, monkeypatch):
    monkeypatch.setattr("raftcluster.calls.node_connection.GRACE_SECONDS", 0.0)
    barrier = threading.Barrier(2, timeout=PATIENT)
    worker.greylist.submit(
        lambda *_: (barrier.wait(), barrier.wait()),
        client=MAIL.client,
        sender="",
        recipient="b@c",
        spf_pass=True,
        deadline=PATIENT,
    )
    barrier.wait()
    verdicts = worker.greylist.check_many([MAIL, MAIL._replace(authenticated=True)], deadline=0.01)
    barrier.wait()
    assert [each.reason for each in verdicts] == [OutcomeUnknown.code, "authenticated"]


def test_ctrl_c_reaches_the_caller_of_a_long_list_when_no_thread_can_start(worker, monkeypatch):
    interrupts = [KeyboardInterrupt]
    decide_alone = worker.greylist._checker._decide_alone

    def refuse(_):
        raise RuntimeError("can't start new thread")

    def interrupt_once(*arguments):
        if interrupts:
            raise interrupts.pop()
        return decide_alone(*arguments)

    monkeypatch.setattr(worker.greylist._checker, "_decide_alone", interrupt_once)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        with pytest.raises(KeyboardInterrupt):
            worker.greylist.check_many(mails(LIST_IN_FLIGHT + 1))


def test_worker_decides_and_the_node_logs_nothing_while_the_settings_are_unknown(node, worker, check_many, monkeypatch):
    monkeypatch.setattr(GreylistExtension, "knows_settings", lambda _: False)
    monkeypatch.setattr(backend_of(node.greylist).watch, "_overdue", lambda _: WITHOUT_SETTINGS)
    monkeypatch.setattr("raftcluster.mail.greylist.backend.node_seconds", lambda _: 0.0)
    undecided, exempt = check_many(worker, [MAIL, EXEMPT])
    assert (undecided.reason, undecided.text, exempt.reason) == (Unavailable.code, "example.org", "spf")
    assert node.logged == [exempt]


@pytest.mark.slow
def test_unanswered_mails_of_a_list_count_toward_the_workers_limit(node, worker, in_thread, answered):
    half = limits.WORKER_PENDING // 2
    result = in_thread(asyncio.run, worker.greylist.acheck_many([MAIL, EXEMPT] * half, deadline=PATIENT))
    eventually(lambda: len(answered) == half)
    with pytest.raises(Unavailable, match=f"{half} calls are pending"):
        worker.greylist.submit_many(lambda *_: None, mails(half + 1))
    assert asyncio.run(worker.acall("config.keys")) == []
    node.resume()
    assert not any(each.degraded for each in result.result(PATIENT))
    assert worker._client.connection()._shared.pending == worker._client.connection()._shared.room.in_flight == 0


@pytest.mark.slow
def test_list_is_admitted_whole_although_the_limit_is_low(node, worker, in_thread):
    worker._client.connection()._shared.room._limit = MIN_IN_FLIGHT  # As after an overload.
    result = in_thread(asyncio.run, worker.greylist.acheck_many(mails(2 * LIST_ITEMS), deadline=PATIENT))
    eventually(lambda: len(node.commands) == 2 * LIST_ITEMS)
    node.resume()
    assert not any(each.degraded for each in result.result(PATIENT))


@pytest.mark.slow
def test_long_list_advances_when_its_slices_are_answered_in_uneven_parts(node, worker, check_many):
    node.resume()
    batch = [*[EXEMPT] * (LIST_ITEMS - 1), MAIL] * 6
    assert not any(each.degraded for each in check_many(worker, batch))


@pytest.mark.slow
def test_node_stops_reading_from_a_connection_whose_lists_reach_the_limit(node, server, worker):
    lists = limits.WORKER_PENDING // LIST_ITEMS
    with RawClient(server.path) as raw:
        for number in range(1, lists + 1):
            raw.send([number, CHECK_MANY, columns(LIST_ITEMS), None])
        eventually(lambda: len(node.commands) == limits.WORKER_PENDING)
        raw.send([lists + 1, "config.keys", {}, None])
        assert worker.greylist.check_many([EXEMPT])[0].reason == "spf"
        assert "config.keys" not in server.requests
        node.resume()
        eventually(lambda: "config.keys" in server.requests)


def test_node_refuses_further_lists_of_one_frame(server, monkeypatch):
    monkeypatch.setattr(client_connection, "LISTED_ITEMS", 4)
    with RawClient(server.path) as raw:
        raw.send(*([number, CHECK_MANY, columns(3), None] for number in (1, 2, 3)))
        number, kind, error = raw.receive()
    assert (number, kind, error["code"]) == (3, protocol.ERROR, Unavailable.code)


@pytest.mark.parametrize(
    "arguments",
    [
        {},
        columns(0),
        columns(LIST_ITEMS + 1),
        columns(1)[1:],
        columns(1, deadline=float("nan")),
        [["192.0.2.7"] * 2, *columns(1)[1:]],
        [[7], *columns(1)[1:]],
        ["x", *columns(1)[1:]],
    ],
    ids=range(8),
)
def test_malformed_list_is_refused_without_disconnecting(server, arguments):
    with RawClient(server.path) as raw:
        raw.send([1, CHECK_MANY, arguments, None], [2, "config.keys", {}, None])
        number, kind, error = raw.receive()
        assert (number, kind, error["code"]) == (1, protocol.ERROR, FrameError.code)
        assert raw.receive() == [2, protocol.VALUE, []]
