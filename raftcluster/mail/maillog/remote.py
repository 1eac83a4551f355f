"""Access to the mail log from another process."""

from __future__ import annotations

__lazy_modules__ = ["raftcluster.calls.remote_stream", "raftcluster.mail.maillog.remote_reading"]

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, Protocol

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable, declared_by
from raftcluster.calls.remote_stream import RemoteIteration
from raftcluster.codec import Value
from raftcluster.internal.waiting.aio import to_async
from raftcluster.mail.maillog.api import MailLog
from raftcluster.mail.maillog.remote_reading import LogCursor
from raftcluster.mail.text import cut

if TYPE_CHECKING:
    from raftcluster.mail.maillog.entry import MailLogEntry

CALLS: Final = CallTable()


class _Owner(Protocol):
    """What the calls use of `MailLogExtension`, which imports this module."""

    def count_dropped(self, counts: Value) -> None:
        """Count the entries that a worker has dropped."""


@CALLS.proxy("maillog")
class RemoteMailLog(ApiPart, MailLog):
    """`Node.maillog` in another process, which logs the decisions of its own mail filters with it."""

    @declared_by(MailLog.write)
    def write(self, entry: dict[str, Value]) -> None:
        self._send({name: cut(value) for name, value in entry.items()})

    awrite = to_async(write)

    if TYPE_CHECKING:  # Only the proxy has these asyncio versions.
        aflush = to_async(MailLog.flush)
        astatus = to_async(MailLog.status)

    def read(self, since: float = 0.0) -> Iterator[MailLogEntry]:
        """Yield the node's own entries, oldest first, as `MailLog.read` does."""
        with RemoteIteration(LogCursor(self._client, since, follow=False, own_only=True)) as batches:
            for batch in batches:
                yield from (each.entry for each in batch.entries)

    def _send(self, entry: dict[str, Value]) -> None:
        self._client.call(WRITE.name, **entry)


def _count_dropped(extension: _Owner, *, counts: Value, since: float) -> None:
    """Record how many mail log entries a worker has dropped. The worker's `WorkerBacklog` sends this report."""
    extension.count_dropped(counts)


WRITE: Final = CALLS["maillog.write"]
COUNT_DROPPED: Final = CALLS.add(
    SocketCall("maillog.count_dropped", run=_count_dropped, api=_count_dropped, is_brief=True)
)
