"""Merges the mail logs of several nodes by time while they are being read.

Each node's log is read by its own thread, which stays at most a few pages ahead of the merge. Existing entries are
merged in order of time, according to each node's clock. When following the logs, new entries are sorted within a window
of `HOLD_SECONDS`. A node that does not answer delays the merge of existing entries only until the request to it fails,
and is reported once. When following, the node is retried, and reported again when it recovers. Lines are merged and
passed to clients unparsed, because parsing would take ten times as long and compete with greylist checks for the GIL.

Wire protocol, on a connection of kind `logs`: the request {"after", "since", "wait"} is answered with {"lines", "last",
"end", "oldest"} or {"error"}. Requests may be repeated until an error ends the connection. `after` is the number of the
last entry that was read, so nothing is lost or repeated when a connection breaks or a node restarts.
"""

from __future__ import annotations

import contextlib
import heapq
import threading
import time
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from operator import itemgetter
from queue import Empty, Full, Queue
from typing import Final, NamedTuple

from raftcluster.calls.call import SocketCall
from raftcluster.codec import Value
from raftcluster.errors import FrameError, RaftclusterError, Unavailable
from raftcluster.internal import limits as core_limits
from raftcluster.mail.maillog import limits
from raftcluster.mail.maillog.entry import GREYLISTING, MailLogEntry, parse, time_of
from raftcluster.mail.maillog.files import LogPage
from raftcluster.transport.ports import MessageStream

LINES: Final = SocketCall("logs.lines", workers=False, right="change", is_stream=True)
"""The call that streams the merged log, which `remote_reading` parses."""
MAILLOG_IDLE_SECONDS: Final = 900.0
"""Idle timeout for a stream on which a member reads this node's log. Long, because a person may be using a pager."""


FROM_THE_END: Final = -1
"""Value of `after` that requests only the entries written after the request."""
WAIT_SECONDS: Final = 5.0
"""Maximum time that a node waits for new entries before it answers."""
ANSWER_SECONDS: Final = 10.0
"""Timeout for a member's response, on top of the time that the request allows it to wait for new entries."""
RETRY_SECONDS: Final = 1.0
HOLD_SECONDS: Final = 0.5
PAGES: Final = 2
"""Number of pages read ahead from each node."""
BATCH: Final = 256

Source = Callable[[int, float, float], LogPage]
"""Called with `(after, since, wait)` to get a node's next page. Raises `RaftclusterError` if there is no answer."""


class Logged(NamedTuple):
    """An entry and the name of its node."""

    node: str
    entry: MailLogEntry


class Notice(NamedTuple):
    """A notice that a node has stopped answering, and why. An empty `reason` means that it has recovered."""

    node: str
    reason: str


class Batch(NamedTuple):
    """A batch of mail log entries in order, with any notices about node availability since the previous batch."""

    entries: list[Logged]
    notices: list[Notice]


class LineBatch(NamedTuple):
    """A `Batch` before it is parsed."""

    lines: bytes
    """Concatenated lines, each consisting of a node's name, a tab, and a line of its log."""
    notices: list[Notice]

    def to_value(self) -> dict[str, Value]:
        """Return the batch as plain values, for sending to a client."""
        return {"lines": self.lines, "notices": [[*each] for each in self.notices]}

    def parsed(self) -> Batch:
        """Parse the lines into a `Batch`, dropping malformed ones."""
        pairs = (line.partition(b"\t") for line in self.lines.split(b"\n")[:-1])
        return Batch([Logged(node.decode(), entry) for node, _, line in pairs if (entry := parse(line))], self.notices)


_Line = tuple[float, bytes]
"""A (timestamp, line) pair. The line has the format of `LineBatch.lines`."""
_time: Final = itemgetter(0)

Batches = Iterable[Batch]
"""The result of `Node.logs`, `Client.logs` or `read_logs`."""


def greylist_entries(batches: Batches) -> Iterator[Logged]:
    """Return only the greylist's entries, without those of other protections or of the log itself."""
    return (each for batch in batches for each in batch.entries if each.entry.category == GREYLISTING)


class MergedLog:
    """The merged mail logs of several nodes, as an iterable of batches.

    Iterate over it only once. Reading stops when the iterator is dropped, or when any thread calls `close`.
    """

    def __init__(self, merge: LogMerge) -> None:
        self._merge = merge

    def __iter__(self) -> Iterator[Batch]:
        with contextlib.closing(self._merge.line_batches()) as batches:
            yield from map(LineBatch.parsed, batches)

    def close(self) -> None:
        """Stop reading. Idempotent."""
        self._merge.close()


class LogMerge:
    """Reads the logs of several nodes on a thread each, and merges their lines without parsing them."""

    def __init__(
        self,
        sources: Mapping[str, Source],
        since: float | None,
        follow: bool,
        closing: threading.Event,
        new_sources: Callable[[], Mapping[str, Source]] | None = None,
    ) -> None:
        """Start reading the `sources`, which are keyed by node name.

        Without `since`, reading starts with new entries if `follow` is set, and otherwise with the oldest ones.
        `closing` is set when the node closes, which ends the iteration. While following, `new_sources` is called
        regularly, and returns the sources of the nodes that have joined since its last call.
        """
        self._new_sources = new_sources
        self._since, self._follow, self._closing = since, follow, closing
        self._created_at = time.time()
        # Time of the last successful call of `new_sources`.
        self._members_listed_at = self._created_at
        self._closed = threading.Event()
        self._notices: deque[Notice] = deque()
        # Pages by node name. None follows the last page of existing entries.
        self._channels: dict[str, Queue[list[_Line] | None]] = {}
        after = FROM_THE_END if follow and since is None else 0
        try:
            for name, source in sources.items():
                self._start(name, source, after, since or 0.0)
        except RuntimeError:  # out of threads: stop those that were started
            self.close()
            raise

    def line_batches(self) -> Generator[LineBatch]:
        """Yield the merged lines, and stop reading at the end. Call it only once."""
        try:
            yield from self._batches()
        finally:
            self.close()

    def close(self) -> None:
        """Stop reading. Idempotent."""
        self._closed.set()

    def _start(self, name: str, source: Source, after: int, since: float) -> None:
        """Start the thread that reads one node's log."""
        self._channels.setdefault(name, Queue(PAGES))
        arguments = (name, source, after, since)
        threading.Thread(target=self._run, args=arguments, name=f"raftcluster-logs-{name}", daemon=True).start()

    def _follow_new_nodes(self) -> None:
        """Start reading the logs of newly joined nodes."""
        if self._new_sources is None:
            return
        now = time.time()
        try:
            sources = self._new_sources()
        except RaftclusterError:  # The members cannot be listed now, so the next call finds the new ones.
            return
        for name, source in sources.items():
            since = self._created_at if self._since is None else self._since
            if name in self._channels:  # A host that rejoined may still have entries that were already read.
                since = max(since, self._members_listed_at)
            self._start(name, source, 0, since)
        self._members_listed_at = now

    def _is_stopped(self) -> bool:
        return self._closed.is_set() or self._closing.is_set()

    def _batches(self) -> Iterator[LineBatch]:
        yield from self._batched(heapq.merge(*map(self._existing, self._channels.values()), key=_time))
        while self._follow and not self._closed.wait(HOLD_SECONDS) and not self._is_stopped():
            self._follow_new_nodes()
            if (lines := sorted(self._new_entries(), key=_time)) or self._notices:
                yield from self._batched(lines)

    def _batched(self, lines: Iterable[_Line]) -> Iterator[LineBatch]:
        """Yield the lines in batches. The last batch may be empty."""
        batch: list[bytes] = []
        size = 0
        for _, line in lines:
            batch.append(line)
            size += len(line)
            if len(batch) == BATCH or size >= limits.MAILLOG_PAGE_BYTES:
                yield LineBatch(b"".join(batch), self._new_notices())
                batch, size = [], 0
        yield LineBatch(b"".join(batch), self._new_notices())

    def _new_notices(self) -> list[Notice]:
        return [self._notices.popleft() for _ in range(len(self._notices))]

    def _existing(self, channel: Queue[list[_Line] | None]) -> Iterator[_Line]:
        while not self._is_stopped():
            try:
                page = channel.get(timeout=HOLD_SECONDS)
            except Empty:
                continue
            if page is None:
                return
            yield from page

    def _new_entries(self) -> Iterator[_Line]:
        for channel in self._channels.values():
            with contextlib.suppress(Empty):
                while True:
                    yield from channel.get_nowait() or ()

    # --- a node's thread

    def _run(self, name: str, source: Source, after: int, since: float) -> None:
        try:
            self._read(name, source, after, since)
        finally:
            if isinstance(source, MemberSource):
                source.close()

    def _read(self, name: str, source: Source, after: int, since: float) -> None:
        prefix = f"{name}\t".encode()
        is_live = is_silent = False
        while not self._is_stopped():
            try:
                lines, after, end, _ = source(after, since, WAIT_SECONDS if is_live else 0.0)
            except RaftclusterError as error:
                if not is_silent:
                    self._notices.append(Notice(name, error.message))
                is_silent = True
                if not is_live and not self._put(name, None):
                    return
                is_live = True
                if not self._follow:
                    return
                if after == FROM_THE_END:  # include what the node logs until it answers
                    after, since = 0, self._created_at
                self._closed.wait(RETRY_SECONDS)
                continue
            if is_silent:
                is_silent = False
                self._notices.append(Notice(name, ""))
            found = [(moment, prefix + line) for line in lines if (moment := time_of(line)) is not None]
            if found and not self._put(name, found):
                return
            if end:
                since = self._since or 0.0
            if end and not is_live:
                is_live = True
                if not self._put(name, None) or not self._follow:
                    return

    def _put(self, name: str, page: list[_Line] | None) -> bool:
        """Queue a page from node `name`, waiting for space. Return False if the iteration is over."""
        while not self._is_stopped():
            try:
                self._channels[name].put(page, timeout=HOLD_SECONDS)
            except Full:
                continue
            return True
        return False


class MemberSource:
    """Another member's log, as a `Source`. Connects on the first call, and again after the connection breaks."""

    def __init__(self, open_stream: Callable[[], MessageStream]) -> None:
        self._open_stream = open_stream
        self._stream: MessageStream | None = None

    def __call__(self, after: int, since: float, wait: float) -> LogPage:
        try:
            if self._stream is None:
                self._stream = self._open_stream()
            self._stream.send({"after": after, "since": since, "wait": wait})
            return _page(self._stream.receive(wait + ANSWER_SECONDS))
        except RaftclusterError:
            self.close()
            raise

    def close(self) -> None:
        """Disconnect. Idempotent."""
        if self._stream is not None:
            self._stream.close()
            self._stream = None


def serve(stream: MessageStream, source: Source) -> None:
    """Send this node's log to a member until it disconnects. Blocks the stream's thread."""
    while True:
        match stream.receive(MAILLOG_IDLE_SECONDS):
            case {"after": int(after), "since": int() | float() as since, "wait": int() | float() as wait}:
                try:
                    page = source(after, since, min(max(0.0, wait), WAIT_SECONDS))
                except RaftclusterError as error:
                    stream.send({"error": error.message})
                    return
                stream.send(page._asdict())
            case _:
                raise FrameError("a malformed request", subject="logs")


def _page(answer: Value) -> LogPage:
    match answer:
        case {"error": str(text)}:
            raise Unavailable(text[: core_limits.KIB])
        case {"lines": [*lines], "last": int(last), "end": bool(end), "oldest": int(oldest)}:
            if all(isinstance(line, bytes) for line in lines):
                return LogPage(lines, last, end, oldest)
    raise FrameError("a malformed answer", subject="logs")
