"""Linearizable reads, and reads of a state of bounded age.

A linearizable read waits until this node has applied everything that was committed when it began (ReadIndex, section 6.4 of
Raft's dissertation): the leader notes its commit index, has a quorum confirm that it still leads, and then releases the
read with that index. A follower asks its leader for the index.

A read of bounded age never waits: it fails if this node's state may be older.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from raftcluster.consensus.cluster_time import ClusterTime
from raftcluster.consensus.guard import Guard
from raftcluster.consensus.messages import Message
from raftcluster.consensus.ports import Ports
from raftcluster.consensus.pysyncobj_adapter import Engine
from raftcluster.errors import RaftclusterError, Unavailable


@dataclass(slots=True, eq=False)
class Query:
    """A read that waits: `read` or `fail` is called once, unless it is dropped."""

    read: Callable[[], None]
    fail: Callable[[RaftclusterError], None]
    index: int = 0


_Probe = tuple[int, int, Callable[[int | None], object]]
"""(term, commit index, callback): the index is valid for reads once a quorum has confirmed this leader."""


class Queries:
    """One node's reads. Thread: tick thread only."""

    def __init__(self, engine: Engine, guard: Guard, clock: ClusterTime, ports: Ports) -> None:
        self._engine, self._guard, self._clock, self._send = engine, guard, clock, ports.send
        self._number = ports.random.getrandbits(48)
        """Random at first, so that no answer to an earlier process of this node is taken for one to this process."""
        self._requests: dict[tuple[str, int], Query] = {}
        """(leader, number) -> read of this follower whose index was requested from that leader."""
        self._waiting: list[Query] = []
        """Reads that have their index, until it is applied."""
        self._fresh_time: float | None = None
        """Cluster time at which this node's state was the leader's."""
        self._fresh_soon: tuple[int, float] | None = None
        """(index, time): `_fresh_time` once that index is applied."""
        self._probes: dict[int, _Probe] = {}
        self._last_probe = 0
        self._acks: dict[str, tuple[int, int]] = {}
        """Peer -> (term, number) of the newest probe it has confirmed. It confirms all earlier ones, too: they may be lost."""

    def ask(
        self, read: Callable[[], None], fail: Callable[[RaftclusterError], None], *, within: float | None
    ) -> Query | None:
        """Call `read` once this node's state is at most `within` seconds old or, with None, for a linearizable read.

        Returns a handle for `drop` while it waits, None when it is done already.
        """
        engine, query = self._engine, Query(read, fail)
        if within is not None:
            if self.staleness() <= within:
                read()
            else:
                text = f"this node's state is older than {within} s"
                fail(Unavailable(text, subject=engine.me, remedy="ask another node"))
            return None
        if engine.is_leader:
            self._probe(partial(self._release, query))
            return query
        leader = engine.leader
        self._number += 1
        if leader is None or not self._send(leader, {"type": "read_index", "number": self._number}):
            remedy = "ask again; if that lasts, there is no quorum: start a majority of the members"
            fail(Unavailable("no leader is known", subject="cluster", remedy=remedy))
            return None
        self._requests[leader, self._number] = query
        return query

    def drop(self, query: Query) -> None:
        """The caller has given up."""
        self._waiting = [q for q in self._waiting if q is not query]
        self._requests = {n: q for n, q in self._requests.items() if q is not query}
        query.read = lambda: None

    def staleness(self) -> float:
        """Greatest possible age of this node's applied state, in seconds of cluster time; infinite when unknown.

        A leader's state is as old as the last confirmation that it leads; a follower's as old as its leader's was.
        """
        engine = self._engine
        if engine.is_leader:
            return self._guard.staleness() if engine.applied == engine.commit_index else float("inf")
        now = self._clock.now()
        return float("inf") if now is None or self._fresh_time is None else max(0.0, (now - self._fresh_time) / 1000)

    def serve(self) -> None:
        """Run the reads that have become possible, and fail those that wait for a former leader."""
        if self._fresh_soon is not None and self._fresh_soon[0] <= self._engine.applied:
            self._fresh_time, self._fresh_soon = max(self._fresh_time or 0.0, self._fresh_soon[1]), None
        if self._probes:
            confirmed, engine = self._confirmed(), self._engine
            for number, (term, index, done) in list(self._probes.items()):
                leads = engine.is_leader and term == engine.term
                if not leads or number <= confirmed:
                    del self._probes[number]
                    done(index if leads else None)
        if self._requests:
            self._fail_requests(lambda peer: peer != self._engine.leader or peer not in self._guard.linked)
        if self._waiting:
            applied = self._engine.applied
            ready = [q for q in self._waiting if q.index <= applied]
            self._waiting = [q for q in self._waiting if q.index > applied]
            for query in ready:
                query.read()

    def _release(self, query: Query, index: int | None) -> None:
        if index is None:
            query.fail(Unavailable("the leader changed", subject="cluster", remedy="ask again"))
            return
        query.index = index
        self._waiting.append(query)

    def _probe(self, done: Callable[[int | None], object]) -> None:
        """Call `done` with the index that a read must wait for, or with None if this node does not lead, or no longer."""
        engine = self._engine
        if not engine.has_committed_in_term():
            done(None)
            return
        self._last_probe += 1
        self._probes[self._last_probe] = (engine.term, engine.commit_index, done)
        for peer in sorted(engine.others & self._guard.linked):
            self._send(peer, {"type": "read_probe", "term": engine.term, "number": self._last_probe})

    def _confirmed(self) -> int:
        """The newest probe that a quorum has confirmed in this term; 0 for none."""
        engine = self._engine
        needed = (len(engine.others) + 1) // 2  # with this node a majority
        if needed == 0:
            return self._last_probe
        numbers = sorted(n for p, (term, n) in self._acks.items() if term == engine.term and p in engine.others)
        return numbers[-needed] if len(numbers) >= needed else 0

    # ---- links and messages

    def link_up(self, peer: str) -> None:
        """Repeat the last probe: it may have been lost with the link before, or never sent."""
        if self._probes and self._engine.is_leader and peer in self._engine.others:
            self._send(peer, {"type": "read_probe", "term": self._engine.term, "number": self._last_probe})

    def link_down(self, peer: str) -> None:
        """Fail the reads that wait for `peer`, even if another link replaces this one at once."""
        self._fail_requests(lambda leader: leader == peer)

    def _fail_requests(self, is_lost: Callable[[str], bool]) -> None:
        for request in [each for each in self._requests if is_lost(each[0])]:
            self._release(self._requests.pop(request), None)

    def on_append(self, message: Message) -> None:
        """Note how fresh this node's state is, from an append of the current leader."""
        fresh, index = message.get("fresh"), message["commit_index"]
        if fresh is not None and index <= self._engine.applied:
            self._fresh_time = max(self._fresh_time or 0.0, float(fresh))
        elif fresh is not None:  # In a busy cluster every append brings a new commit index.
            self._fresh_soon = (index, float(fresh))

    def on_message(self, peer: str, message: Message) -> None:
        """Handle a `read_...` message."""
        engine, kind, number = self._engine, message["type"], message["number"]
        if kind == "read_index":  # a follower needs the index of a read
            engine.send_deferred_notice()
            self._probe(lambda index: self._send(peer, {"type": "read_at", "number": number, "index": index}))
        elif kind == "read_at":  # the leader's answer to it
            query = self._requests.pop((peer, number), None)
            if query is not None:
                self._release(query, message["index"])
        elif message["term"] != engine.term:
            return
        elif kind == "read_probe":  # a leader wants to be confirmed
            if engine.leader == peer:
                self._send(peer, {"type": "read_ack", "term": engine.term, "number": number})
        elif number <= self._last_probe and peer in engine.others:
            self._acks[peer] = max((engine.term, number), self._acks.get(peer, (engine.term, number)))
