"""`python -m tests.chaos.driver DIRECTORY NAME INCARNATION HISTORY`: a node with its recorded clients.

It reads JSON lines of the form [number, command, ...arguments] from standard input, and answers them in order with
[number, "ok", result] or [number, "error", code, text]. See `Driver` for the commands.
"""

import hashlib
import json
import logging
import os
import sys
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import raftcluster
from raftcluster import Node, Verdict
from raftcluster.consensus.ports import Bounds
from raftcluster.consensus.replica import Replica
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal import failpoints
from raftcluster.lifecycle.readdress import readdress
from raftcluster.machine import ReadTables
from tests.chaos.clients import CLIENTS, Client, ObjectUser, epoch
from tests.chaos.ledger import NAME as LEDGER
from tests.chaos.ledger import PAGE, Ledger, read_page
from tests.chaos.recorder import Recorder
from tests.support.digests import digest
from tests.support.object_requests import object_machines
from tests.support.program import all_machines

PRODUCT = "chaos/1"
OWN_MACHINES = (Ledger(), *object_machines())
MACHINES = tuple(all_machines(*OWN_MACHINES))
HASH_ENTRIES = 50
"""Tables are hashed after each entry whose index is a multiple of this."""
HASH_ROWS = 500
"""Rows of each table that go into it, from a place on that depends on the index: it is done between two entries."""


class Driver:
    """The public methods are the commands."""

    def __init__(self, directory: Path, name: str, recorder: Recorder) -> None:
        self._directory, self._name, self._recorder = directory, name, recorder
        self._node: Node | None = None
        self._clients: list[Client] = []
        self._hashed = 0

    def init(self, address: str, port: int) -> None:
        raftcluster.init(
            self._directory,
            cluster="chaos",
            node=self._name,
            listen=(address, port),
            product=PRODUCT,
            firewall=False,
        )

    def join(self, member: str, token: str, address: str, port: int) -> None:
        raftcluster.join(
            self._directory,
            address=(member, port),
            token=token,
            node=self._name,
            listen=(address, port),
            product=PRODUCT,
            machines=OWN_MACHINES,
            firewall=False,
        )

    def readdress(self, address: str, port: int) -> None:
        readdress(self._directory, listen=(address, port))

    def open(self) -> str:
        """Open the node, without waiting for a leader; its id."""
        # A short absence is made up for by the log, and a longer one by a snapshot.
        bounds = Bounds(checkpoint_keys=500, absent_seconds=3)
        self._node = node = Node.open(
            self._directory, product=PRODUCT, machines=OWN_MACHINES, ready_seconds=0, bounds=bounds
        )
        for machine in MACHINES:
            node.on_apply(machine.name, self._applied)
        node._runtime.on_role(self._role)
        return node.id

    def load(self, seed: int) -> None:
        """Let the clients begin."""
        self._clients = [kind(name, self.node, self._recorder, seed) for name, kind in CLIENTS.items()]
        for client in self._clients:
            client.start()

    def checks(self, asked: list[dict[str, Any]]) -> list[Any]:
        """Check all of them at once: [action, reason, whether it is degraded] of each, in order."""
        told: SimpleQueue[tuple[int, Verdict | None]] = SimpleQueue()

        def tell(number: int, verdict: Verdict | None, _: RaftclusterError | None) -> None:
            told.put((number, verdict))

        for number, each in enumerate(asked):
            self.node.greylist.submit(partial(tell, number), **each)
        found = dict(told.get() for _ in asked)
        verdicts = [found[number] for number in range(len(asked))]
        return [[each.action, each.reason, each.degraded] if each else ["", "", True] for each in verdicts]

    def totals(self) -> dict[str, int]:
        """Return the sums of all nodes' counters."""
        nodes = self.node.greylist.stats(consistency="linearizable")["nodes"].values()
        return {name: sum(counts[name] for counts in nodes) for name in ("deferred", "passed")}

    def seen(self, asked: dict[str, Any]) -> dict[str, int]:
        """Return the numbers of deferrals and passes in a triplet's record."""
        seen = self.node.greylist.explain(**asked, consistency="linearizable")["seen_by"]
        return {name: sum(counts[name] for counts in seen) for name in ("deferred", "passed")}

    def quiet(self) -> None:
        """Stop the clients; each may finish what it does."""
        for client in self._clients:
            client.end()
        for client in self._clients:
            client.join()

    def close_objects(self, first_epoch: int) -> None:
        """End the history of the objects: read all of them, and empty the queue."""
        ObjectUser("closing", self.node, self._recorder, 0).close(range(first_epoch, epoch() + 1))

    @property
    def node(self) -> Node:
        if self._node is None:
            raise Unavailable("the node is not open")
        return self._node

    def status(self) -> Any:
        return self.node.status()

    def settled(self) -> Any:
        """Leader, last entry, applied entry, and whether certificates are as they will stay."""
        status = self.node.status()
        return [status["leader"], status["last_index"], status["applied_index"], self.node.certs.show().pending is None]

    def failure(self) -> str:
        """The reason for which the node has stopped; empty while it runs."""
        return str(self.node.failure or "")

    def links(self) -> dict[str, Any]:
        """Id -> the host at which this node has that member, for all that are linked."""
        mesh = self.node._mesh
        return {peer: mesh.peers[peer].address[0] for peer in mesh.links()}

    def dated(self) -> bool:
        """Whether the certificates in force are valid by this process's clock, and no others are on their way."""
        shown = self.node.certs.show()
        return shown.pending is None and all(c.not_before <= time.time() <= c.not_after for c in shown.certificates)

    def rotate(self) -> int:
        return self.node.certs.rotate()

    def invite(self, name: str) -> str:
        return str(self.node.members.invite(name))

    def remove(self, name: str) -> None:
        self.node.members.remove(name)

    def transfer(self, target: str | None) -> str:
        return self.node.transfer(target)

    def take_lead(self) -> bool:
        """Ask for the leadership without an operator's transfer, as if by an election. Return True if it is here."""
        self.node._runtime.call(lambda replica: replica.leadership.transfer(replica.me))
        return self.node.status()["role"] == "leader"

    def configure(self, changes: dict[str, Any]) -> int:
        return self.node.greylist.configure(changes)

    def wall(self) -> float:
        """The wall clock as this process sees it."""
        return time.time()

    def ready(self) -> None:
        """Raises `Unavailable` unless the node can answer for the cluster now."""
        self.node.wait_ready(2.0)

    def tables(self) -> Any:
        """[index, {table: hash}] of the newest checkpoint. A later one is begun if anything is new."""
        self.node._runtime.call(Replica.checkpoint_now)
        snapshot = self.node._storage.tables.snapshot()
        return None if snapshot is None else [snapshot.index, digest(snapshot)]

    def ledger(self) -> list[Any]:
        """All rows, each page read linearizably."""
        rows: list[Any] = []
        while True:
            after = rows[-1][0] if rows else ""
            page = self.node.query(LEDGER, _page_after(after), consistency="linearizable", deadline=10.0)
            rows += page
            if len(page) < PAGE:
                return rows

    def notices(self) -> list[Any]:
        """[position, text] of all notifications; those of alarms are given by their keys."""
        found = self.node.notifications.list(acknowledged=True, consistency="linearizable")
        return [[each.position, each.key or each.text] for each in found]

    def listed(self) -> list[str]:
        """The patterns of all entries of the greylist's lists that this node holds."""
        found: list[str] = []
        after = ""
        while True:
            page: Any = self.node.greylist.lists.show(after=after)
            found += [entry["pattern"] for entry in page["entries"]]
            after = page["next"]
            if not after:
                return found

    def held(self) -> dict[str, list[Any]]:
        """id -> how the release stands, and how often it was delivered, of all held messages."""
        found: dict[str, list[Any]] = {}
        after = ""
        while True:
            page = self.node.quarantine.list(after=after, consistency="linearizable")
            for each in page.messages:
                (one,) = self.node.quarantine.show(each.id).recipients
                found[each.id] = [one.state, one.deliveries]
            after = page.next
            if not after:
                return found

    def counted(self) -> int:
        """How many greylist checks the cluster has counted."""
        nodes = self.node.greylist.stats(consistency="linearizable")["nodes"]
        return sum(counts["deferred"] + counts["passed"] for counts in nodes.values())

    def close(self) -> None:
        self.node.close()

    def _role(self) -> None:
        """Tick thread, when this node has begun or ceased to lead, or has heard of another leader."""
        replica = self.node._replica
        if replica.engine.is_leader:
            disk = replica.journal.latency()
            self._recorder.event("leads", node=self._name, term=replica.engine.term, disk=disk)

    def _applied(self, index: int) -> None:
        """Called on the tick thread after an entry is applied, possibly once for each state machine."""
        if index % HASH_ENTRIES == 0 and index != self._hashed:
            self._hashed = index
            start = hashlib.sha256(str(index).encode()).digest()[:1]
            hashed = hashlib.sha256()
            for machine in MACHINES:
                rows = self.node.query(machine.name, _rows_of(machine.tables, start), consistency="local")
                hashed.update(repr((machine.name, rows)).encode())
            self._recorder.event("tables", index=index, hash=hashed.hexdigest())


def _rows_of(names: Sequence[str], start: bytes) -> Any:
    def read(tables: ReadTables, _now: int) -> list[Any]:
        return [tables.scan(name, first, None, HASH_ROWS) for name in names for first in (b"", start)]

    return read


def _page_after(after: str) -> Any:
    def read(tables: ReadTables, _now: int) -> list[tuple[str, int, int]]:
        return read_page(tables, after)

    return read


def main() -> None:
    directory, name, incarnation, history = sys.argv[1:]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    # The minting child gets no environment, and would have the machine's clock instead of this host's.
    failpoints.environment = lambda: {k: v for k, v in os.environ.items() if "FAKE" in k or k == "LD_PRELOAD"}
    driver = Driver(Path(directory), name, Recorder(Path(history), f"{name}.{incarnation}"))
    for line in sys.stdin:
        number, command, *arguments = json.loads(line)
        try:
            answer = [number, "ok", getattr(driver, command)(*arguments)]
        except RaftclusterError as error:
            answer = [number, "error", error.code, str(error)]
        print(json.dumps(answer, default=str), flush=True)


if __name__ == "__main__":
    main()
