"""Copies: every host's store follows the cluster's records. It fetches what it lacks, and deletes what has no record.

Messages stay out of the Raft log. They travel on a stream of the kind `QUARANTINE`, which carries one request: a list of
[id, size]. The answer has the chunks of each message in turn, then an empty one; that alone for a message that the member lacks.
Only the digest in the record makes a copy valid.

New records are found at the end of the table of expiries, so a round costs what has arrived since the last one. A survey reads
that table's keys from the beginning: at the start, when a member has linked, and every few minutes.
"""

from __future__ import annotations

import hashlib
import io
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import BinaryIO, Final

from raftcluster import limits
from raftcluster.apis.quarantine.api import id_at
from raftcluster.background import Background
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.host import Host
from raftcluster.machine import ReadTables
from raftcluster.machines.common import NUMBER
from raftcluster.machines.quarantine.machine import EXPIRIES, NAME, STATES, Content, UnknownMessage, read_message
from raftcluster.quarantine.store import MessageStore
from raftcluster.transport.handshake import INSTANCE, QUARANTINE
from raftcluster.transport.mesh import Mesh
from raftcluster.transport.stream import Stream

log = logging.getLogger("raftcluster.quarantine")

_CHUNK_BYTES: Final = 256 * limits.KIB
_ROWS: Final = 100
"""Of one read on the tick thread, and of one request."""
_REST_SECONDS: Final = 0.002
"""Between two such reads: checks of mail go first."""
_GATHER_SECONDS: Final = 0.1
"""Between two rounds, so that a burst of messages shares one stream."""


class Copies(Background):
    """Keeps `store` in line with the records, and sends its messages to other members. Thread: any but the tick thread."""

    def __init__(self, host: Host, mesh: Mesh, store: MessageStore) -> None:
        super().__init__("copies")
        self._host, self._mesh, self._store = host, mesh, store
        self._streams: set[Stream] = set()
        self._cursor = b""
        """The latest expiry of a message that was seen. All have one lifetime, so later captures sort after it."""
        self._wanted: set[str] = set()
        """The messages that each round asks for."""
        self._postponed: set[str] = set()
        """The recent ones that no member had at the last survey."""
        self.overdue: list[str] = []
        """The recent messages that were asked for in vain, and should be here by now."""
        self._orphans: dict[str, float] = {}
        """Id -> the monotonic time at which its file was first found without a record."""
        self.trouble = ""
        """The reason why the store has refused the last copy."""
        host.on_apply(NAME, lambda index: self.wake())

    def close(self) -> None:
        """End the transfers and the thread. Idempotent."""
        self._closed.set()
        for stream in self._streams.copy():
            stream.abort()
        super().close()

    def open(self, ident: str) -> BinaryIO:
        """An `OpenMessage` that replaces a missing or damaged file first. Raises `Unavailable` when no member has the message."""
        own = None
        with suppress(OSError), self._store.open(ident) as file:
            own = file.read(limits.QUARANTINE_MESSAGE_BYTES)
        content = self._host.query(NAME, lambda tables, now: read_message(tables, now, bytes.fromhex(ident))).content
        if own is not None and _is_intact(content, own):
            return io.BytesIO(own)
        for peer in self._sources():
            for _, message in self._download(peer, [content], on_failure=lambda: None):
                with suppress(RaftclusterError):  # A full store does not prevent a release.
                    self._put(ident, message)
                return io.BytesIO(message)
        if own is not None:
            return io.BytesIO(own)  # The caller reports the damage.
        raise Unavailable(
            "the message is neither on this host nor on a member that answers",
            subject=ident,
            remedy=f"start {content.node}, which has captured it, with --quarantine, and try again",
        )

    def serve(self, stream: Stream) -> None:
        """Answer a member's request. Thread: the stream's."""
        request = stream.receive()
        for item in request if isinstance(request, list) else ():
            match item:
                case [str(ident), int(left)]:
                    with suppress(OSError, RaftclusterError), self._store.open(ident) as file:
                        while left > 0 and (chunk := file.read(min(left, _CHUNK_BYTES))):
                            stream.send(chunk)
                            left -= len(chunk)
            stream.send(b"")

    def _run(self) -> None:
        next_survey, known = 0.0, set[tuple[str, str]]()
        while not self._closed.wait(_GATHER_SECONDS):
            self._wake.clear()
            sources = {*self._sources().items()}
            try:
                if time.monotonic() >= next_survey or sources - known:
                    self._survey()
                    next_survey = time.monotonic() + limits.QUARANTINE_SURVEY_SECONDS
                else:
                    self._find_lacking(self._cursor)
                    self._fetch()
                self.overdue = sorted(_recent(self._wanted | self._postponed, limits.QUARANTINE_COPY_SECONDS))
                known = sources
            except RaftclusterError as error:
                log.debug("the copies of held messages have to wait: %s", error)
                self._closed.wait(limits.QUARANTINE_RETRY_SECONDS)
            if not self._closed.is_set():
                self._wake.wait(limits.QUARANTINE_RETRY_SECONDS)

    def _survey(self) -> None:
        """Compare all records with all files."""
        files, self._postponed = self._store.ids(), set()
        recorded = self._find_lacking(b"")
        with suppress(Unavailable):  # Without a quorum nothing is deleted, but copies are still made.
            self._sweep([ident for ident in files if ident not in recorded])
        if self._fetch():
            if self._wanted and self._sources():
                log.warning("%d held messages are on no member that is linked", len(self._wanted))
            self._postponed = _recent(self._wanted)
            self._wanted.clear()  # There may be 100,000 after a restore: they wait for the next survey.
            self.trouble = ""

    def _find_lacking(self, start: bytes) -> set[str]:
        """Add to `_wanted` what is recorded from the expiry `start` on and not stored; the ids of all those records."""
        recorded: set[str] = set()
        while True:
            keys = self._host.query(NAME, partial(_read_expiries, start))
            expiries = {key[NUMBER.size :].hex(): key[: NUMBER.size] for key in keys}
            lacking = {ident for ident in expiries if ident not in self._store}
            wanted = {each.reference for each in self._contents(lacking - self._wanted)} | (lacking & self._wanted)
            self._wanted |= wanted
            self._cursor = max(
                [self._cursor, *(expiries[ident] for ident in expiries if ident in wanted or ident not in lacking)]
            )
            recorded.update(expiries)
            if len(keys) < _ROWS:
                return recorded
            start = keys[-1] + b"\0"
            self._rest()

    def _fetch(self) -> bool:
        """Ask the members for `_wanted`, newest first. True if all have answered, and the store has taken what they had."""
        failed: set[str] = set()
        for ids in self._batches(sorted(self._wanted, reverse=True)):
            contents = self._contents(ident for ident in ids if ident not in self._store)
            self._wanted -= {*ids} - {each.reference for each in contents}
            for peer in self._sources():
                if peer not in failed and (asked := [each for each in contents if each.reference in self._wanted]):
                    for ident, message in self._download(peer, asked, partial(failed.add, peer)):
                        try:
                            self._put(ident, message)
                        except RaftclusterError:
                            self._wanted.clear()  # The next survey tries again.
                            return False
                        self._wanted.discard(ident)
        return not failed

    def _sweep(self, ids: Sequence[str]) -> None:
        """Delete those of these files that have been without a record for long enough."""
        orphans, grace = {}, limits.QUARANTINE_ORPHAN_SECONDS
        for batch in self._batches(ids):
            written_before = time.time() - grace
            read, deadline = partial(_read_unrecorded, batch), limits.QUARANTINE_RETRY_SECONDS
            for ident in self._host.query(NAME, read, consistency="linearizable", deadline=deadline):
                orphans[ident] = self._orphans.get(ident, time.monotonic())
                if time.monotonic() - orphans[ident] >= grace:
                    self._store.remove(ident, written_before=written_before)
        self._orphans = orphans

    def _sources(self) -> dict[str, str]:
        """The linked members that send messages: id -> the process, as its hello names it."""
        hellos = {peer: link.hello for peer, link in self._mesh.links().items()}
        return {peer: str(each.get(INSTANCE)) for peer, each in hellos.items() if QUARANTINE in each.get("streams", ())}

    def _download(
        self, peer: str, contents: Sequence[Content], on_failure: Callable[[], None]
    ) -> Iterator[tuple[str, bytes]]:
        """Id and bytes of those messages of which the member has an intact copy."""
        try:
            with closing(self._mesh.open_stream(peer, QUARANTINE)) as stream:
                self._streams.add(stream)
                try:
                    self._rest(0)
                    stream.send([[each.reference, each.size] for each in contents])
                    for content in contents:
                        message = _receive(stream, content.size)
                        if _is_intact(content, message):
                            yield content.reference, message
                        elif message:
                            log.warning("%s has a damaged copy of message %s", stream.label, content.reference)
                finally:
                    self._streams.discard(stream)
        except RaftclusterError as error:
            log.debug("no messages from %s: %s", self._mesh.label(peer), error)
            on_failure()

    def _put(self, ident: str, message: bytes) -> None:
        try:
            self._store.put(ident, message)
        except RaftclusterError as error:
            self.trouble = f"messages of other hosts are not copied: {error}"
            raise
        self.trouble = ""

    def _contents(self, ids: Iterable[str]) -> list[Content]:
        ids = list(ids)
        return self._host.query(NAME, partial(_read_contents, ids)) if ids else []

    def _batches(self, ids: Sequence[str]) -> Iterator[Sequence[str]]:
        for start in range(0, len(ids), _ROWS):
            self._rest()
            yield ids[start : start + _ROWS]

    def _rest(self, seconds: float = _REST_SECONDS) -> None:
        if self._closed.wait(seconds):
            raise Unavailable("the node is closed", subject=self._host.name)


def _recent(ids: Iterable[str], least_age: float = 0.0) -> set[str]:
    """Those of the last day. Older ones raise no alarm: after the loss of all disks it would last for a month."""
    first, last = (id_at(int((time.time() - age) * 1000)) for age in (limits.QUARANTINE_MISSED_SECONDS, least_age))
    return {ident for ident in ids if first < ident < last}


def _read_expiries(start: bytes, tables: ReadTables, now: int) -> list[bytes]:
    return [key for key, _ in tables.scan(EXPIRIES, start, limit=_ROWS)]


def _read_unrecorded(ids: Sequence[str], tables: ReadTables, now: int) -> list[str]:
    return [ident for ident in ids if tables.get(STATES, bytes.fromhex(ident)) is None]


def _read_contents(ids: Sequence[str], tables: ReadTables, now: int) -> list[Content]:
    """The records with these ids, without those of an embedding program, which keeps its messages itself."""
    found = []
    for ident in ids:
        with suppress(UnknownMessage):
            found.append(read_message(tables, now, bytes.fromhex(ident)).content)
    return [each for each in found if each.reference == each.id.hex()]


def _receive(stream: Stream, size: int) -> bytes:
    message = bytearray()
    while (chunk := stream.receive()) != b"":
        if not isinstance(chunk, bytes) or len(message) + len(chunk) > size:
            raise Unavailable("the answer is not the message that was asked for", subject=stream.label)
        message += chunk
    return bytes(message)


def _is_intact(content: Content, message: bytes) -> bool:
    return hashlib.sha256(message).digest() == content.digest
