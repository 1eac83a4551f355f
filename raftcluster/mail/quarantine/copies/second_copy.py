"""Puts a new message on a second host's disk before its `hold` returns. The other hosts fetch it later, see `copies`.

A message is sent once its record is committed, so a member never gets the file of a message that was refused. A stream
of kind `COPY_STREAM` carries one message after the other: [id, size, digest], the chunks, and an empty chunk. The
member confirms each chunk with the number of bytes that it has so far, and then answers whether its copy is durable.
Streams are reused, because a TLS handshake costs more than a copy.

Only these confirmations judge a transfer, so it may take any time, and only silence is limited. The nearest member is
tried first. If it fails or is silent for a moment, the next one gets the message too.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftcluster.errors import OutcomeUnknown, RaftclusterError, Unavailable
from raftcluster.extension import MemberLinks, Stream
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.limits import KIB, MIB
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.waiting.call_progress import REPORT_SECONDS, note_progress
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.copies.copies import Copies
from raftcluster.transport.handover import Handover
from raftcluster.transport.send_window import SendWindow

COPY_STREAM: Final = "quarantine-confirmed-copy"
UNCONFIRMED_STREAM: Final = "quarantine-copy"
"""The kind that 3.0 uses, which has no confirmations."""
COPY_STREAMS: Final = 64
"""Maximum number of streams on which a host receives new messages. A member that is refused tries another host."""
HEDGE_SECONDS: Final = 0.5
"""Silence of a member after which the next one gets the message too."""
SILENCE_SECONDS: Final = 5.0
"""Silence after which a member counts as hung, so that a hold no longer waits for it."""
STOP_SECONDS: Final = 5.0
"""How long a stopping node waits for its transfers, even if they advance."""

log = get_queued_logger("raftcluster.quarantine")

_STREAMS_PER_MEMBER: Final = 8
_LARGE_BYTES: Final = 64 * KIB
_LARGE_AT_ONCE: Final = 3
"""Maximum number of large messages that travel to a member at once.

Each stream has some bytes in flight however thin the link is, and more streams would crowd out the Raft messages. A
single one would leave a lossy link mostly idle.
"""
_ATTEMPTS: Final = 3
"""Number of new streams on which a message is tried. A congested link can lose one while the member is up."""
_SLOW_DISK_BYTES_PER_SECOND: Final = 10 * MIB
"""The rate that determines how much longer than `SILENCE_SECONDS` a member may take to write a large message."""
_IDLE_SECONDS: Final = 300.0
"""How long a host keeps a stream open for the next message."""
_AHEAD_SECONDS: Final = 1.0
"""A transfer may be ahead of the confirmations by as many bytes as were confirmed in this time.

It exceeds any round trip, so it does not limit the speed. It keeps the buffers on the way from filling up, and the
sender thus from blocking in a write while confirmations are waiting to be read.
"""
_LEAST_CHUNK_BYTES: Final = 4 * KIB
_MOST_CHUNK_BYTES: Final = 256 * KIB
_REMEDY: Final = "try again, which holds it only once"


class NewMessage(NamedTuple):
    """A message whose record is committed."""

    id: str
    digest: bytes
    content: bytes | bytearray
    """The caller may clear it after the hold, while a slow transfer still reads it. The digest then does not match."""
    is_retry: bool
    """Whether the record is from an earlier hold, so that a member may have the message already."""


@dataclass(eq=False, slots=True)
class _Transfer:
    """One message on its way to one member."""

    message: NewMessage
    result: Future[bool] = field(init=False)
    """Whether the member has the message on its disk."""
    arrived_at: float | None = None
    """The monotonic time at which the member confirmed the last byte. It has been writing the message since."""


class SecondCopy:
    """Sends this host's new messages to another host, and stores those that others send. Thread-safe."""

    def __init__(self, links: MemberLinks, copies: Copies, handover: Handover) -> None:
        self._links = links
        self._copies = copies
        self._handover = handover
        self._lock = threading.Lock()
        # By member id and process, so that a restarted member does not count as hung.
        self._senders: dict[tuple[str, str], _Sender] = {}
        self._is_closed = False
        self._latest_end = math.inf
        self._is_host_stopping = False

    def make(self, message: NewMessage, end: float, deadline: float) -> None:
        """Return once another host has the message on its disk, or each of them has failed or hangs.

        In the latter case, `OnlyCopies` raises the alarm. This calls `note_progress` while a transfer advances.

        Raises `OutcomeUnknown` if the monotonic time `end` has passed and no transfer has advanced for `deadline`
        seconds, or if the host is stopping and no linked member has taken the message.
        """
        untried = self._senders_by_preference()
        if not untried:
            return
        transfers: dict[_Transfer, _Sender] = {}
        noted_at = time.monotonic()
        try:
            while untried or transfers:
                advanced_at = max((sender.advanced_at(each) for each, sender in transfers.items()), default=-math.inf)
                if advanced_at > noted_at:
                    noted_at = advanced_at
                    end = max(end, advanced_at + deadline)
                    note_progress()
                now = time.monotonic()
                seconds = advanced_at + (HEDGE_SECONDS if untried else _patience(transfers)) - now
                if seconds <= 0:
                    if not untried:
                        break
                    sender = untried.pop(0)
                    if transfer := sender.send(message):
                        transfers[transfer] = sender
                    continue
                if (left := min(end, self._latest_end) - now) <= 0:
                    text = "timed out copying the message to a second host"
                    raise OutcomeUnknown(text, subject=message.id, remedy=_REMEDY)
                wait([each.result for each in transfers], min(seconds, left, REPORT_SECONDS), FIRST_COMPLETED)
                for transfer in [each for each in transfers if each.result.done()]:
                    if transfer.result.result():
                        return
                    del transfers[transfer]
        finally:
            for transfer in transfers:
                transfer.result.cancel()
        # The stop itself may have ended the transfers, and the members cannot fetch from a stopped host later.
        if self._is_host_stopping:
            text = "the node is closing, and no second host has the message"
            raise OutcomeUnknown(text, subject=message.id, remedy=_REMEDY)

    def advanced_at(self) -> float:
        """Return the monotonic time at which any transfer last advanced."""
        return max((each.confirmed_at for each in self._senders.copy().values()), default=-math.inf)

    def prepare_to_stop(self) -> None:
        """End every `make` within `STOP_SECONDS` from now, because a stopping node waits for its holds."""
        self._latest_end = min(self._latest_end, time.monotonic() + STOP_SECONDS)
        self._is_host_stopping = not self._handover.is_changing  # The next node would take care of the copies.

    def serve(self, stream: Stream, *, confirms: bool = True) -> None:
        """Store the messages that a member sends, until the stream is idle or closed. Runs on the stream's thread."""
        with suppress(Unavailable):
            while self._store_next(stream, confirms):
                pass

    def close(self) -> None:
        """Close the streams to the members, and stop the threads. Idempotent."""
        with self._lock:
            self._is_closed = True
            while self._senders:
                self._senders.popitem()[1].close()

    def _store_next(self, stream: Stream, confirms: bool) -> bool:
        match stream.receive(_IDLE_SECONDS):
            case [str(message_id), int(size), bytes(digest)] if size <= limits.QUARANTINE_MESSAGE_BYTES:
                on_chunk = stream.send if confirms else None
                stream.send(self._copies.store_sent(stream, message_id, size, digest, on_chunk))
                return True
        return False

    def _senders_by_preference(self) -> list[_Sender]:
        """Return a sender for each linked member that keeps mail."""
        links = self._links.links()
        linked = {(peer, process) for peer, process in self._copies.sources().items() if peer in links}
        with self._lock:
            if self._is_closed:
                raise OutcomeUnknown("the node is closing", subject="quarantine", remedy="try again")
            for key in self._senders.keys() - linked:
                self._senders.pop(key).close()
            for peer, process in linked - self._senders.keys():
                kind = COPY_STREAM if COPY_STREAM in links[peer].hello["streams"] else UNCONFIRMED_STREAM
                self._senders[peer, process] = _Sender(self._links, self._copies, peer, kind)
            return sorted(
                self._senders.values(),
                key=lambda each: (each.silence() >= HEDGE_SECONDS, links[each.peer].distance or 0.0),
            )


def _patience(transfers: Iterable[_Transfer]) -> float:
    """Return the silence after which a hold gives up these transfers. A member can confirm nothing while it writes."""
    writing = (len(each.message.content) for each in transfers if each.arrived_at is not None)
    return SILENCE_SECONDS + max(writing, default=0) / _SLOW_DISK_BYTES_PER_SECOND


class _Sender:
    """The transfers to one process of a member. They run on their own threads, because any step may hang."""

    def __init__(self, links: MemberLinks, copies: Copies, peer: str, kind: str) -> None:
        self.peer = peer
        self.confirmed_at = -math.inf
        """The monotonic time from which the member's silence counts, on all of its streams together."""
        self._kind = kind
        self._links = links
        self._copies = copies
        self._threads = ThreadPool(_STREAMS_PER_MEMBER, "raftcluster-second-copy")
        self._large_turns = threading.Semaphore(_LARGE_AT_ONCE)
        self._is_closed = False
        self._lock = threading.Lock()
        self._unfinished: set[_Transfer] = set()
        self._idle_streams: list[Stream] = []

    def advanced_at(self, transfer: _Transfer) -> float:
        """Return the monotonic time at which a transfer last advanced.

        Transfers share the link and queue for the streams, so the bytes of any of them count for all. They say nothing
        about the member's disk, though, and so do not count for a message that has arrived.
        """
        return self.confirmed_at if transfer.arrived_at is None else transfer.arrived_at

    def silence(self) -> float:
        """Return the longest time for which an unfinished transfer has not advanced, or 0 if there is none."""
        now = time.monotonic()
        return now - min(map(self.advanced_at, self._unfinished.copy()), default=now)

    def send(self, message: NewMessage) -> _Transfer | None:
        """Start a transfer. Return None if it would only queue behind others that hang."""
        with self._lock:
            now = time.monotonic()
            is_queued = len(self._unfinished) >= _STREAMS_PER_MEMBER
            if self._is_closed or (is_queued and now - self.confirmed_at >= SILENCE_SECONDS):
                return None
            if all(each.arrived_at is not None for each in self._unfinished.copy()) and not is_queued:
                self.confirmed_at = now  # The member has had nothing to confirm.
            earlier = [each.result for each in self._unfinished.copy() if each.message.id == message.id]
            transfer = _Transfer(message)
            transfer.result = self._threads.submit(self._run, transfer, earlier)
            self._unfinished.add(transfer)
        transfer.result.add_done_callback(lambda _: self._unfinished.discard(transfer))
        self._copies.note_sending(self.peer, message.id, transfer.result)
        return transfer

    def close(self) -> None:
        """Close the idle streams. A transfer that is under way goes on, because its link may only be replaced."""
        with self._lock:
            self._is_closed = True
            self._threads.shutdown(wait=False)
            while self._idle_streams:
                self._idle_streams.pop().close()

    def _run(self, transfer: _Transfer, earlier: list[Future[bool]]) -> bool:
        message = transfer.message
        wait(earlier)  # A retry must not compete for the link with the attempt that its caller has given up.
        try:
            has_copy = bool(message.is_retry and self._copies.held_by(self.peer, [message.id]))
            if not has_copy:
                with self._large_turns if len(message.content) > _LARGE_BYTES else nullcontext():
                    has_copy = self._push(transfer)
        except RaftclusterError as error:
            log.debug("%s has not taken message %s: %s", self._links.label(self.peer), message.id, error)
            return False
        self.confirmed_at = time.monotonic()
        return has_copy

    def _push(self, transfer: _Transfer) -> bool:
        """Send a message, and again if its stream is lost. A member that is down refuses the next stream."""
        attempts = _ATTEMPTS
        while True:
            with self._lock:
                stream = self._idle_streams.pop() if self._idle_streams else None
            if stream is None:  # An idle one does not count, because the member may have closed it in the meantime.
                attempts -= 1
                stream = self._links.open_stream(self.peer, self._kind)
                self.confirmed_at = time.monotonic()  # The member has answered the hello.
            try:
                return self._push_on(stream, transfer)
            except Unavailable as error:
                if not attempts or transfer.arrived_at is not None:
                    raise
                log.debug("message %s is sent again: %s", transfer.message.id, error)

    def _push_on(self, stream: Stream, transfer: _Transfer) -> bool:
        try:
            self._send_message(stream, transfer.message)
            transfer.arrived_at = time.monotonic()
            has_copy = stream.receive() is True
        except BaseException:
            stream.close()
            raise
        with self._lock:
            if self._is_closed:
                stream.close()
            else:
                self._idle_streams.append(stream)
        return has_copy

    def _send_message(self, stream: Stream, message: NewMessage) -> None:
        """Send a message, and return once the member has confirmed all of it."""
        stream.send([message.id, len(message.content), message.digest])
        window = SendWindow()
        sent = 0
        confirmed = 0
        has_more = True
        while has_more or confirmed < sent:
            # The window grows with the speed, so that chunks are large on a fast link, and frequent on a slow one.
            room = min(window.room(time.monotonic(), sent - confirmed, _AHEAD_SECONDS), _MOST_CHUNK_BYTES)
            if has_more and room >= _LEAST_CHUNK_BYTES:
                if chunk := bytes(message.content[sent : sent + room]):
                    stream.send(chunk)
                    window.on_written(len(chunk))
                    sent += len(chunk)
                if not (has_more := sent < len(message.content)):
                    stream.send(b"")
                continue
            # For a member of 3.0, we rely on `send`, which keeps pace with the acknowledgments of the member's TCP.
            count = stream.receive() if self._kind == COPY_STREAM else sent - (sent - confirmed) // 2
            if type(count) is not int or not confirmed < count <= sent:
                raise Unavailable("the answer is not a confirmation", subject=stream.label)
            confirmed = count
            self.confirmed_at = time.monotonic()
