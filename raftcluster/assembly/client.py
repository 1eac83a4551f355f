"""`Client`: the node's API for administrators, over its control socket.

The command line talks to a node only through this class and its base classes.

    client = Client("/var/lib/raftcluster")
    client.config.set("antispam/threshold", 5, reason="holiday wave")
    for status in client.watch_status():
        ...
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import asdict

from raftcluster.calls.node_client import ANSWER_SECONDS
from raftcluster.calls.remote_stream import AsyncRemoteIteration, RemoteIteration
from raftcluster.codec import Value
from raftcluster.errors import OutcomeUnknown, Unavailable
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration
from raftcluster.lifecycle.backup.file import save_and_verify
from raftcluster.mail.files import remote as files
from raftcluster.mail.greylist import remote as greylist
from raftcluster.mail.greylist.lists import remote as remote_lists
from raftcluster.mail.greylist.records import remote as remote_records
from raftcluster.mail.maillog import remote as maillog
from raftcluster.mail.maillog import remote_reading
from raftcluster.mail.maillog.remote_reading import LogCursor
from raftcluster.mail.quarantine import remote as quarantine
from raftcluster.server.core_client import CoreClient


class Client(CoreClient):
    """A node's API for the administrators of its host.

    Errors have the same class, code and text as in the node's own process. Every method may be called from any thread.
    All methods block, except the asyncio ones, whose names start with `a`. If the cluster was created without mail, the
    calls of `files`, `greylist`, `maillog`, `quarantine` and `logs` raise a `Refusal` with the code `without-mail`.
    """

    def __init__(self, path: str | os.PathLike[str], *, timeout: float = ANSWER_SECONDS) -> None:
        """Create a client, without connecting. Each call opens its own connection.

        Args:
            path: The node's data directory, or the socket `control.sock` in it. If the user belongs to a group with
                access rights, that group's socket in the same directory is used.
            timeout: The timeout in seconds for each call that is not given a deadline.
        """
        super().__init__(path, timeout=timeout)
        self._client.know(files.CALLS, greylist.CALLS, maillog.CALLS, quarantine.CALLS)
        self._client.know(remote_lists.CALLS, remote_records.CALLS, remote_reading.CALLS)
        self.files = files.RemoteFiles(self._client)
        self.greylist = greylist.RemoteGreylist(self._client)
        self.maillog = maillog.RemoteMailLog(self._client)
        self.quarantine = quarantine.RemoteQuarantine(self._client)

    def backup(
        self,
        path: str | os.PathLike[str],
        *,
        local: bool = False,
        with_mail: bool = True,
        progress: Callable[[str], None] = lambda text: None,
    ) -> dict[str, Value]:
        """Write the state of the cluster to a file, and verify the file. See `Node.backup`.

        Args:
            path: The file to create. It is written by this process, not by the node.
            local: Write the state that the node has applied, which needs no quorum.
            with_mail: Include the held messages.
            progress: Called with a line of text at each step.

        Returns:
            A summary of the file.

        Raises:
            Unavailable: There is no quorum and `local` is not set, or the node disconnected during the backup. No file
                is left behind.
            BackupIncomplete: No intact copy of some held messages was available. The file is written without them.
        """
        try:
            return asdict(save_and_verify(path, self.stream("backup", local=local, with_mail=with_mail), progress))
        except OutcomeUnknown as error:
            raise Unavailable(
                "the node disconnected during the backup; no file is left", subject=self.path, remedy="try again"
            ) from error

    def logs(self, since: float | None = None, *, follow: bool = False) -> Iteration[Value]:
        """Return the mail logs of all members, merged by time, as an iterator over batches.

        Each batch is a dict. Its `entries` are pairs of a node's name and a dict as described in
        docs/reference/mail-log.md. Its `notices` are pairs of a node's name and the reason why that node is not
        answering; the reason is empty once the node answers again.

        Args:
            since: The time of the first entry, in seconds since the epoch.
            follow: Continue with new entries as they are written. Without `since`, only new entries are read.
        """
        return RemoteIteration(LogCursor(self._client, since, follow))

    def _own_logs(self, since: float | None, *, follow: bool) -> Iteration[Value]:
        """Return batches like `logs`, but only from this node's own mail log."""
        return RemoteIteration(LogCursor(self._client, since, follow, own_only=True))

    def alogs(self, since: float | None = None, *, follow: bool = False) -> AsyncIteration[Value]:
        """Return the batches of `logs`, for `async for`."""
        return AsyncRemoteIteration(LogCursor(self._client, since, follow))
