"""A stream saturates the network path without building a long queue."""

import socket
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster.errors import Unavailable
from raftcluster.transport import sockets
from raftcluster.transport.send_window import SendWindow
from raftcluster.transport.stream import TlsStream
from tests.support.helpers import eventually


@pytest.mark.slow
@given(st.integers(180_000, 100_000_000), st.floats(0.0001, 0.3))
@settings(max_examples=30)
def test_sender_saturates_the_link_with_little_queueing_delay(bytes_per_second: int, round_trip: float) -> None:
    window = SendWindow()
    acknowledgements: deque[tuple[float, int]] = deque()
    in_flight = 0
    free_at = 0.0
    bytes_of_last_seconds = 0
    for tick in range(10_000):
        now = tick * 0.002
        while acknowledgements and acknowledgements[0][0] <= now:
            in_flight -= acknowledgements.popleft()[1]
        while size := min(window.room(now, in_flight, round_trip), bytes_per_second // 200):
            window.on_written(size)
            in_flight += size
            free_at = max(free_at, now) + size / bytes_per_second
            acknowledgements.append((free_at + round_trip, size))
            if now >= 18:
                bytes_of_last_seconds += size
        assert free_at - now < 0.15
    assert bytes_of_last_seconds > 0.9 * 2 * bytes_per_second


class PlainChannel:
    """Passes bytes on without TLS."""

    def write(self, data: bytes) -> None:
        self.data = data

    def drain(self) -> bytes:
        return self.data


@pytest.fixture
def unread() -> Iterator[TlsStream]:
    """Give a stream whose peer reads nothing."""
    channel: Any = PlainChannel()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        with socket.create_connection(listener.getsockname()) as sock:
            yield TlsStream(sock, channel)


@pytest.fixture
def stalled(unread: TlsStream, monkeypatch: pytest.MonkeyPatch) -> TlsStream:
    """Give a stream whose bytes seem to be held up by the line, and not by the peer."""
    monkeypatch.setattr(sockets, "is_peer_full", lambda sock: False)
    return unread


def test_send_does_not_wait_for_a_slow_reader_if_the_data_fits_in_the_buffer(unread: TlsStream) -> None:
    unread.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)
    assert not sockets.is_peer_full(unread.socket)
    unread.send(bytes(100_000))
    assert sockets.unacknowledged(unread.socket) > 50_000


def test_send_buffer_stays_small_on_a_stalled_stream(stalled: TlsStream) -> None:
    with pytest.raises(Unavailable):
        stalled.send(bytes(1_000_000), timeout=0.1)
    assert sockets.unacknowledged(stalled.socket) < 50_000


def test_aborting_a_stream_interrupts_a_blocked_send(stalled: TlsStream) -> None:
    with ThreadPoolExecutor() as pool:
        sending = pool.submit(stalled.send, bytes(1_000_000))
        eventually(lambda: sockets.unacknowledged(stalled.socket) > 10_000)
        stalled.abort()
        with pytest.raises(Unavailable, match="Broken pipe"):
            sending.result()
