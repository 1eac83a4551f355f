"""Reads of one held message. An application deletes its copy after `UnknownMessage`, so that error must be certain."""

from collections.abc import Callable

from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.machines.absence import look_up
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.machine import NAME
from raftcluster.mail.quarantine.rules import UnknownMessage


def query_message[T](host: Host, read: Callable[[ReadTables, int], T], consistency: Consistency = "local") -> T:
    """Run `read` as `Host.query` does. Raises `Unavailable` in place of an `UnknownMessage` that no quorum confirms."""
    if consistency == "linearizable":
        return host.query(NAME, read, consistency=consistency)
    return look_up(host, NAME, lambda: host.query(NAME, read, consistency=consistency), UnknownMessage)
