"""Writes to the mail log from another process."""

from __future__ import annotations

from typing import Final, Protocol

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.codec import Value
from raftcluster.internal.waiting.aio import twin
from raftcluster.mail.text import cut

CALLS: Final = CallTable()


class _Owner(Protocol):
    """What the calls use of `MailLogExtension`, which imports this module."""

    def count_dropped(self, counts: Value) -> None:
        """Count the entries that a worker has dropped."""


class RemoteMailLog(ApiPart):
    """Remote version of `Node.maillog`, with which another process logs the decisions of its own mail filters."""

    def write(self, /, category: str, action: str, **about: str | bytes) -> None:
        """Log the decision of a protection, such as a virus scanner. `MailLog.write` describes the arguments."""
        entry = {"category": category, "action": action, **about}
        self._send({name: cut(value) for name, value in entry.items()})

    awrite = twin(write)

    def _send(self, entry: dict[str, Value]) -> None:
        self._client.call(WRITE.name, **entry)


def _count_dropped(extension: _Owner, *, counts: Value, since: float) -> None:
    """Record how many mail log entries a worker has dropped. The worker's `WorkerBacklog` sends this report."""
    extension.count_dropped(counts)


WRITE: Final = CALLS.add(SocketCall("maillog.write", api=RemoteMailLog.write, is_brief=True))
COUNT_DROPPED: Final = CALLS.add(
    SocketCall("maillog.count_dropped", run=_count_dropped, api=_count_dropped, is_brief=True)
)
