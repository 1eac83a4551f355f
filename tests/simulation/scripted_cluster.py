"""Clusters for scripted schedules, in which the test delivers or drops every message.

`StockCluster` runs unmodified pysyncobj, and `GuardedCluster` runs our replica. They have the same methods, so one
schedule runs on either::

    cluster.elect("n1", ["n2"])           n1 campaigns, and the listed voters answer
    cluster.propose("n1")                 submit a command at n1, and return its number
    cluster.tick("n1")                    run one step of n1
    cluster.heartbeat("n1")               advance the clock by a heartbeat interval, and tick n1
    cluster.deliver_queued("n1", "n2")    deliver the messages that n1 has sent to n2
    cluster.drop_queued("n1", "n2")       discard them
    cluster.take_queued("n1", "n2")       remove and return them, to deliver them later
    cluster.disconnect("n1", "n2")        close the link, and lose its messages in both directions
    cluster.run_rounds(["n1", "n2"])      tick these nodes and deliver their messages, several times

Disks are reliable and links are ordered unless a schedule changes that, so any failure is the engine's.
"""

import importlib.util
import logging
from abc import ABC, abstractmethod
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any

from raftcluster.consensus import pysyncobj_adapter
from raftcluster.consensus.operations import Operation, Result
from raftcluster.consensus.ports import Bounds, Ports, Timing
from raftcluster.consensus.replica import Replica
from raftcluster.consensus.voter_set import VoterChange
from raftcluster.machine import Tables
from tests.support.builders import make_observer
from tests.support.memory_storage import MemoryDisk, MemoryLog, MemoryTables

Message = dict[str, Any]
ROUND_SECONDS = 0.11


class Clock:
    """The virtual clock of one cluster."""

    def __init__(self) -> None:
        self.now = 100.0
        self.reading_seconds = 1e-6
        """The time that reading the clock takes. For comparison, the heartbeat interval is 0.1 s."""

    def __call__(self) -> float:
        self.now += self.reading_seconds
        return self.now


class ScriptedCluster(ABC):
    """The base of both clusters: a message queue for each direction between two nodes."""

    def __init__(self, ids: Iterable[str]) -> None:
        self.ids = list(ids)
        self.clock = Clock()
        self.queues: dict[tuple[str, str], deque[Message]] = defaultdict(deque)
        self.links: set[tuple[str, str]] = set()
        self.acknowledged: dict[int, bool] = {}
        """Maps the number of each answered command to whether it succeeded."""
        self.commands = 0
        self.errors: list[str] = []
        """Exceptions that a tick or a delivery has raised."""

    def queue(self, source: str, target: str, message: Message) -> bool:
        if (source, target) not in self.links:
            return False
        message = dict(message)
        if "entries" in message:
            message["entries"] = list(message["entries"])
        self.queues[source, target].append(message)
        return True

    def deliver_queued(self, source: str, target: str, count: int | None = None) -> int:
        """Deliver the next `count` messages, or all by default. Return how many were delivered."""
        queue = self.queues[source, target]
        delivered = 0
        while queue and (count is None or delivered < count):
            self.deliver(source, target, queue.popleft())
            delivered += 1
        return delivered

    def drop_queued(self, source: str, target: str) -> None:
        self.queues[source, target].clear()

    def take_queued(self, source: str, target: str) -> list[Message]:
        """Remove and return the queued messages."""
        taken = list(self.queues[source, target])
        self.queues[source, target].clear()
        return taken

    def connect(self, a: str, b: str) -> None:
        for x, y in ((a, b), (b, a)):
            if (x, y) not in self.links:
                self.links.add((x, y))
                self.on_link_up(x, y)

    def disconnect(self, a: str, b: str) -> None:
        for x, y in ((a, b), (b, a)):
            self.queues[x, y].clear()
            if (x, y) in self.links:
                self.links.discard((x, y))
                self.on_link_down(x, y)

    def run_rounds(self, ids: Iterable[str], rounds: int = 4, seconds: float = ROUND_SECONDS) -> None:
        ids = list(ids)
        for _ in range(rounds):
            self.clock.now += seconds
            for node in ids:
                self.tick(node)
            for _ in range(6):
                for a in ids:
                    for b in ids:
                        if a != b:
                            self.deliver_queued(a, b)

    def heartbeat(self, *ids: str, seconds: float = ROUND_SECONDS) -> None:
        """Advance the clock, and tick each of these nodes. No message is delivered."""
        self.clock.now += seconds
        for node in ids:
            self.tick(node)

    def call_recording_errors(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception as error:  # noqa: BLE001 - the schedule goes on, as the engine's own thread would
            self.errors.append(f"{type(error).__name__}: {error}")

    # ---- implemented by each engine

    @abstractmethod
    def deliver(self, source: str, target: str, message: Message) -> None: ...

    @abstractmethod
    def tick(self, node: str) -> None: ...

    @abstractmethod
    def on_link_up(self, node: str, peer: str) -> None: ...

    @abstractmethod
    def on_link_down(self, node: str, peer: str) -> None: ...


class StockPeer(pysyncobj_adapter.EnginePeer):
    """The unmodified engine pickles its nodes."""

    def __reduce__(self) -> tuple[type, tuple[str]]:
        return StockPeer, (self.id,)


class StockJournal:
    """A perfect disk for the stock engine: what was written is there after a crash."""

    def __init__(self, disk: dict[str, Any]) -> None:
        self.disk = disk

    @property
    def entries(self) -> list[tuple[bytes, int, int]]:
        return self.disk.setdefault("log", [])  # type: ignore[no-any-return]

    def add(self, command: bytes, idx: int, term: int) -> None:
        self.entries.append((command, idx, term))

    def clear(self) -> None:
        self.entries.clear()

    def deleteEntriesFrom(self, position: int) -> None:  # noqa: N802
        del self.entries[position:]

    def deleteEntriesTo(self, position: int) -> None:  # noqa: N802
        del self.entries[:position]

    def __getitem__(self, position: Any) -> Any:
        return self.entries[position]

    def __len__(self) -> int:
        return len(self.entries)

    def _destroy(self) -> None: ...

    def setRaftCommitIndex(self, commit: int) -> None:  # noqa: N802
        self.disk["commit"] = commit

    def getRaftCommitIndex(self) -> int:  # noqa: N802
        return int(self.disk.get("commit", 1))

    def setCurrentTerm(self, term: int, vote: Any) -> None:  # noqa: N802
        self.disk["term"], self.disk["vote"] = term, vote

    def getCurrentTerm(self) -> int:  # noqa: N802
        return int(self.disk.get("term", 0))

    def getVotedForNodeId(self) -> Any:  # noqa: N802
        return self.disk.get("vote")

    def onOneSecondTimer(self) -> None: ...  # noqa: N802


def _stock_copy() -> Any:
    """The published engine, loaded once more so that its clock and journal can be replaced."""
    spec = importlib.util.find_spec("pysyncobj.syncobj")
    assert spec is not None
    assert spec.loader is not None
    module: Any = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.Node = StockPeer
    return module


class _StockTransport:
    """The stock engine's transport: it knows its configured peers and trusts every message."""

    ready = True

    def __init__(self, cluster: StockCluster, me: str) -> None:
        self.cluster, self.me = cluster, me
        self.nodes: dict[str, Any] = {}
        self.on_message: Callable[..., None] = lambda *_: None
        self.on_up: Callable[..., None] = lambda *_: None
        self.on_down: Callable[..., None] = lambda *_: None

    def setOnMessageReceivedCallback(self, callback: Callable[..., None]) -> None:  # noqa: N802
        self.on_message = callback

    def setOnNodeConnectedCallback(self, callback: Callable[..., None]) -> None:  # noqa: N802
        self.on_up = callback

    def setOnNodeDisconnectedCallback(self, callback: Callable[..., None]) -> None:  # noqa: N802
        self.on_down = callback

    def _ignore(self, *_: Any) -> None: ...

    setOnReadonlyNodeConnectedCallback = setOnReadonlyNodeDisconnectedCallback = _ignore  # noqa: N815
    setOnUtilityMessageCallback = tryGetReady = waitReady = destroy = _ignore  # noqa: N815

    def addNode(self, node: Any) -> None:  # noqa: N802
        self.nodes[node.id] = node

    def dropNode(self, node: Any) -> None:  # noqa: N802
        self.nodes.pop(node.id, None)

    def send(self, node: Any, message: Message) -> bool:
        return self.cluster.queue(self.me, node.id, message)


class StockCluster(ScriptedCluster):
    """Unmodified pysyncobj 0.3.17 with its own snapshots and serialization, on simulated links and journals."""

    def __init__(
        self,
        ids: Iterable[str],
        dumps: str = "",
        *,
        boot: Iterable[str] | None = None,
        batch_bytes: int = 2**16,
        compact_entries: int = 10**6,
        snapshot_bytes: int = 2**16,
        membership: bool = False,
    ) -> None:
        super().__init__(ids)
        logging.getLogger("pysyncobj").setLevel(logging.CRITICAL + 1)
        self.module: Any = _stock_copy()
        self.module.monotonicTime = self.clock
        self.module.PIPE_NOTIFIER_ENABLED = False
        self.module.createJournal = lambda journal: journal
        self.dumps = dumps
        self.options = {
            "batch": batch_bytes,
            "compact": compact_entries,
            "snapshot": snapshot_bytes,
            "membership": membership,
        }
        self.boot = list(boot or self.ids)
        self.disks: dict[str, dict[str, Any]] = {node: {} for node in self.ids}
        self.nodes: dict[str, Any] = {}
        self.started: list[Any] = []
        self.transports: dict[str, _StockTransport] = {}
        self.executed: dict[str, list[int]] = {}
        self.failing_commands: set[int] = set()
        """Commands whose method raises."""
        for node in self.ids:
            self.start(node)

    def start(self, node: str, others: Iterable[str] | None = None) -> None:
        cluster = self

        class Replicated(self.module.SyncObj):  # type: ignore[name-defined,misc]
            def __init__(self, *args: Any, **kwargs: Any) -> None:
                super().__init__(*args, **kwargs)
                self.history: list[int] = []

            @self.module.replicated  # type: ignore[untyped-decorator]
            def operate(self, number: int, padding: str = "") -> int:
                cluster.executed.setdefault(node, []).append(number)
                if number in cluster.failing_commands:
                    raise KeyError(number)
                self.history.append(number)
                return number

        transport = self.transports[node] = _StockTransport(self, node)
        conf = self.module.SyncObjConf(
            autoTick=False,
            journalFile=StockJournal(self.disks[node]),
            fullDumpFile=f"{self.dumps}/{node}.dump" if self.dumps else None,
            useFork=False,
            dynamicMembershipChange=self.options["membership"],
            appendEntriesBatchSizeBytes=self.options["batch"],
            logCompactionMinEntries=self.options["compact"],
            logCompactionMinTime=10**9,
            logCompactionBatchSize=self.options["snapshot"],
        )
        peers = [StockPeer(p) for p in (self.boot if others is None else others) if p != node]
        for each in peers:
            transport.addNode(each)
        self.nodes[node] = Replicated(StockPeer(node), peers, conf, nodeClass=StockPeer, transport=transport)
        self.started.append(self.nodes[node])
        for peer in self.nodes:
            if peer != node:
                self.connect(node, peer)

    def close(self) -> None:
        """Close the dump files that the stock class has left open."""
        for node in self.started:
            serializer = node._SyncObj__serializer
            if serializer._Serializer__incomingTransmissionFile is not None:
                serializer._Serializer__incomingTransmissionFile.close()
            for peer in self.ids:
                serializer.cancelTransmisstion(StockPeer(peer))

    def crash(self, node: str) -> None:
        for peer in self.ids:
            self.disconnect(node, peer)
        del self.nodes[node]

    def on_link_up(self, node: str, peer: str) -> None:
        if node in self.nodes and peer in self.transports[node].nodes:
            self.transports[node].on_up(self.transports[node].nodes[peer])

    def on_link_down(self, node: str, peer: str) -> None:
        if node in self.nodes and peer in self.transports[node].nodes:
            self.transports[node].on_down(self.transports[node].nodes[peer])

    def deliver(self, source: str, target: str, message: Message) -> None:
        known = self.transports[target].nodes.get(source) if target in self.nodes else None
        if known is not None:
            self.call_recording_errors(lambda: self.transports[target].on_message(known, message))

    def tick(self, node: str) -> None:
        if node in self.nodes:
            self.call_recording_errors(lambda: self.nodes[node].doTick(0.0))

    def engine_attribute(self, node: str, name: str) -> Any:
        return getattr(self.nodes[node], f"_SyncObj__{name}")

    def elect(self, node: str, voters: Iterable[str]) -> None:
        for _ in range(30):
            self.nodes[node]._SyncObj__raftElectionDeadline = 0
            self.tick(node)
            for voter in voters:
                self.deliver_queued(node, voter)
                self.deliver_queued(voter, node)
            if self.is_leader(node):
                return
        raise AssertionError(f"{node} was not elected")

    def is_leader(self, node: str) -> bool:
        return bool(self.nodes[node]._isLeader())

    def propose(self, node: str, padding: str = "") -> int:
        self.commands += 1
        number = self.commands

        def done(result: Any, reason: int) -> None:
            self.acknowledged[number] = reason == self.module.FAIL_REASON.SUCCESS

        self.nodes[node].operate(number, padding, callback=done)
        return number

    def log(self, node: str) -> list[tuple[int, int]]:
        return [(index, term) for _, index, term in self.disks[node]["log"]]

    def term(self, node: str) -> int:
        return int(self.nodes[node].raftCurrentTerm)

    def commit_index(self, node: str) -> int:
        return int(self.nodes[node].raftCommitIndex)

    def history(self, node: str) -> list[int]:
        return list(self.nodes[node].history)

    def other_voters(self, node: str) -> set[str]:
        return {peer.id for peer in self.nodes[node].otherNodes}

    def add_voter(self, node: str, member: str) -> None:
        self.nodes[node].addNodeToCluster(StockPeer(member), callback=lambda *_: None)

    def compact(self, node: str) -> None:
        self.nodes[node].forceLogCompaction()


class History:
    """The state machine of `GuardedCluster`. It records the applied commands in order."""

    name = "history"
    schema = 1
    tables: Sequence[str] = ("rows",)

    def __init__(self, cluster: GuardedCluster, node: str) -> None:
        self.cluster, self.node = cluster, node

    def apply(self, command: Any, tables: Tables, time: int) -> Any:
        self.cluster.executed.setdefault(self.node, []).append(command[0])
        if command[0] in self.cluster.failing_commands:
            raise KeyError(command[0])
        # This finds the first free position. Counting all rows for each command would make long tests slow.
        position = bisect_left(range(10**6), True, key=lambda at: tables.get("rows", at.to_bytes(4, "big")) is None)
        tables.put("rows", position.to_bytes(4, "big"), command[0].to_bytes(4, "big"))
        return command[0]

    def tick(self, tables: Tables, time: int) -> None: ...


class GuardedCluster(ScriptedCluster):
    """A cluster of our replicas, with all guards except the `disabled` ones."""

    def __init__(
        self,
        ids: Iterable[str],
        *,
        boot: Iterable[str] | None = None,
        batch_bytes: int = 2**20,
        keep_entries: int = 10**6,
        disabled: Iterable[str] = (),
    ) -> None:
        super().__init__(ids)
        pysyncobj_adapter.use_clock(self.clock)
        self.boot = list(boot or self.ids)
        self.bounds = Bounds(append_bytes=batch_bytes, entry_operations=1, keep_entries=keep_entries, in_flight=10**6)
        self.disabled = frozenset(disabled)
        self.disks = {node: MemoryDisk() for node in self.ids}
        self.logs: dict[str, MemoryLog] = {}
        self.nodes: dict[str, Replica] = {}
        self.posts: dict[str, deque[Callable[[], None]]] = defaultdict(deque)
        self.fetches: list[tuple[str, str]] = []
        """The (node, peer) of each pending snapshot fetch."""
        self.executed: dict[str, list[int]] = {}
        self.failing_commands: set[int] = set()
        for node in self.ids:
            self.start(node)

    def start(self, node: str) -> None:
        disk = self.disks[node]
        self.posts[node].clear()
        self.logs[node] = MemoryLog(disk, auto=True)
        ports = Ports(
            send=lambda peer, message: self.queue(node, peer, message),
            post=self.posts[node].append,
            fetch=lambda peer: self.fetches.append((node, peer)),
            now=self.clock,
            boot=lambda: self.clock.now * 1000,
            wall=lambda: self.clock.now * 1000,
            random=Random(f"{node} {self.clock.now}"),
            flush=lambda: None,
            is_receiving=lambda: False,
            advanced_ms=lambda: 0,
            round_trip=lambda peer: 0.0,
            has_received=lambda peer, sent_until: True,
        )
        timing = Timing(heartbeat=0.1, election_min=0.4, election_max=1.4, check_quorum=30.0, checkpoint=10**9)
        self.nodes[node] = Replica(
            node,
            self.boot,
            [History(self, node)],
            self.logs[node],
            MemoryTables(disk, auto=True),
            ports,
            observer=make_observer(),
            timing=timing,
            bounds=self.bounds,
            disabled=self.disabled,
        )
        for peer in self.nodes:
            if peer != node:
                self.connect(node, peer)

    def crash(self, node: str) -> None:
        for peer in self.ids:
            self.disconnect(node, peer)
        self.disks[node].crash()
        del self.nodes[node]

    def on_link_up(self, node: str, peer: str) -> None:
        if node in self.nodes:
            self.nodes[node].link_up(peer)

    def on_link_down(self, node: str, peer: str) -> None:
        if node in self.nodes:
            self.nodes[node].link_down(peer)

    def run_callbacks(self, node: str) -> None:
        while self.posts[node]:
            self.posts[node].popleft()()

    def deliver(self, source: str, target: str, message: Message) -> None:
        if target in self.nodes:
            self.call_recording_errors(lambda: self.nodes[target].deliver(source, message))
            self.run_callbacks(target)
            self.call_recording_errors(self.nodes[target].journal.flush)
            self.run_callbacks(target)

    def tick(self, node: str) -> None:
        if node in self.nodes:
            self.call_recording_errors(self.nodes[node].step)
            self.run_callbacks(node)

    def elect(self, node: str, voters: Iterable[str]) -> None:
        voters = list(voters)
        for _ in range(30):
            self.clock.now += 1.5  # Long enough for the voters to stop backing the old leader.
            self.nodes[node].engine.campaign()
            self.tick(node)
            for _ in range(2):
                for voter in voters:
                    self.deliver_queued(node, voter)
                    self.deliver_queued(voter, node)
            if self.is_leader(node):
                return
        raise AssertionError(f"{node} was not elected: {self.errors}")

    def is_leader(self, node: str) -> bool:
        return self.nodes[node].engine.is_leader

    def propose(self, node: str, padding: str = "") -> int:
        self.commands += 1
        number = self.commands

        def done(results: list[Result] | None, error: Exception | None) -> None:
            self.acknowledged[number] = error is None and results is not None and results[0][0] == 0

        replica = self.nodes[node]
        request_id = number.to_bytes(16, "big")
        replica.submit(Operation("history", request_id, replica.engine.applied, [[number, padding]]), done)
        return number

    def log(self, node: str) -> list[tuple[int, int]]:
        return [(index, term) for _, index, term in self.nodes[node].journal.entries]

    def term(self, node: str) -> int:
        return self.nodes[node].engine.term

    def commit_index(self, node: str) -> int:
        return self.nodes[node].engine.commit_index

    def history(self, node: str) -> list[int]:
        rows = self.nodes[node].applier.tables("history").scan("rows", limit=10**6)
        return [int.from_bytes(value, "big") for _, value in rows]

    def other_voters(self, node: str) -> set[str]:
        return set(self.nodes[node].engine.others)

    def add_voter(self, node: str, member: str) -> bool:
        return self.nodes[node].change_voters(VoterChange("add", member), lambda done: None)

    def compact(self, node: str) -> None:
        """Take a checkpoint, and compact the log."""
        self.nodes[node].checkpoint_now()
        self.run_callbacks(node)

    def complete_snapshot_fetches(self) -> int:
        """Complete the pending snapshot fetches, and return their number."""
        fetches, self.fetches = self.fetches, []
        for node, peer in fetches:
            snapshot = self.nodes[peer].store.snapshot() if peer in self.nodes else None
            replica = self.nodes[node]
            if snapshot is None:
                replica.on_snapshot_done(False)
            else:
                replica.store.install(snapshot.index, snapshot.anchor, snapshot.chunks, replica.on_snapshot_done)
            self.run_callbacks(node)
        return len(fetches)
