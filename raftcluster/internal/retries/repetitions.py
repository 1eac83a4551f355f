"""Detects retries of calls that the cluster has already applied.

A precondition check before a proposal may see the effect of the call's first attempt, such as a file that is already
removed. The check must not reject the retry, because `once` promises the first result. A node stores that result when
it applies the first attempt, so looking it up needs no quorum. The lookup proposes nothing, so a rejected call leaves
its request id unused.
"""

from typing import Protocol, runtime_checkable

from raftcluster.internal.host import Host
from raftcluster.internal.retries.request_ids import upcoming_id


@runtime_checkable
class _KeepsResults(Protocol):
    """A host that can look up stored results. A node's `Runtime` can; an application's own `Host` need not."""

    def has_result(self, request_id: bytes) -> bool: ...


def is_repetition(host: Host, request_id: bytes | None = None) -> bool:
    """Return True if a command with this `request_id` would be answered without being executed.

    `request_id` defaults to the id of the next command. Returns False if there is no id, or if `host` cannot look up
    results.
    """
    request_id = request_id or upcoming_id()
    return request_id is not None and isinstance(host, _KeepsResults) and host.has_result(request_id)
