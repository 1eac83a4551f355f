"""Collects the messages that workers send in parts, because a message may be larger than a frame.

An upload does not survive a restart of the node. Its worker then sends the message again.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftcluster.errors import Unavailable
from raftcluster.internal.arguments import invalid
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.waiting.call_progress import REPORT_SECONDS, note_progress
from raftcluster.mail.quarantine.incoming import QUARANTINE_LOADED_BYTES, IncomingMessage, Intake
from raftcluster.mail.quarantine.messages import check_message_size
from raftcluster.storage.directory import refusals

UPLOAD_IDLE_SECONDS: Final = 30.0
"""How long an upload keeps its room after its last part. Its worker may have died."""


@dataclass(eq=False, slots=True)
class _Upload:
    message: IncomingMessage
    room: ExitStack
    """Closing it discards the message, and frees its room in the intake."""
    last_used: float


class Uploads:
    """The messages that are arriving from workers, with the same limits as those that arrive by LMTP. Thread-safe."""

    def __init__(self, folder: Path, job: Job, advanced_at: Callable[[], float]) -> None:
        """Spool the messages to `folder`. A disk error there counts as a failure of `job`.

        `advanced_at` returns the monotonic time at which the copy of any message to a second host last advanced.
        """
        self._advanced_at = advanced_at
        self._intake = Intake(folder, job)
        self._uploads: dict[bytes, _Upload] = {}
        self._lock = threading.Lock()
        # Guards `_loaded_bytes` and `_waiting`, and is notified when either shrinks.
        self._unloaded = threading.Condition()
        self._loaded_bytes = 0
        # The uploads that wait for memory, in order of arrival, so that small ones cannot starve a large one.
        self._waiting: list[_Upload] = []

    def add(self, name: bytes, offset: int, part: bytes) -> int:
        """Append `part` if the upload has `offset` bytes so far, and return the number of bytes that it then has.

        Raises `Unavailable` if there is no room now, and `Rejected` if the message is too large.
        """
        if type(name) is not bytes or type(offset) is not int or type(part) is not bytes:
            raise invalid("upload", name, "use a client of this version")
        check_message_size(offset + len(part))
        with self._lock:
            now = time.monotonic()
            for idle in [key for key, each in self._uploads.items() if now - each.last_used > UPLOAD_IDLE_SECONDS]:
                self._uploads.pop(idle).room.close()
            upload = self._uploads.get(name) or self._begin(name, now)
            upload.last_used = now
            if offset == upload.message.size:
                upload.message.append(part)
            if upload.message.is_dropped:
                self._uploads.pop(name).room.close()
                raise _busy("the node has no room for the messages that are arriving")
            return upload.message.size

    @contextmanager
    def take(self, name: bytes, size: int, seconds: float) -> Iterator[bytearray | None]:
        """End an upload and yield its message, or None unless it has `size` bytes.

        Raises `Unavailable` if the messages before it do not advance for `seconds`, and storage errors.
        """
        with self._lock:
            upload = self._uploads.pop(name, None) if type(name) is bytes else None
        with ExitStack() as stack:
            if upload is not None:
                stack.callback(self._discard, upload)
            if upload is None or upload.message.size != size:
                yield None
                return
            if not self._reserve_memory(upload, seconds):
                raise _busy("timed out waiting for other large messages to be stored")
            stack.callback(self._release_memory, size)
            with refusals(self._intake.folder):
                message = stack.enter_context(upload.message.content())
            yield message

    def close(self) -> None:
        """Discard the unfinished uploads. Idempotent."""
        with self._lock:
            while self._uploads:
                self._uploads.popitem()[1].room.close()

    def _reserve_memory(self, upload: _Upload, seconds: float) -> bool:
        """Wait until a message fits in the memory budget or is alone. Return False after `seconds` of silence."""

        def fits() -> bool:
            has_room = not self._loaded_bytes or self._loaded_bytes + upload.message.size <= QUARANTINE_LOADED_BYTES
            return has_room and self._waiting[0] is upload

        since = time.monotonic()
        with self._unloaded:
            self._waiting.append(upload)
            try:
                while not self._unloaded.wait_for(fits, min(REPORT_SECONDS, since + seconds - time.monotonic())):
                    if (advanced_at := self._advanced_at()) > since:
                        since = advanced_at
                        note_progress()
                    elif time.monotonic() >= since + seconds:
                        return False
                self._loaded_bytes += upload.message.size
                return True
            finally:
                self._waiting.remove(upload)
                self._unloaded.notify_all()

    def _release_memory(self, size: int) -> None:
        with self._unloaded:
            self._loaded_bytes -= size
            self._unloaded.notify_all()

    def _begin(self, name: bytes, now: float) -> _Upload:
        if self._intake.is_busy():
            raise _busy("too many messages are arriving at once")
        room = ExitStack()
        self._uploads[name] = _Upload(room.enter_context(self._intake.message()), room, now)
        return self._uploads[name]

    def _discard(self, upload: _Upload) -> None:
        with self._lock:
            upload.room.close()


def _busy(text: str) -> Unavailable:
    return Unavailable(text, subject="quarantine", remedy="try again")
