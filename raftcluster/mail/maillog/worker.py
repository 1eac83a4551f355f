"""The mail log in a worker. Mail matters more than its log, so entries are dropped while the node does not answer."""

from __future__ import annotations

import logging
import time
from typing import Final

from raftcluster.calls.protocol import ERROR
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.codec import Value
from raftcluster.errors import MissingPrivilege, OutcomeUnknown, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.quiet_log import QuietLog
from raftcluster.mail.maillog.remote import WRITE, RemoteMailLog

WRITE_SHARE: Final = 0.25
"""An entry waits for this share of the usual deadline, if the node has answered the last one."""
RETRY_INTERVAL: Final = 2.0
"""While the node does not answer, one entry in this many seconds is sent. The others are dropped at once."""
RETRY_TIMEOUT: Final = 0.1
"""Such an entry waits this long. No entry waits longer for a node that is down."""

_warnings: Final = QuietLog(logging.getLogger("raftcluster.workers"))


class WorkerMailLog(RemoteMailLog):
    """`Node.maillog` in a worker. Any thread may call it, and so may a callback."""

    def __init__(self, client: StreamClient) -> None:
        super().__init__(client)
        self._retry_at: float | None = None
        """The time (time.monotonic) until which entries are dropped. It is None while the node answers."""

    def _send(self, entry: dict[str, Value]) -> None:
        connection = self._client.connection()
        retry_at = self._retry_at
        if retry_at is None:
            seconds = WRITE_SHARE * limits.CALL_SECONDS
        elif time.monotonic() >= retry_at:
            seconds = RETRY_TIMEOUT
            self._retry_at = time.monotonic() + RETRY_INTERVAL  # Other threads need not wait meanwhile.
        else:
            _warn(f"the node at {connection.path} does not answer")
            return
        outgoing = self._client.outgoing(WRITE.name, entry, None)._replace(seconds=seconds, patience=RETRY_TIMEOUT)
        try:
            if self._can_wait():
                self._client.result(connection, WRITE.name, *connection.wait(outgoing))
                self._retry_at = None
            else:
                connection.send(outgoing, self._on_answer)
        except (Unavailable, OutcomeUnknown, MissingPrivilege) as error:
            self._retry_at = time.monotonic() + RETRY_INTERVAL
            _warn(error)

    def _can_wait(self) -> bool:
        try:
            self._client.connection().check_may_wait()
        except Rejected:
            return False
        return True

    def _on_answer(self, kind: int, value: Value) -> None:
        if kind == ERROR:
            _warn(value)
        else:
            self._retry_at = None


def _warn(cause: object) -> None:
    _warnings.warning(f"an entry of the mail log may be lost: {cause}")
