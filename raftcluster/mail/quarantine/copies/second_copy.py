"""Puts a new message on a second host's disk before its `hold` returns. The other hosts fetch it later, see `copies`.

A message is sent once its record is committed, so a member never gets the file of a message that was refused. A stream
of kind `COPY_STREAM` carries one message after the other: [id, size, digest], the chunks, and an empty chunk. The
member answers each with whether its copy is durable. Streams are reused, because a TLS handshake costs more than a
copy.

The nearest member is tried first. If it fails or is silent for a moment, the next one gets the message too. Silence is
measured per member rather than per message, so a member that hangs delays only the holds that first notice it.

A member of 2.0 does not serve that stream. It fetches new messages by itself, so it is polled until it has the file.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import suppress
from typing import Final, NamedTuple

from raftcluster.errors import OutcomeUnknown, RaftclusterError, Unavailable
from raftcluster.extension import MemberLinks, Stream
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.limits import MIB
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.copies.copies import CHUNK_BYTES, Copies
from raftcluster.transport.handover import Handover

COPY_STREAM: Final = "quarantine-copy"
COPY_STREAMS: Final = 64
"""Maximum number of streams on which a host receives new messages. A member that is refused tries another host."""
HEDGE_SECONDS: Final = 0.5
"""Silence of a member after which the next one gets the message too."""
SILENCE_SECONDS: Final = 5.0
"""Silence after which a member counts as hung, so that a hold no longer waits for it."""

log = get_queued_logger("raftcluster.quarantine")

_STREAMS_PER_MEMBER: Final = 8
_SLOW_DISK_BYTES_PER_SECOND: Final = 10 * MIB
"""The rate that determines how much longer than `SILENCE_SECONDS` a member may take to write a large message."""
_IDLE_SECONDS: Final = 300.0
"""How long a host keeps a stream open for the next message."""
_POLL_SECONDS: Final = 0.05
"""Shortest pause between the questions to a member of 2.0. The pause grows with the time spent waiting."""
_REMEDY: Final = "try again, which holds it only once"


class NewMessage(NamedTuple):
    """A message whose record is committed."""

    id: str
    digest: bytes
    content: bytes | bytearray
    """The caller may clear it after the hold, while a slow transfer still reads it. The digest then does not match."""
    is_retry: bool
    """Whether the record is from an earlier hold, so that a member may have the message already."""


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

    def make(self, message: NewMessage, end: float) -> None:
        """Return once another host has the message on its disk, or each of them has failed or hangs.

        In the latter case, `OnlyCopies` raises the alarm. Raises `OutcomeUnknown` if a transfer is still making
        progress at the monotonic time `end`, or if the host is stopping and no linked member has taken the message.
        """
        untried = self._senders_by_preference()
        if not untried:
            return
        patience = SILENCE_SECONDS + len(message.content) / _SLOW_DISK_BYTES_PER_SECOND
        transfers: dict[Future[bool], _Sender] = {}
        try:
            while True:
                silence = min((each.silence() for each in transfers.values()), default=math.inf)
                seconds = (HEDGE_SECONDS if untried else patience) - silence
                if seconds <= 0:
                    if not untried:
                        break
                    sender = untried.pop(0)
                    if transfer := sender.send(message):
                        transfers[transfer] = sender
                    continue
                if (left := min(end, self._latest_end) - time.monotonic()) <= 0:
                    text = "timed out copying the message to a second host"
                    raise OutcomeUnknown(text, subject=message.id, remedy=_REMEDY)
                # The last limit makes this wake up in time if `prepare_to_stop` is called meanwhile.
                seconds = min(seconds, left, limits.QUARANTINE_HOLD_SECONDS)
                for transfer in wait(transfers, seconds, FIRST_COMPLETED).done:
                    if transfer.result():
                        return
                    del transfers[transfer]
        finally:
            for transfer in transfers:
                transfer.cancel()
        # The stop itself may have ended the transfers, and the members cannot fetch from a stopped host later.
        if self._is_host_stopping:
            text = "the node is closing, and no second host has the message"
            raise OutcomeUnknown(text, subject=message.id, remedy=_REMEDY)

    def prepare_to_stop(self) -> None:
        """End every `make` within a hold's usual deadline from now, because a stopping node waits for its holds."""
        self._latest_end = min(self._latest_end, time.monotonic() + limits.QUARANTINE_HOLD_SECONDS)
        self._is_host_stopping = not self._handover.is_changing  # The next node would take care of the copies.

    def serve(self, stream: Stream) -> None:
        """Store the messages that a member sends, until the stream is idle or closed. Runs on the stream's thread."""
        with suppress(Unavailable):
            while self._store_next(stream):
                pass

    def close(self) -> None:
        """Close the streams to the members, and stop the threads. Idempotent."""
        with self._lock:
            self._is_closed = True
            while self._senders:
                self._senders.popitem()[1].close()

    def _store_next(self, stream: Stream) -> bool:
        match stream.receive(_IDLE_SECONDS):
            case [str(message_id), int(size), bytes(digest)] if size <= limits.QUARANTINE_MESSAGE_BYTES:
                stream.send(self._copies.store_sent(stream, message_id, size, digest))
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
                must_poll = COPY_STREAM not in links[peer].hello["streams"]
                self._senders[peer, process] = _Sender(self._links, self._copies, peer, must_poll=must_poll)
            return sorted(
                self._senders.values(),
                key=lambda each: (each.silence() >= HEDGE_SECONDS, each.must_poll, links[each.peer].distance or 0.0),
            )


class _Sender:
    """The transfers to one process of a member. They run on their own threads, because any step may hang."""

    def __init__(self, links: MemberLinks, copies: Copies, peer: str, *, must_poll: bool) -> None:
        self.peer = peer
        self.must_poll = must_poll
        self._links = links
        self._copies = copies
        self._threads = ThreadPool(_STREAMS_PER_MEMBER, "raftcluster-second-copy")
        self._closed = threading.Event()
        self._lock = threading.Lock()
        self._unfinished: set[Future[bool]] = set()
        self._idle_streams: list[Stream] = []
        self._progress_at = 0.0
        # Whether the last transfer has ended in silence.
        self._has_hung = False

    def silence(self) -> float:
        """Return for how many seconds the unfinished transfers have made no progress, or 0 if there are none."""
        return time.monotonic() - self._progress_at if self._unfinished else 0.0

    def send(self, message: NewMessage) -> Future[bool] | None:
        """Start a transfer, whose result says whether the member has the message.

        Return None if the transfer would only queue behind others that hang.
        """
        with self._lock:
            is_blocked = len(self._unfinished) >= _STREAMS_PER_MEMBER and self.silence() >= SILENCE_SECONDS
            if is_blocked or self._closed.is_set():
                return None
            if not self._unfinished:
                # A member that has hung gets only a moment. On a quiet host, each hold would otherwise notice it again.
                self._progress_at = time.monotonic() - (SILENCE_SECONDS - HEDGE_SECONDS if self._has_hung else 0.0)
            transfer = self._threads.submit(self._transfer, message)
            self._unfinished.add(transfer)
        transfer.add_done_callback(self._unfinished.discard)
        return transfer

    def close(self) -> None:
        """Close the idle streams. A transfer that is under way goes on, because its link may only be replaced."""
        with self._lock:
            self._closed.set()
            self._threads.shutdown(wait=False)
            while self._idle_streams:
                self._idle_streams.pop().close()

    def _note_progress(self) -> None:
        self._progress_at = time.monotonic()

    def _transfer(self, message: NewMessage) -> bool:
        try:
            if self.must_poll:
                has_copy = self._wait_until_fetched(message.id)
            else:
                has_copy = (message.is_retry and self._has_file(message.id)) or self._push(message)
        except RaftclusterError as error:
            log.debug("%s has not taken message %s: %s", self._links.label(self.peer), message.id, error)
            has_copy = False
        else:
            if has_copy or not self.must_poll:  # The member has answered.
                self._note_progress()
        self._has_hung = self.silence() >= SILENCE_SECONDS
        return has_copy

    def _has_file(self, message_id: str) -> bool:
        return bool(self._copies.held_by(self.peer, [message_id]))

    def _wait_until_fetched(self, message_id: str) -> bool:
        began = time.monotonic()
        while (waited := time.monotonic() - began) < limits.QUARANTINE_COPY_SECONDS:
            if self._closed.wait(max(_POLL_SECONDS, waited / 4)) or self._copies.presence(message_id) == "absent":
                break
            with suppress(RaftclusterError):  # It may only be serving too many streams.
                if self._has_file(message_id):
                    return True
        return False

    def _push(self, message: NewMessage) -> bool:
        for stream in self._take_idle_streams():
            with suppress(Unavailable):  # The member may have closed it in the meantime.
                return self._push_on(stream, message)
        return self._push_on(self._links.open_stream(self.peer, COPY_STREAM), message)

    def _take_idle_streams(self) -> Iterator[Stream]:
        while True:
            with self._lock:
                if not self._idle_streams:
                    return
                stream = self._idle_streams.pop()
            yield stream

    def _push_on(self, stream: Stream, message: NewMessage) -> bool:
        try:
            stream.send([message.id, len(message.content), message.digest])
            for start in range(0, len(message.content), CHUNK_BYTES):
                if start:  # The kernel takes the first chunk even if the member hangs.
                    self._note_progress()
                if chunk := bytes(message.content[start : start + CHUNK_BYTES]):
                    stream.send(chunk)
            stream.send(b"")
            has_copy = stream.receive() is True
        except BaseException:
            stream.close()
            raise
        with self._lock:
            if self._closed.is_set():
                stream.close()
            else:
                self._idle_streams.append(stream)
        return has_copy
