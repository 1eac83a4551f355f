"""A standalone service for `ForkedChild`. Its arguments are a directory, a name and an address.

Each line of its input arms a failpoint.
"""

import logging
import signal
import sys
import threading

from raftcluster import Service, Standalone
from raftcluster.internal import failpoints
from raftcluster.lifecycle import bootstrap

CLUSTER = "mail"


def main() -> None:
    _, path, name, address = sys.argv
    logging.basicConfig(level=logging.INFO, format=f"%(asctime)s {name} %(levelname)s %(name)s: %(message)s")
    # The hosts' addresses count as public ones, so that they open and close their ports as on a real network.
    bootstrap.is_loopback = lambda host: host == "127.0.0.1"
    standalone = Standalone(cluster=CLUSTER, node=name, listen=address, firewall=False)
    service = Service(path, standalone=standalone, quarantine=True, nameservers="none")
    signal.signal(signal.SIGTERM, lambda *_: service.stop())
    threading.Thread(target=_arm_failpoints, daemon=True).start()
    with service:
        service.wait()


def _arm_failpoints() -> None:
    for line in sys.stdin:
        name, _, count = line.strip().partition(":")
        failpoints.arm(name, int(count or 1))
