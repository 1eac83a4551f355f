"""The file of a listening Unix socket, which other programs may delete or replace while the node runs.

A listener whose file is gone gets no error; it just stops receiving clients. Its server therefore checks the file every
second, and switches to a new listener if necessary.
"""

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from raftcluster.errors import Refusal
from raftcluster.internal.concurrency.jobs import Job, Jobs
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.transport import sockets
from raftcluster.transport.handover import Handover

log = get_queued_logger("raftcluster.service")


class _FileId(NamedTuple):
    """The identity of a file. While a socket is open, no other file can reuse the id of its file or of its folder."""

    device: int
    inode: int


class SocketFile:
    """The socket file that a server listens on. Only one thread at a time may use it."""

    def __init__(
        self,
        path: str,
        backlog: int,
        set_rights: Callable[[str], None],
        jobs: Jobs,
        *,
        keeps_folder: bool = False,
        handover: Handover | None = None,
    ) -> None:
        """Store the settings. Nothing is created until `listen` is called.

        Args:
            path: The path of the socket.
            backlog: Maximum number of clients waiting to be accepted.
            set_rights: Sets the group and mode of each new file, before any client can connect.
            jobs: The node's jobs. One of them is marked as failing for as long as the socket cannot be recreated.
            keeps_folder: Never listen in a different folder of the same name, which would be another node's directory.
            handover: Keeps the socket open while the service restarts its node.
        """
        self._path = path
        self._absolute = os.path.join(os.getcwd(), path) if not os.path.isabs(path) else path
        self._backlog = backlog
        self._set_rights = set_rights
        self._jobs = jobs
        self._keeps_folder = keeps_folder
        self._handover = handover or Handover()
        self._is_closed = False
        self._own: _FileId | None = None
        self._last_seen: _FileId | None = None

    def listen(self) -> sockets.Socket:
        """Return the first listener, which is non-blocking. Raises `OSError`, or whatever `set_rights` raises."""
        self._folder = _file_id(os.path.dirname(self._absolute))
        (listener,) = self._handover.listen(self._absolute, lambda: [self._new_listener()])
        self._handover.on_release(self._absolute, self._delete_if_unused)  # No next server may come to delete it.
        self._own = self._own or _file_id(self._absolute)  # The file of a kept listener.
        self._job = Job(self._jobs, f"the socket {self._path} is gone and cannot be recreated")
        return listener

    def renew(self) -> sockets.Socket | None:
        """If the file is gone, or a dead socket has replaced it, recreate it and return the new listener.

        Returns None if the file is intact or cannot be recreated yet.
        """
        try:
            found = _file_id(self._absolute)
        except OSError:
            # This process may have dropped the privilege to stat the file. Clients may still be able to reach it.
            return None
        is_new = found != self._last_seen
        self._last_seen = found
        if found is not None and found == self._own:
            self._job.note_success()
            return None
        if found is not None and is_new:  # Another program may have bound this socket, and be about to listen.
            return None
        try:
            self._check_folder()
            listener = self._new_listener()
        except (OSError, Refusal) as error:
            cause = getattr(error, "strerror", None) or str(error)
            if not self._job.failures:
                log.error("%s: %s", self._job.effect, cause)
            self._job.note_failure(cause)
            return None
        self._handover.keep(self._absolute, [listener])
        log.warning("the socket %s was gone and has been recreated", self._path)
        self._job.note_success()
        return listener

    def close(self) -> None:
        """Delete the file, unless another program or the next server uses it. Call this before closing the listener."""
        self._job.close()
        self._is_closed = True
        self._delete_if_unused()

    def _delete_if_unused(self) -> None:
        with suppress(FileNotFoundError, PermissionError):  # The next startup removes a stale socket.
            if self._is_closed and _file_id(self._absolute) == self._own and not self._handover.keeps(self._absolute):
                os.unlink(self._absolute)

    def _check_folder(self) -> None:
        """Raise `OSError` if the socket must not be recreated at its path.

        That is the case if its folder is missing, if the folder was replaced and `keeps_folder` is set, or if a
        relative path now leads elsewhere because the working directory has changed.
        """
        folder = _file_id(os.path.dirname(self._absolute))
        if folder is None:  # Do not create it, because its owner and mode control who may connect.
            raise OSError(errno.ENOENT, "its folder does not exist")
        if self._keeps_folder and folder != self._folder:
            raise OSError(errno.ESTALE, "its folder has been replaced")
        if _file_id(os.path.dirname(self._path) or ".") != folder:
            raise OSError(errno.ESTALE, "the process has changed its working directory")

    def _new_listener(self) -> sockets.Socket:
        sockets.remove_dead_socket(self._path)
        listener = sockets.bind_unix(self._path)
        try:
            self._set_rights(self._path)
            listener.listen(self._backlog)
            self._own = _file_id(self._path)
        except BaseException:
            listener.close()
            with suppress(FileNotFoundError):
                os.unlink(self._path)
            raise
        return listener


def _file_id(path: str) -> _FileId | None:
    """Return the id of the file at this path, or None if there is none."""
    try:
        status = os.stat(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    return _FileId(status.st_dev, status.st_ino)
