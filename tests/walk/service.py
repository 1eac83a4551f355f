"""The program of a host, for `ForkedChild`: a standalone service with the product's classes.

Its arguments are a directory, a name, its address, and the address for released mail. Each line of its input is an
order, and the service starts after the first one:

    cut PORT...     refuse and end the connections to these ports, and to no others
    arm FAILPOINT   die at that failpoint
    pause stop      let the next restart wait before it stops the node, and print a line when it does
    pause start     likewise, while it starts the next node
    resume          let it go on
"""

import errno
import logging
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from raftcluster import Service, Standalone
from raftcluster.assembly.restarts import Restarter
from raftcluster.consensus.ports import Timing
from raftcluster.extension import Extension, NodeContext
from raftcluster.internal import failpoints, limits
from raftcluster.internal.system.eager_imports import resolve_own_lazy_imports
from raftcluster.lifecycle.tombstone_search import TombstoneSearch
from raftcluster.membership.reconciliation import decisions, reconciler
from raftcluster.transport.certificates import issue
from tests.support.real_nodes import MINTERS
from tests.walk.application import CLASSES, CLUSTER
from tests.walk.deadlines import find_calls, lengthen_deadlines

TIMING = Timing(heartbeat=0.15, election_min=0.6, election_max=1.2, check_quorum=1.2, checkpoint=1.0, compare=3.0)

_cut_ports: set[int] = set()
_may_go_on = {"stop": threading.Event(), "start": threading.Event()}

# The fork server does this once for all hosts.
find_calls()
resolve_own_lazy_imports()


def _save_time(patch: pytest.MonkeyPatch) -> None:
    """Start no child processes, let a step wait less for background work, and let an idle node wake less often."""
    for name in MINTERS:
        patch.setattr(name, lambda *arguments, **_: issue(*arguments))
    patch.setattr("raftcluster.mail.postfix.extension.read_configuration", lambda: None)
    patch.setattr("raftcluster.node.membership.Reconciler", partial(reconciler.Reconciler, interval_s=0.3))
    patch.setattr("raftcluster.node.membership.TombstoneSearch", partial(TombstoneSearch, interval_s=1.0))
    patch.setattr(decisions, "READMISSION_DELAY", 1.0)
    patch.setattr(reconciler, "READMISSION_INTERVAL", 1.0)
    patch.setattr("raftcluster.objects.upkeep.OBJECT_UPKEEP_SECONDS", 1.0)
    patch.setattr(limits, "TICK_SECONDS", 0.15)
    patch.setattr(limits, "JOIN_PER_SECOND", 50.0)


def _wait_if_paused(moment: str) -> None:
    if not _may_go_on[moment].is_set():
        print("paused", flush=True)
        _may_go_on[moment].wait()


def _stop_slowly(restarter: Restarter, stop: Callable[[Restarter], None] = Restarter._stop_node) -> None:
    """Keep a node answering that has lost its cluster, or has been suspended. That usually lasts only a moment."""
    _wait_if_paused("stop")
    stop(restarter)


class SlowStart(Extension):
    """Makes a step take as long as it does on a host with much data."""

    name = "slow-start"

    def open(self, context: NodeContext) -> None:
        _wait_if_paused("start")


def _connect(sock: socket.socket, address: Any) -> None:
    if sock.family == socket.AF_INET and address[1] in _cut_ports:
        raise OSError(errno.EHOSTUNREACH, os.strerror(errno.EHOSTUNREACH))
    super(socket.socket, sock).connect(address)


def _cut(ports: set[int]) -> None:
    """Cut the connections that this host makes. The hosts on the other side do the same with theirs."""
    _cut_ports.intersection_update(ports)
    _cut_ports.update(ports)
    for descriptor in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            if os.readlink(f"/proc/self/fd/{descriptor}").startswith("socket:"):
                with socket.fromfd(int(descriptor), socket.AF_INET, socket.SOCK_STREAM) as sock:
                    if isinstance(peer := sock.getpeername(), tuple) and peer[1] in ports:
                        sock.shutdown(socket.SHUT_RDWR)


def _obey(line: str) -> None:
    match line.split():
        case ["cut", *ports]:
            _cut(set(map(int, ports)))
        case ["arm", failpoint]:
            name, _, count = failpoint.partition(":")
            failpoints.arm(name, int(count or 1))
        case ["pause", moment]:
            _may_go_on[moment].clear()
        case ["resume"]:
            for each in _may_go_on.values():
                each.set()


def _obey_all() -> None:
    for line in sys.stdin:
        _obey(line)


def main() -> None:
    _, path, name, address, release = sys.argv
    logging.basicConfig(level=logging.INFO, format=f"%(asctime)s {name} %(levelname)s %(name)s: %(message)s")
    patch = pytest.MonkeyPatch()
    lengthen_deadlines(patch)
    _save_time(patch)
    patch.setattr(socket.socket, "connect", _connect)
    patch.setattr(Restarter, "_stop_node", _stop_slowly)
    # The hosts' addresses count as public ones, so that they open and close their ports as on a real network.
    patch.setattr("raftcluster.lifecycle.bootstrap.is_loopback", lambda host: host == "127.0.0.1")
    service = Service(
        path,
        standalone=Standalone(cluster=CLUSTER, node=name, listen=address, firewall=False),
        machines=[each() for each in CLASSES],
        extensions=[SlowStart],
        quarantine=True,
        release=release,
        timing=TIMING,
        nameservers="none",
    )
    signal.signal(signal.SIGTERM, lambda *_: service.stop())
    _obey("resume")
    _obey(sys.stdin.readline())
    threading.Thread(target=_obey_all, daemon=True).start()
    with service:
        service.wait()
