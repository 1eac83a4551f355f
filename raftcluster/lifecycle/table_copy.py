"""Gives a new member the cluster's tables before its first start, so that it can decide mail as soon as it runs.

A node that starts without tables decides nothing until it has fetched them, which takes as long as the data demands.
A service that joins has its old node to decide mail, so it fetches them first. That only saves time: after a failure or
a crash, the new node catches up like any other.
"""

import math
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from raftcluster.consensus import snapshots
from raftcluster.errors import RaftclusterError
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.lifecycle import machine_record
from raftcluster.lifecycle.backup.offline import wait_for_write
from raftcluster.lifecycle.program import Application
from raftcluster.membership.changes.data_loss import dial_as_stopped
from raftcluster.membership.joining.join_protocol import request_greeting
from raftcluster.membership.joining.node_record import has_mail
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory
from raftcluster.storage.ports import LogImage
from raftcluster.storage.tables import LmdbTableStore
from raftcluster.transport.certificates import root_subject
from raftcluster.transport.handshake import SNAPSHOT
from raftcluster.transport.stream import TlsStream

_PAUSES: Final = (0.0, 0.1, 0.2, 0.4, 0.8, 1.6, 3.2)
"""Seconds before each attempt to connect. The attempts are few, because a member limits the rate of greetings."""

type WaitUntil = Callable[[Callable[[], object], float], bool]
"""Waits up to so many seconds for a condition, or until the service stops."""


def copy_tables(new: DataDirectory, application: Application, wait_until: WaitUntil) -> None:
    """Install a member's snapshot in the directory of a node that has never run. Raises storage errors."""
    node = new.read_node()
    if (stream := _connect(Keystore(new, node["cluster_id"], node["node_id"]), node["listen"][0], wait_until)) is None:
        return
    with closing(stream), closing(LmdbTableStore(new.tables)) as store, ThreadPool(1, "raftcluster-fetch") as pool:
        # As at a first start. Otherwise the node would infer its state machines from the cluster's tables.
        _, machines = application.load(has_mail(node))
        machine_record.write(new, machine_record.check(new, machines, lambda: LogImage([], 0, None, 0), store))
        spool = new.path / snapshots.SPOOL
        fetched = pool.submit(wait_for_write, store, lambda done: snapshots.fetch(stream, spool, store, done))
        if not wait_until(fetched.done, math.inf):
            stream.abort()
        fetched.result()


def _connect(keystore: Keystore, origin: str, wait_until: WaitUntil) -> TlsStream | None:
    """Ask a member for its snapshot, as soon as one has switched to the generation that admits this node."""
    trust = keystore.trust()
    peers = list(trust.peers.values())
    for pause in _PAUSES:
        wait_until(lambda: not peers, pause)
        for peer in peers.copy():
            peers.remove(peer)  # A member that fails is not asked again.
            with suppress(RaftclusterError, OSError):
                greeting = request_greeting(peer.address, origin)
                if root_subject(greeting["root"])[1] >= trust.presented:
                    return dial_as_stopped(peer.node_id, SNAPSHOT, greeting, keystore, origin)
                peers.append(peer)
    return None
