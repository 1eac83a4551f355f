"""Helpers for proposing commands to the quarantine's state machine, and for truncating their text fields."""

from __future__ import annotations

from collections.abc import Sequence

from raftcluster.codec import Value
from raftcluster.internal import limits as core_limits
from raftcluster.internal.host import Host
from raftcluster.internal.utf8 import truncate
from raftcluster.internal.waiting import steps
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.machine import NAME


@steps.stepwise
async def propose(
    host: Host, command: Sequence[Value], *, id: bytes | None = None, deadline: float = core_limits.CALL_SECONDS
) -> Value:
    """Propose a command and return its result."""
    return await steps.propose(host, NAME, [*command], id=id, deadline=deadline)


def cut(text: str) -> str:
    """Truncate `text` to the size limit of a `reason` or a `detail`."""
    return truncate(text, limits.QUARANTINE_REASON_BYTES)
