"""The mail log in a worker. Mail matters more than its log, so a write never waits long for the node.

An entry that cannot be delivered to the node goes into the `WorkerBacklog`, as do further ones until the node answers
again. Entries that do not fit in the backlog are counted, and the node logs their number as `Dropped`.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from raftcluster.calls.conversation import OutgoingCall
from raftcluster.calls.node_client import UNDELIVERED, WorkerBacklog
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.protocol import ERROR
from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal import limits
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.mail.maillog.remote import COUNT_DROPPED, WRITE, RemoteMailLog

WRITE_SHARE: Final = 0.25
"""Timeout for the node's answer to a write, as a fraction of the default call deadline."""
WRITE_PATIENCE_SECONDS: Final = 0.1
"""How long a write waits for the node to come back if it is down."""

_warnings: Final = QuietLog(get_queued_logger("raftcluster.workers"))


class WorkerMailLog(RemoteMailLog):
    """`Node.maillog` in a worker. May be called from any thread, and from callbacks."""

    def _send(self, entry: dict[str, Value]) -> None:
        connection = self._client.connection()
        backlog = WorkerBacklog.of(connection)
        seconds = WRITE_SHARE * limits.CALL_SECONDS
        outgoing = self._client.outgoing(WRITE.name, entry, None)
        outgoing = outgoing._replace(seconds=seconds, patience=WRITE_PATIENCE_SECONDS)
        if backlog.is_stalled:
            if not backlog.keep(outgoing):
                _drop(connection)
            return
        try:
            if _can_wait(connection):
                self._client.result(*connection.wait(outgoing))
            else:
                connection.send(outgoing, partial(_on_answer, connection, outgoing))
        except UNDELIVERED as error:
            _keep(connection, outgoing, error)


def _can_wait(connection: NodeConnection) -> bool:
    try:
        connection.check_may_wait()
    except Rejected:
        return False
    return True


def _on_answer(connection: NodeConnection, outgoing: OutgoingCall, kind: int, value: Value) -> None:
    if isinstance(value, UNDELIVERED):
        _keep(connection, outgoing, value)
    elif kind == ERROR:
        _warnings.warning(f"the node rejected a mail log entry: {value}", kind="refused")


def _keep(connection: NodeConnection, outgoing: OutgoingCall, error: RaftclusterError) -> None:
    _warnings.warning(f"mail log entries are queued in this process until the node answers: {error}")
    if not WorkerBacklog.of(connection).keep_failed(outgoing):
        _drop(connection)


def _drop(connection: NodeConnection) -> None:
    WorkerBacklog.of(connection).count(COUNT_DROPPED)
    _warnings.warning(f"dropped a mail log entry: too many are queued for {connection.path}", kind="dropped")
