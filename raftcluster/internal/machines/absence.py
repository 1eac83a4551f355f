"""Lookups that report something as missing only after a quorum has confirmed that this node is not behind."""

from collections.abc import Callable
from typing import Final

from raftcluster.errors import Rejected, Unavailable
from raftcluster.internal.host import Host

CONFIRM_SECONDS: Final = 3.0
"""How long a lookup that has found nothing waits for a quorum. Longer than an election."""


def look_up[T](host: Host, machine: str, find: Callable[[], T], missing: type[Rejected] = Rejected) -> T:
    """Return the result of `find`, which reads the local tables of `machine`, and raises `missing` if it finds nothing.

    What this node has is found at once, even without a quorum. Otherwise the node catches up, and looks again.

    Raises:
        Unavailable: This node has found nothing, and cannot tell whether it is behind.
    """
    try:
        return find()
    except missing as error:
        unconfirmed = error.message
    try:
        host.query(machine, lambda tables, now: None, consistency="linearizable", deadline=CONFIRM_SECONDS)
    except Unavailable as error:
        text = f"as far as this node knows, {unconfirmed}, but no quorum confirms that: {error.message}"
        raise Unavailable(text, subject=error.subject, remedy=error.remedy) from error
    return find()
