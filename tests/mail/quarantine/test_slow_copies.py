"""A copy that advances is not given up, is sent only once, and raises no alarm."""

import io
import itertools
import smtplib
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from raftcluster import Envelope, Node, OutcomeUnknown, Unavailable
from raftcluster.internal.concurrency import jobs
from raftcluster.mail.quarantine import limits, store, uploads
from raftcluster.mail.quarantine.copies import copies, only_copies, second_copy
from raftcluster.mail.quarantine.lmtp import LMTP
from raftcluster.testing import Cluster
from raftcluster.transport.stream import TlsStream
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.quarantine_nodes import HOLDING, file_of, message

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LIMIT_SECONDS = 3.0
"""Every limit on a copy is set to this. The link makes progress many times within it."""
LINES = 16_000
"""The lines of a message of 1 MB, which the slow link cannot carry before the test lets it."""


class SlowLink:
    """Lets each stream take its chunks at a trickle, until `speed_up` is called."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.carried = io.BytesIO()
        self._is_fast = threading.Event()
        receive = TlsStream.receive

        def receive_slowly(stream: TlsStream, *timeout: float) -> Any:
            value = receive(stream, *timeout)
            if isinstance(value, bytes):
                self._is_fast.wait(len(value) / 20_000)
                self.carried.write(value)
            return value

        monkeypatch.setattr(TlsStream, "receive", receive_slowly)

    def speed_up(self) -> None:
        self._is_fast.set()


@pytest.fixture
def two(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(only_copies, "QUARANTINE_SEARCH_SECONDS", 0.2)
    monkeypatch.setattr(only_copies, "HAND_OVER_SECONDS", 0.0)
    with Cluster(2, **HOLDING) as cluster:
        eventually(lambda: all(cluster[n].status()["quarantine"]["to_fetch"] == 0 for n in (0, 1)))
        monkeypatch.setattr(second_copy, "SILENCE_SECONDS", LIMIT_SECONDS)
        monkeypatch.setattr(limits, "QUARANTINE_COPY_SECONDS", LIMIT_SECONDS)
        monkeypatch.setattr(jobs, "HANG_SECONDS", LIMIT_SECONDS)
        monkeypatch.setitem(LMTP.__init__.__kwdefaults__, "timeout", LIMIT_SECONDS)
        yield cluster


@pytest.fixture
def link(two: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowLink]:
    slow = SlowLink(monkeypatch)
    yield slow
    slow.speed_up()


def hold_by_call(handle: Any, content: bytes) -> str:
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    return str(handle.quarantine.hold(envelope, content, deadline=LIMIT_SECONDS))


def hold_by_lmtp(node: Node, content: bytes) -> str:
    host, _, port = node.status()["quarantine"]["address"].rpartition(":")
    with smtplib.LMTP(host, int(port), local_hostname="mx") as lmtp:
        lmtp.ehlo()
        lmtp.mail("a@example.net")
        lmtp.rcpt("b@example.org")
        code, reply = lmtp.data(content)
    if code != 250:
        raise smtplib.SMTPDataError(code, reply)
    return reply.split()[-1].decode()


def outlast_all_limits(two: Cluster, holds: list[Future[str]]) -> None:
    end = time.monotonic() + 2.5 * LIMIT_SECONDS

    def has_lasted() -> bool:
        assert not [each.result() for each in holds if each.done()]
        assert not [
            code for n in (0, 1) for code in two[n].status()["alarms"] if code in ("background", "quarantine-copies")
        ]
        return time.monotonic() > end

    eventually(has_lasted)


def test_copies_that_advance_outlast_every_limit(two: Cluster, link: SlowLink, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(second_copy, "_STREAMS_PER_MEMBER", 2)  # Some wait for a stream,
    monkeypatch.setattr(uploads, "QUARANTINE_LOADED_BYTES", 1)  # and some for memory.
    ways: list[Callable[[bytes], str]] = [
        partial(hold_by_lmtp, two[0]),
        partial(hold_by_call, two[0]),
        partial(hold_by_call, two.worker(0)),
        partial(hold_by_call, two.client(0)),
    ]
    contents = [message("slow", LINES) for _ in ways]
    with ThreadPoolExecutor(len(ways)) as pool:
        holds = [pool.submit(way, content) for way, content in zip(ways, contents, strict=True)]
        try:
            outlast_all_limits(two, holds)
        finally:
            link.speed_up()
        assert [file_of(two[1], each.result()).read_bytes() for each in holds] == contents
    assert link.carried.tell() < sum(map(len, contents)) + 1_000


def test_retry_waits_for_the_copy_that_is_under_way(two: Cluster, link: SlowLink) -> None:
    content = message("slow", LINES)
    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(hold_by_call, two[0], content)
        eventually(link.carried.tell)
        retry = pool.submit(hold_by_call, two[0], content)
        eventually(lambda: link.carried.tell() > 60_000)
        link.speed_up()
        assert file_of(two[1], retry.result()).read_bytes() == content
        assert first.result() == retry.result()
    assert link.carried.tell() < len(content) + 1_000


def test_copy_is_sent_again_if_its_stream_is_lost(two: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    receive = TlsStream.receive
    chunks = itertools.count()

    def lose_the_third_chunk(stream: TlsStream, *timeout: float) -> Any:
        value = receive(stream, *timeout)
        if isinstance(value, bytes) and value and next(chunks) == 2:
            raise Unavailable("connection lost")
        return value

    monkeypatch.setattr(copies.Copies, "_fetch", lambda self: None)
    monkeypatch.setattr(TlsStream, "receive", lose_the_third_chunk)
    content = message("interrupted", LINES)
    assert file_of(two[1], hold_by_call(two[0], content)).read_bytes() == content


def test_bytes_of_other_messages_do_not_hide_a_hung_disk(two: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    ended = threading.Event()
    replace_file = store.replace_file

    def write(path: Any, content: bytes) -> None:
        if path == file_of(two[1], path.name):
            ended.wait()
        replace_file(path, content)

    monkeypatch.setattr(store, "replace_file", write)
    monkeypatch.setattr(second_copy, "SILENCE_SECONDS", LIMIT_SECONDS / 2)
    link = SlowLink(monkeypatch)
    with ThreadPoolExecutor(1) as pool:
        try:
            long = pool.submit(hold_by_call, two[0], message("slow", LINES))
            eventually(link.carried.tell)
            assert hold_by_lmtp(two[0], message("short"))
            assert not long.done()
        finally:
            link.speed_up()
            ended.set()


def test_stop_does_not_wait_for_a_copy_that_advances(
    two: Cluster, link: SlowLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(second_copy, "STOP_SECONDS", 0.2)
    with ThreadPoolExecutor(2) as pool:
        by_lmtp = pool.submit(hold_by_lmtp, two[0], message("slow", 4 * LINES))
        by_worker = pool.submit(hold_by_call, two.worker(0), message("slow", 4 * LINES))
        eventually(lambda: len(list(file_of(two[0], "").glob("[0-9a-f]*"))) == 2 and link.carried.tell() > 60_000)
        two.stop(0)
        with pytest.raises(smtplib.SMTPException):  # Postfix keeps the message, and tries again.
            by_lmtp.result(PATIENCE_SECONDS)
        with pytest.raises(OutcomeUnknown):
            by_worker.result(PATIENCE_SECONDS)
