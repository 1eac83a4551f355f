"""Messages while they arrive: each is read in blocks into a file without a name, and only a few are in memory at once.

A sender chooses the number of lines, so nothing here makes an object for each line. `split` and `re.sub` would.
"""

from __future__ import annotations

import asyncio
import logging
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Final

from raftcluster.internal.jobs import Job
from raftcluster.internal.limits import KIB, MIB
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.store import has_disk_room

QUARANTINE_INCOMING_MESSAGES: Final = 32
"""This many messages are read or stored at once. By default, Postfix sends up to 20."""
QUARANTINE_INCOMING_BYTES: Final = 256 * MIB
"""The messages that are being read or stored may together be this large. Twenty of Postfix's default limit of 10 MB
fit."""
QUARANTINE_LOADED_BYTES: Final = 32 * MIB
"""The messages that are in memory to be stored may together be this large. A larger one is there alone."""

assert limits.QUARANTINE_MESSAGE_BYTES <= QUARANTINE_INCOMING_BYTES, "The largest message is taken when it comes alone."


log = logging.getLogger("raftcluster.quarantine")

_SMALL_BYTES: Final = 256 * KIB
"""A message stays in memory while it is no larger than this."""
_CRLF: Final = b"\r\n"
_END: Final = b"\r\n.\r\n"
_NO_BYTE: Final = "\u0100"
"""No byte is decoded to this character in Latin-1, so it can stand for a line end for a moment."""


class DataDecoder:
    """Turns what a client sends after DATA into the message, wherever the blocks are cut (RFC 5321, 4.5.2).

    A CR or LF that is not part of a CRLF becomes a space: SMTP cannot carry it, so it could never be released.
    """

    def __init__(self) -> None:
        self.rest: bytes | None = None
        """What the client has sent after the message. It is None until the message has ended."""
        self._undecided = _CRLF  # With the line end of the command before it, the first line is like every other.
        self._has_begun = False

    def decode(self, block: bytes) -> bytes:
        """Return the next part of the message. Up to four bytes wait until the next block shows what they mean."""
        data = self._undecided + block
        if (end := data.find(_END)) >= 0:
            self.rest = data[end + len(_END) :]
            decided = end + len(_CRLF)
        else:
            decided = len(data) - max(length for length in range(len(_END)) if data.endswith(_END[:length]))
        self._undecided = data[decided:]
        part = _without_bare_line_ends(data[:decided].replace(b"\r\n.", _CRLF))
        if part and not self._has_begun:
            self._has_begun = True
            return part.removeprefix(_CRLF)
        return part


def _without_bare_line_ends(part: bytes) -> bytes:
    text = part.decode("latin-1").replace("\r\n", _NO_BYTE)
    if "\r" not in text and "\n" not in text:
        return part
    return text.replace("\r", " ").replace("\n", " ").replace(_NO_BYTE, "\r\n").encode("latin-1")


class Intake:
    """The messages that are being read or stored. Only the receiver's thread may use it, except `is_busy`."""

    def __init__(self, folder: Path, job: Job) -> None:
        """Large messages wait on the disk of `folder`. A failure of that disk counts as a failure of `job`."""
        self.folder = folder
        self.job = job
        self._messages: set[IncomingMessage] = set()
        self._loaded_bytes = 0
        self._queue = asyncio.Lock()
        """Messages are loaded in the order of their arrival, so that small ones cannot keep a large one waiting."""
        self._unloaded = asyncio.Event()

    def is_busy(self) -> bool:
        """Say whether the number of messages in progress is at its limit."""
        return len(self._messages) >= QUARANTINE_INCOMING_MESSAGES

    def room(self) -> int:
        """Return the number of bytes by which the messages in progress may still grow."""
        return QUARANTINE_INCOMING_BYTES - sum(each.size for each in self._messages if not each.is_dropped)

    @contextmanager
    def message(self) -> Iterator[IncomingMessage]:
        """Begin a message, which counts against the limits until the `with` block ends."""
        message = IncomingMessage(self)
        self._messages.add(message)
        try:
            yield message
        finally:
            self._messages.remove(message)
            message.drop()

    @asynccontextmanager
    async def memory_for(self, message: IncomingMessage) -> AsyncIterator[None]:
        """Wait until a message may be in memory as a whole, which it may until the `with` block ends."""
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
    """The buffer of one message. It is dropped as soon as it passes a limit, which leaves its room to the others."""

    def __init__(self, intake: Intake) -> None:
        self.size = 0
        """The bytes that have arrived. They are still counted after the buffer is dropped."""
        self._intake = intake
        self._buffer = tempfile.SpooledTemporaryFile(  # noqa: SIM115 - `drop` closes it.
            _SMALL_BYTES, prefix=".", suffix=".new", dir=str(intake.folder)
        )

    @property
    def is_too_large(self) -> bool:
        """Whether the message could not be held even if it were the only one."""
        return self.size > limits.QUARANTINE_MESSAGE_BYTES

    @property
    def is_dropped(self) -> bool:
        """Whether the message has passed its own limit, or that of all messages in progress, or of the disk."""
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
        """Give up the buffer. A second call does nothing."""
        with suppress(OSError):
            self._buffer.close()

    @contextmanager
    def content(self) -> Iterator[bytearray]:
        """Give a message that was not dropped. An empty one gets a line end, which a release needs.

        It is emptied after the `with` block, since an exception's traceback may keep it until a garbage collection.
        """
        message = bytearray(self.size) if self.size else bytearray(_CRLF)
        try:
            self._buffer.seek(0)
            if self._buffer.readinto(message) != self.size:
                raise OSError("the disk has not returned the whole message")
            yield message
        finally:
            message.clear()
