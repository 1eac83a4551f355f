"""Recognises a call that repeats one which the cluster has applied.

A check before a proposal may see the effect of the call's first attempt, such as a file that is already removed. It
must not refuse the repetition, because `once` promises the first result. The node has that result as soon as it has
the effect, so no quorum is needed. The look-up proposes nothing, so a refused call leaves its request id unused.
"""

from __future__ import annotations

from typing import Protocol, runtime_checkable

from raftcluster.internal.host import Host
from raftcluster.internal.request_ids import upcoming_id


@runtime_checkable
class _KeepsResults(Protocol):
    """The `Runtime` of a node has this method. A program's own `Host` need not have it."""

    def has_result(self, ident: bytes) -> bool: ...


def is_repetition(host: Host, ident: bytes | None = None) -> bool:
    """Return True if the node has an answer for the request id, which by default is that of the next command."""
    ident = ident or upcoming_id()
    return ident is not None and isinstance(host, _KeepsResults) and host.has_result(ident)
