"""Non-blocking sending and receiving over an established link. Runs on the tick thread.

Messages are dicts. Control frames are lists: `[PING, stamp]`, `[PONG, stamp]`, `[RELINK]`.
"""

import contextlib
import time
from collections import deque
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.transport import frames, sockets
from raftcluster.transport.ports import Event, LinkInfo, Message
from raftcluster.transport.trust import PeerConnection

PING: Final = 0
PONG: Final = 1
RELINK: Final = 2
"""Control frame that asks the side that dialed to open a new link with the current certificates."""

READ_BYTES: Final = 256 * limits.KIB
_WRITE_BYTES: Final = 256 * limits.KIB
"""Maximum number of bytes encrypted in one call, because TLS never shrinks a buffer once it has grown."""
_DELAYED_ACK_SECONDS: Final = 0.050
"""Upper bound on how long a kernel delays its ACK, even if the receiving process is busy."""


def line_round_trip(kernel: sockets.RoundTrips, ping: float | None) -> float:
    """Return the round-trip time of the network path in seconds, excluding delays caused by busy processes.

    This is usually the kernel's minimum RTT. However, the kernel keeps that value for minutes after a route has changed
    or a queue has built up, so the current RTT is used when it is higher than a delayed ACK can explain.
    """
    present = kernel.smoothed if ping is None else min(kernel.smoothed, ping)
    return present if present > kernel.least + _DELAYED_ACK_SECONDS else kernel.least


class Link:
    """A link to one peer, which takes ownership of an authenticated connection.

    `flush`, `receive` and `sweep` raise `OSError` or `RaftclusterError` when the link has failed.
    """

    def __init__(self, connection: PeerConnection) -> None:
        self.connection = connection
        self.peer = connection.certificate.subject.node_id
        self.since = time.monotonic()
        self.heard = self.since
        self.confirmed = 0.0
        """Monotonic time when the last answered ping was sent. The peer was still running after that time."""
        self.blocked = False
        """Whether the kernel's send buffer is full."""
        self.relink_asked = False
        """Whether the peer has sent a `RELINK` that the mesh has not handled yet."""
        self.pending = False
        """Whether `receive` left messages in memory for its next call. epoll does not report such messages."""
        self._stream = connection.stream
        self._socket = connection.stream.socket
        self._channel = connection.stream.channel
        self._decoder = connection.stream.decoder
        self._unread = deque(connection.stream.take_unread())
        self._socket.setblocking(False)
        self.descriptor = self._socket.fileno()
        self._queue: deque[bytes | memoryview] = deque()
        self.queued = 0
        """Number of bytes accepted by `send` but not yet handed to the kernel."""
        self._encrypted = memoryview(b"")
        self._pinged_at = 0.0
        self._asked_at = 0.0  # When the first ping after `heard` was sent, if there has been one.
        # When the first part of the current incomplete frame arrived, or None if there is no such frame.
        self._begun: float | None = None
        self._round_trip: float | None = None
        self._distance: float | None = None
        self.line_round_trip = 0.0
        """Current round-trip time of the network path in seconds, or 0 if the kernel does not report it."""
        self._measure()

    def send(self, frame: bytes) -> bool:
        """Queue a frame. Returns False, and drops the frame, if the queue is full."""
        if self.queued + len(frame) > limits.LINK_QUEUE_BYTES:
            return False
        self._queue.append(frame)
        self.queued += len(frame)
        return True

    def flush(self) -> None:
        """Write until the queue is empty or the kernel's buffer is full (`blocked`)."""
        while self.queued:
            if not self._encrypted:
                self._encrypt()
            try:
                sent = self._socket.send(self._encrypted, sockets.NO_SIGNAL)
            except BlockingIOError:
                self.blocked = True
                return
            self._encrypted = self._encrypted[sent:]
            self.queued -= sent
        self.blocked = False

    def receive(self, scratch: memoryview, events: list[Event], now: float) -> None:
        """Append the received messages to `events`.

        One call processes at most `LINK_BURST_MESSAGES` messages and about `LINK_BURST_BYTES`. If `pending` is set
        afterward, call it again without waiting.
        """
        while self._unread:
            self._handle(self._unread.popleft(), events)
        channel = self._channel
        decoder = self._decoder
        bytes_left = limits.LINK_BURST_BYTES
        messages_left = limits.LINK_BURST_MESSAGES
        may_have_more = True
        self.pending = False
        while True:
            if decoder.unfinished:
                for value in decoder.values():
                    self._handle(value, events)
                    self._begun = None
                    messages_left -= 1
                    if messages_left <= 0:
                        self.heard = now
                        self.pending = True
                        return
            if not channel.is_drained and (count := channel.read_into(decoder.room())):
                decoder.advance(count)
                continue
            if not may_have_more or bytes_left <= 0:
                self.pending = may_have_more
                break
            try:
                count = self._socket.recv_into(scratch)
            except BlockingIOError:
                break
            if count == 0:
                raise ConnectionResetError("the connection has ended")
            self.heard = now
            channel.feed(scratch[:count])
            bytes_left -= count
            may_have_more = count == len(scratch)
        self._begun = (self._begun or now) if decoder.unfinished else None

    def is_receiving(self, now: float) -> bool:
        """Return True while parts of an incomplete frame keep arriving."""
        return self._begun is not None and now - self.heard < limits.STALL_SECONDS

    def sweep(self, now: float) -> None:
        """Send a ping if one is due. Raises `TimeoutError` if the link is silent or a frame takes too long."""
        if now - self.heard > limits.LINK_IDLE_SECONDS:
            raise TimeoutError(f"silent for {limits.LINK_IDLE_SECONDS} s")
        if self._begun is not None and now - self._begun > limits.FRAME_SECONDS:
            raise TimeoutError(f"a frame was not complete within {limits.FRAME_SECONDS} s")
        self._decoder.trim()
        if now - self._pinged_at >= limits.PING_SECONDS:
            self._ping(now)

    def probe(self, since: float) -> bool:
        """Return True if the peer has answered a ping that was sent at or after the time `since`.

        If no such ping was sent yet, send one.
        """
        if self._pinged_at < since:
            self._ping(since)
        return self.confirmed >= since

    def silence(self, now: float) -> float:
        """Return how many seconds the peer has been silent despite being pinged, or 0 if it is not silent.

        The time counts from the first ping that was sent after the last byte arrived.
        """
        return now - self._asked_at if self._asked_at > self.heard else 0.0

    def _ping(self, now: float) -> None:
        self._pinged_at = now
        stamp = time.monotonic()
        if self._asked_at <= self.heard:
            self._asked_at = stamp
        self.send(frames.encode([PING, stamp]))

    def _measure(self) -> None:
        if (kernel := sockets.round_trips(self._socket)) is not None:
            self._distance = kernel.least
            self.line_round_trip = line_round_trip(kernel, self._round_trip)

    def ask_relink(self) -> None:
        """Ask the peer, which dialed this link, to open a new one."""
        self.send(frames.encode([RELINK]))

    def close(self) -> None:
        """Close the connection, dropping unread and unsent messages. Idempotent."""
        self._queue.clear()
        self.queued = 0
        if not self._encrypted:  # Otherwise the TLS close alert would land in the middle of a record.
            self._channel.end()
            with contextlib.suppress(OSError):  # Without the alert, the peer sees the end of the TCP connection.
                self._socket.send(self._channel.drain(), sockets.NO_SIGNAL)
        self._socket.close()

    def info(self, now: float) -> LinkInfo:
        """Return the link's state. May be called from any thread."""
        return LinkInfo(
            peer=self.peer,
            address=self._stream.address,
            dialled=self.connection.dialled,
            age=now - self.since,
            generation=self.connection.certificate.subject.generation,
            own_generation=self.connection.own_generation,
            round_trip=self._round_trip,
            queued=self.queued,
            hello=self.connection.hello,
            distance=self._distance,
            line_round_trip=self.line_round_trip,
        )

    def _encrypt(self) -> None:
        """Encrypt up to `_WRITE_BYTES` of the queue. Small frames share TLS records, and a large frame is split."""
        first = self._queue.popleft()
        if len(first) > _WRITE_BYTES:
            view = memoryview(first)
            first = view[:_WRITE_BYTES]
            rest = view[_WRITE_BYTES:]
            self._queue.appendleft(rest)
        batch = [first]
        size = len(first)
        while self._queue and size + len(self._queue[0]) <= _WRITE_BYTES:
            frame = self._queue.popleft()
            size += len(frame)
            batch.append(frame)
        self._channel.write(first if len(batch) == 1 else b"".join(batch))
        self._encrypted = memoryview(self._channel.drain())
        self.queued += len(self._encrypted) - size

    def _handle(self, value: Value, events: list[Event]) -> None:
        if type(value) is dict:
            events.append(Message(self.peer, value))
            return
        match value:
            case [int(kind), float(stamp)] if kind == PING:
                self.send(frames.encode([PONG, stamp]))
            case [int(kind), float(stamp)] if kind == PONG:
                self.confirmed = stamp
                self._round_trip = max(0.0, time.monotonic() - stamp)
                self._measure()
            case [int(kind)] if kind == RELINK:
                self.relink_asked = True
            case _:
                raise FrameError(f"neither a message nor a control frame: {value!r:.80}", subject="frame")
