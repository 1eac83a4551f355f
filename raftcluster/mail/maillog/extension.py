"""The mail log as an extension of the node."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import partial, wraps
from typing import Any, Final

from raftcluster.calls.items import ConvertedItems
from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.extension import BuiltInContext, Extension, Metric, NodeContext, StreamService
from raftcluster.internal.arguments import invalid
from raftcluster.internal.host import Host
from raftcluster.internal.retries.recent_requests import WORKER_COUNT_LIMIT, RecentRequests
from raftcluster.internal.timing.time_jumps import unconfirmed_ms
from raftcluster.mail.maillog import remote
from raftcluster.mail.maillog.api import MailLog, MailLogBackend
from raftcluster.mail.maillog.cluster_logs import FOLDER, STREAM, ClusterLogs
from raftcluster.mail.maillog.disk_reading import DiskReading
from raftcluster.mail.maillog.merge import LINES, LineBatch

MAILLOG_STREAMS: Final = 8
"""Maximum number of concurrent streams on which members read this node's mail log, one per reading client."""


def _is_date_certain(host: Host) -> bool:
    """Return False if this host's clock is far ahead of cluster time, or if cluster time cannot be read."""
    try:
        return not unconfirmed_ms(host.query("cluster", lambda tables, now: now), 1000 * time.time())
    except RaftclusterError:
        return False


@wraps(MailLog.write)  # The socket checks the call's arguments against this signature.
def _write_once(extension: MailLogExtension, **entry: Any) -> None:
    if extension.requests.admit():
        extension.maillog.write(**entry)


class _LineBatches(ConvertedItems):
    def __init__(
        self, extension: MailLogExtension, *, since: float | None = None, follow: bool = False, own_only: bool = False
    ) -> None:
        self._merge = extension.cluster_logs.merge(since, follow=follow, own_only=own_only)
        super().__init__(self._merge.line_batches(), LineBatch.to_value)

    def close(self) -> None:
        super().close()
        self._merge.close()


class MailLogExtension(Extension):
    """The mail log extension. Once open, it has this node's `maillog` and its `backend`, and the `cluster_logs`."""

    name = "maillog"
    calls = (
        replace(remote.WRITE, run=_write_once),
        *(call for call in remote.CALLS if call is not remote.WRITE),
        replace(LINES, run=_LineBatches),
    )
    folders = (FOLDER,)

    def __init__(self) -> None:
        self._parts = ExitStack()
        self.requests = RecentRequests()

    def open(self, context: NodeContext) -> None:
        assert isinstance(context, BuiltInContext)
        node = context.node
        self.backend = MailLogBackend(
            context.directory / FOLDER, context.config.local, node.facts, partial(_is_date_certain, context.host)
        )
        self._parts.callback(self.backend.close)
        self.maillog = MailLog(self.backend)
        self.cluster_logs = ClusterLogs(node.id, self.backend, node.members, context.links.open_stream, context.closing)
        self._status = DiskReading(self.maillog.status)

    def close(self) -> None:
        self._parts.close()

    def count_dropped(self, counts: Value) -> None:
        """Record in the log how many entries a worker dropped. Raises `Rejected` for a malformed report."""
        match counts:
            case [[int(count)]] if 0 < count < WORKER_COUNT_LIMIT:
                if self.requests.admit():
                    self.backend.note_dropped(count)
            case _:
                raise invalid("counts", counts, "give one row with a positive number")

    def status(self) -> Mapping[str, Any]:
        return {"maillog": self._status.get()}

    def alarms(self) -> Mapping[str, str]:
        return self.backend.alarms()

    def metrics(self) -> Iterator[Metric]:
        status = self._status.get()
        yield Metric("maillog_bytes", "The size of the mail log.", status["bytes"])
        yield Metric("maillog_dropped_total", "Entries missing from the mail log.", status["dropped"])

    def streams(self) -> Mapping[str, StreamService]:
        return {STREAM: StreamService(self.cluster_logs.serve, MAILLOG_STREAMS)}
