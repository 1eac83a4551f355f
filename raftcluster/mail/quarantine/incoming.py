"""Buffers for incoming messages, which bound the memory that these messages use.

Each message is read in blocks. A large one is spooled to an unnamed file, and is loaded only when it is its turn to be
stored.

The sender controls the number of lines, so nothing here allocates an object per line, as `split` and `re.sub` would.
"""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Final

from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.limits import KIB, MIB
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.store import has_disk_room

QUARANTINE_INCOMING_MESSAGES: Final = 32
"""Maximum number of messages being read or stored concurrently. By default, Postfix sends up to 20."""
QUARANTINE_INCOMING_BYTES: Final = 256 * MIB
"""Maximum total size of the messages being read or stored.

This is enough for twenty messages at Postfix's default size limit of 10 MB.
"""
QUARANTINE_LOADED_BYTES: Final = 32 * MIB
"""Maximum total size of the messages loaded into memory for storing. A larger message is loaded on its own."""

assert limits.QUARANTINE_MESSAGE_BYTES <= QUARANTINE_INCOMING_BYTES, "The largest message is taken when it comes alone."

BUSY: Final = "too many messages are arriving at once"

type Hold = Callable[[Envelope, bytearray], str]
"""Callback that holds a message and returns its id. The message buffer is valid only during the call."""

log = get_logger("raftcluster.quarantine")

_SMALL_BYTES: Final = 256 * KIB
"""Size up to which a message is buffered in memory."""
_CRLF: Final = b"\r\n"
_END: Final = b"\r\n.\r\n"
_NO_BYTE: Final = "\u0100"
"""A temporary placeholder for line ends: no byte decodes to this character in Latin-1."""


class DataDecoder:
    """Incremental decoder for what a client sends after DATA, regardless of block boundaries (RFC 5321, 4.5.2).

    A bare CR or LF is replaced with a space. SMTP cannot carry bare line ends, so a message that kept one could never
    be released.
    """

    def __init__(self) -> None:
        self.rest: bytes | None = None
        """The bytes that the client sent after the message. None until the message has ended."""
        self._undecided = _CRLF  # Start with the command's line end, so the first line is no special case.
        self._has_started = False

    def decode(self, block: bytes) -> bytes:
        """Return the next part of the message. Up to four ambiguous bytes are held back until the next block."""
        data = self._undecided + block
        if (end := data.find(_END)) >= 0:
            self.rest = data[end + len(_END) :]
            decided = end + len(_CRLF)
        else:
            decided = len(data) - max(length for length in range(len(_END)) if data.endswith(_END[:length]))
        self._undecided = data[decided:]
        part = _without_bare_line_ends(data[:decided].replace(b"\r\n.", _CRLF))
        if part and not self._has_started:
            self._has_started = True
            return part.removeprefix(_CRLF)
        return part


def _without_bare_line_ends(part: bytes) -> bytes:
    text = part.decode("latin-1").replace("\r\n", _NO_BYTE)
    if "\r" not in text and "\n" not in text:
        return part
    return text.replace("\r", " ").replace("\n", " ").replace(_NO_BYTE, "\r\n").encode("latin-1")


class Intake:
    """Tracks the incoming messages that are being read or stored, and limits their number and total size.

    Only one thread at a time may use it, except for `is_busy`.
    """

    def __init__(self, folder: Path, job: Job) -> None:
        """Create an intake that spools large messages to `folder`. A disk error there counts as a failure of `job`."""
        self.folder = folder
        self.job = job
        self._messages: set[IncomingMessage] = set()
        self._loaded_bytes = 0
        # Messages are loaded in order of arrival, so that small ones cannot starve a large one.
        self._queue = asyncio.Lock()
        self._unloaded = asyncio.Event()

    def is_busy(self) -> bool:
        """Return whether the number of messages in progress is at its limit."""
        return len(self._messages) >= QUARANTINE_INCOMING_MESSAGES

    def room(self) -> int:
        """Return the number of bytes by which the messages in progress may still grow."""
        return QUARANTINE_INCOMING_BYTES - sum(each.size for each in self._messages if not each.is_dropped)

    @contextmanager
    def message(self) -> Iterator[IncomingMessage]:
        """Start a new message, which counts against the limits until the `with` block exits."""
        message = IncomingMessage(self)
        self._messages.add(message)
        try:
            yield message
        finally:
            self._messages.remove(message)
            message.drop()

    @asynccontextmanager
    async def memory_for(self, message: IncomingMessage) -> AsyncIterator[None]:
        """Wait until the whole message fits in the memory budget, and reserve that memory for the `with` block."""
        async with self._queue:
            while self._loaded_bytes and self._loaded_bytes + message.size > QUARANTINE_LOADED_BYTES:
                self._unloaded.clear()
                await self._unloaded.wait()
            self._loaded_bytes += message.size
        try:
            yield
        finally:
            self._loaded_bytes -= message.size
            self._unloaded.set()


class IncomingMessage:
    """The buffer for one incoming message.

    The buffer is dropped as soon as the message exceeds a limit, which frees capacity for other messages.
    """

    def __init__(self, intake: Intake) -> None:
        self.size = 0
        """Number of bytes received. Counting continues after the buffer is dropped."""
        self._intake = intake
        self._buffer = tempfile.SpooledTemporaryFile(  # noqa: SIM115 - `drop` closes it.
            _SMALL_BYTES, prefix=".", suffix=".new", dir=str(intake.folder)
        )

    @property
    def is_too_large(self) -> bool:
        """Whether the message exceeds the size limit for a single message."""
        return self.size > limits.QUARANTINE_MESSAGE_BYTES

    @property
    def is_dropped(self) -> bool:
        """Whether the buffer was discarded, for example because of a size limit, a full disk or a write error."""
        return self._buffer.closed

    def append(self, part: bytes) -> None:
        """Add the next part of the message, or drop the buffer if there is no room for that part."""
        self.size += len(part)
        if self.is_dropped:
            return
        if self.is_too_large or self._intake.room() < 0:
            self.drop()
            return
        try:
            if self.size > _SMALL_BYTES and not has_disk_room(self._intake.folder, len(part)):
                self.drop()
            else:
                self._buffer.write(part)
        except OSError as error:
            log.warning("a message cannot be written to %s: %s", self._intake.folder, error)
            self._intake.job.note_failure(error)
            self.drop()

    def drop(self) -> None:
        """Discard the buffer. Idempotent."""
        with suppress(OSError):
            self._buffer.close()

    @contextmanager
    def content(self) -> Iterator[bytearray]:
        """Yield the bytes of a message that was not dropped.

        An empty message is yielded as a single CRLF, because a message without a final line end cannot be released. The
        bytearray is cleared after the `with` block, because a traceback could keep it alive until garbage collection.
        """
        message = bytearray(self.size) if self.size else bytearray(_CRLF)
        try:
            self._buffer.seek(0)
            if self._buffer.readinto(message) != self.size:
                raise OSError("could not read the whole message back from the disk")
            yield message
        finally:
            message.clear()
