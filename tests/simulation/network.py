"""Simulated TCP connections: messages arrive in order until a break, which an end may notice late or never.

Of each pair, the process with the greater name dials. The two ends learn at different moments that a connection has
begun or ended, and what an end sends into a dead connection is lost. A new connection replaces the old one at an end
that has not noticed the break yet. A blocked direction holds back the messages that are under way; they arrive when the
block is lifted, unless the connection was given up meanwhile.

Processes may be at a distance, on lines that lose packets. A lost packet holds up all that is behind it.
"""

from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from raftcluster.codec import pack, unpack
from raftcluster.internal import limits
from tests.simulation.profiles import Options
from tests.simulation.scheduler import Scheduler

Message = dict[str, Any]
NEVER: Final = float("inf")
NARROW_BYTES: Final = 400
"""Heartbeats and acknowledgements are shorter."""
FETCH_FAILS: Final = 0.1
"""The probability that the connection for a snapshot cannot be opened."""
LEAST_RTO_SECONDS: Final = 0.2
"""Linux waits this much longer than a round trip before a timer has a lost packet sent again."""


class Endpoint(Protocol):
    """The interface of a process to the network."""

    incarnation: int
    slow_until: float

    @property
    def up(self) -> bool: ...
    @property
    def awake_at(self) -> float:
        """When the process takes the next message: now, or the end of its pause."""

    def link_up(self, peer: str) -> None: ...
    def link_down(self, peer: str) -> None: ...
    def receive(self, peer: str, message: Message, note: object) -> None: ...


class InFlightMessage(NamedTuple):
    """A message in transit."""

    arrival: float
    payload: bytes
    note: object
    """Metadata for the checker at the receiving end. The processes never see it."""


class Connection:
    """One connection between two processes. `flights` and `last` are keyed by receiver."""

    __slots__ = ("alive", "blocked_since", "bytes", "closed", "draining", "ends", "flights", "last", "stuck")

    def __init__(self, dialler: str, acceptor: str, time: float) -> None:
        self.ends = (dialler, acceptor)
        self.alive = True
        self.blocked_since: float | None = None
        self.flights: dict[str, deque[InFlightMessage]] = {dialler: deque(), acceptor: deque()}
        self.bytes = {dialler: 0, acceptor: 0}
        self.last = {dialler: time, acceptor: time}
        self.stuck: set[str] = set()
        """Receivers for which a packet is lost again and again, so that nothing behind it arrives."""
        self.closed: str | None = None
        """The end that uses a newer connection; what it has sent before still arrives."""
        self.draining = {dialler: NEVER, acceptor: NEVER}

    def other(self, end: str) -> str:
        return self.ends[1] if end == self.ends[0] else self.ends[0]


class Network:
    """All connections, with their delays and faults."""

    def __init__(self, scheduler: Scheduler, options: Options, endpoints: Mapping[str, Endpoint]) -> None:
        self._scheduler, self._options, self._endpoints = scheduler, options, endpoints
        self.delays = "lan"
        self.healing = False
        self.admits: Callable[[str, str], bool] = lambda one, other: True
        """Returns whether two processes accept each other."""
        self._blocked: set[tuple[str, str]] = set()
        self.lag: dict[str, Callable[[], float]] = {}
        """Process -> seconds that its links add at present, in each direction."""
        self.distances = dict(zip(endpoints, options.distances, strict=False))
        """Maps a process to its round trip to the middle of the network. Two are the sum of theirs apart."""
        self.loss = options.loss
        self.narrow: set[tuple[str, str]] = set()
        """(source, target) between which packets of more than `NARROW_BYTES` are lost."""
        self._links: dict[tuple[str, str], Connection] = {}
        """(end, peer) -> the connection that this end uses."""
        self._dialling: set[tuple[str, str]] = set()
        self._newest: dict[frozenset[str], Connection] = {}
        """The newest connection of each pair, even if its ends do not know of it yet."""

    # ---- sending

    def send(self, source: str, target: str, message: Message, note: object) -> bool:
        """Queue `message`; False when there is no link, or too much waits on it."""
        connection = self._links.get((source, target))
        if connection is None:
            return False
        if not connection.alive or connection.closed == target:
            return True
        payload = pack(message)
        if connection.bytes[target] + len(payload) > self._options.link_bytes:
            return False
        scheduler = self._scheduler
        if (source, target) in self.narrow and len(payload) > NARROW_BYTES and target not in connection.stuck:
            connection.stuck.add(target)
            scheduler.after(limits.LINK_IDLE_SECONDS, partial(self._break, connection, 0.05))
        if target in connection.stuck:
            return True
        lag = sum(self.lag[end]() for end in (source, target) if end in self.lag)
        if round_trip := self.round_trip(source, target):
            lag += round_trip / 2 + self._retransmissions(round_trip)
        arrival = max(connection.last[target], scheduler.time + self._delay(source, target) + lag)
        connection.last[target] = arrival
        connection.bytes[target] += len(payload)
        connection.flights[target].append(InFlightMessage(arrival, payload, note))
        self._drain_at(connection, target, arrival)
        return True

    def round_trip(self, one: str, other: str) -> float:
        """Return the seconds that the distance between two processes adds to a round trip."""
        return self.distances.get(one, 0.0) + self.distances.get(other, 0.0)

    def _retransmissions(self, round_trip: float) -> float:
        """Return the seconds by which losses delay a packet.

        TCP notices the first loss when later packets are acknowledged, and the loss of a copy by a timer that doubles.
        """
        if self.healing or not self._scheduler.chance(self.loss):
            return 0.0
        self._scheduler.counts["lost packets"] += 1
        seconds = round_trip * self._scheduler.random.uniform(1.25, 2.0)
        timer = round_trip + LEAST_RTO_SECONDS
        while self._scheduler.chance(self.loss):
            seconds += timer
            timer *= 2
        return seconds

    def _delay(self, source: str, target: str) -> float:
        random, now = self._scheduler.random, self._scheduler.time
        if self.healing:
            return random.uniform(0.0005, 0.005)
        if self._endpoints[source].slow_until > now or self._endpoints[target].slow_until > now:
            return random.uniform(0.01, 1.0)
        if self.delays == "wan":
            return random.uniform(0.01, 0.6)
        if self.delays == "jitter" and random.random() < 0.3:
            return random.uniform(0.0005, 0.3)
        return random.uniform(0.0003, 0.008)

    def _drain_at(self, connection: Connection, target: str, time: float) -> None:
        if time < connection.draining[target]:
            connection.draining[target] = time
            self._scheduler.at(time, lambda: self._drain(connection, target, time))

    def _drain(self, connection: Connection, target: str, planned: float) -> None:
        if connection.draining[target] != planned:
            return
        connection.draining[target] = NEVER
        source, scheduler = connection.other(target), self._scheduler
        end, flights = self._endpoints[target], connection.flights[target]
        if self._links.get((target, source)) is not connection or (source, target) in self._blocked:
            return  # drained again when the end knows of it, or the block is lifted
        while flights and connection.alive:
            due = max(flights[0].arrival, end.awake_at)
            if due > scheduler.time:
                self._drain_at(connection, target, due)
                return
            flight = flights.popleft()
            connection.bytes[target] -= len(flight.payload)
            self._deliver(source, target, flight)
            if self._options.duplicates and not self.healing and scheduler.chance(self._options.duplicates):
                self._redeliver(source, target, flight, scheduler.random.uniform(0.0, 2.0))
            if self._links.get((target, source)) is not connection:
                return

    def _deliver(self, source: str, target: str, flight: InFlightMessage) -> None:
        self._scheduler.record_delivery(flight.payload)
        self._endpoints[target].receive(source, unpack(flight.payload), flight.note)

    def _redeliver(self, source: str, target: str, flight: InFlightMessage, seconds: float) -> None:
        """Deliver a message once more, out of order: worse than TCP ever is."""
        incarnation = self._endpoints[target].incarnation

        def arrive() -> None:
            end = self._endpoints[target]
            if end.up and end.incarnation == incarnation and not self.healing:
                self._scheduler.counts["stale messages"] += 1
                self._deliver(source, target, flight)

        self._scheduler.after(seconds, arrive)

    # ---- connecting

    def on_process_up(self, name: str) -> None:
        """Schedule the connection attempts between a started process and its peers."""
        for peer in self._endpoints:
            if peer != name:
                self._dial_soon(max(name, peer), min(name, peer), self._scheduler.random.uniform(0.0, 0.05))

    def _dial_soon(self, dialler: str, acceptor: str, seconds: float) -> None:
        if (dialler, acceptor) not in self._dialling:
            self._dialling.add((dialler, acceptor))
            self._scheduler.after(seconds, lambda: self._dial(dialler, acceptor))

    def _dial(self, dialler: str, acceptor: str) -> None:
        self._dialling.discard((dialler, acceptor))
        caller, callee, scheduler = self._endpoints[dialler], self._endpoints[acceptor], self._scheduler
        if not caller.up or (dialler, acceptor) in self._links:
            return
        if not callee.up or not self.reachable(dialler, acceptor) or caller.awake_at > scheduler.time:
            self._dial_soon(
                dialler, acceptor, scheduler.random.uniform(0.02, 0.3 if self.healing else self._options.reconnect)
            )
            return
        self._connect(dialler, acceptor)

    def open_second_connection(self) -> None:
        """Open another connection between a random pair whose current connection is healthy."""
        healthy = sorted(
            {c.ends for (end, peer), c in self._links.items() if c.alive and self._links.get((peer, end)) is c}
        )
        healthy = [ends for ends in healthy if self.reachable(*ends)]
        if healthy:
            self._connect(*self._scheduler.random.choice(healthy))

    def _connect(self, dialler: str, acceptor: str) -> None:
        caller, callee, scheduler = self._endpoints[dialler], self._endpoints[acceptor], self._scheduler
        first = scheduler.time + scheduler.random.uniform(0.001, 0.02)
        second = first + scheduler.random.uniform(0.0, 0.02)
        connection = self._newest[frozenset((dialler, acceptor))] = Connection(dialler, acceptor, first)
        incarnations = (caller.incarnation, callee.incarnation)

        def come_up(end: str) -> None:
            if (
                (caller.incarnation, callee.incarnation) == incarnations
                and caller.up
                and callee.up
                and connection.alive
            ):
                self._establish_at(connection, end)
            elif connection.alive:
                self._break(connection, 0.0)

        scheduler.at(second, lambda: come_up(dialler))  # a link is up at the dialler only after the acceptor's hello
        scheduler.at(first, lambda: come_up(acceptor))

    def _establish_at(self, connection: Connection, end: str) -> None:
        peer = connection.other(end)
        old = self._links.get((end, peer))
        if old is not None:
            self._close(old, end)
            del self._links[end, peer]
            self._endpoints[end].link_down(peer)
        self._links[end, peer] = connection
        self._endpoints[end].link_up(peer)
        if connection.flights[end]:
            self._drain_at(connection, end, max(self._scheduler.time, connection.flights[end][0].arrival))

    def _close(self, old: Connection, end: str) -> None:
        """Close the old connection at `end`, which has a newer one.

        The other end may go on using the old one for a moment, and still receives what is under way on it.
        """
        if not old.alive:
            return
        if old.closed is not None:  # both have gone over
            old.alive = False
            return
        self._scheduler.counts["second connections"] += 1
        old.closed = end
        old.flights[end].clear()
        self._notice(old, old.other(end), self._scheduler.random.uniform(0.0, 1.0))

    # ---- breaking

    def reset(self, quickly: bool) -> None:
        """Break a random connection."""
        alive = sorted({c.ends for c in self._links.values() if c.alive})
        if alive:
            self._scheduler.counts["resets"] += 1
            ends = self._scheduler.random.choice(alive)
            for connection in {id(c): c for c in self._links.values() if c.alive and c.ends == ends}.values():
                self._break(connection, 0.05 if quickly else 3.5)

    def on_process_down(self, name: str) -> None:
        """Break the connections of a crashed process. Its peers notice at once or after a delay."""
        mine = [c for (end, _), c in self._links.items() if end == name]
        for connection in mine:
            del self._links[name, connection.other(name)]
        for connection in {id(c): c for c in [*mine, *self._links.values()] if name in c.ends}.values():
            self._break(connection, 0.05 if self._scheduler.chance(0.7) else 3.5)

    def _break(self, connection: Connection, notice: float) -> None:
        if not connection.alive:
            return
        connection.alive = False
        scheduler, (dialler, acceptor) = self._scheduler, connection.ends
        if self._options.duplicates and connection.flights[acceptor] and scheduler.chance(0.5):
            late = scheduler.random.uniform(0.01, 2.0)  # what the dialler's kernel had sent already
            for number, flight in enumerate(connection.flights[acceptor]):
                self._redeliver(dialler, acceptor, flight, late + number / 1000)
        for end in connection.ends:
            connection.flights[end].clear()
            self._notice(connection, end, scheduler.random.uniform(0.0, notice))

    def _notice(self, connection: Connection, end: str, seconds: float) -> None:
        peer = connection.other(end)

        def notice() -> None:
            if self._links.get((end, peer)) is connection:
                del self._links[end, peer]
                self._endpoints[end].link_down(peer)
            if end == connection.ends[0]:
                self._dial_soon(end, peer, self._scheduler.random.uniform(0.02, self._options.reconnect))

        self._scheduler.after(seconds, notice)

    # ---- partitions

    def is_unblocked(self, one: str, other: str) -> bool:
        """Return whether packets pass in both directions, regardless of certificates."""
        return (one, other) not in self._blocked and (other, one) not in self._blocked

    def reachable(self, one: str, other: str) -> bool:
        """Whether a new link can be made."""
        return self.is_unblocked(one, other) and self.admits(one, other)

    def is_connected(self, end: str, peer: str) -> bool:
        """Whether `end` has a link to `peer`, or is about to."""
        newest = self._newest.get(frozenset((end, peer)))
        return (end, peer) in self._links or (newest is not None and newest.alive)

    def drop(self, end: str, peer: str) -> None:
        """`end` closes its link to `peer`, for the other end to notice."""
        connection = self._links.get((end, peer))
        if connection is not None:
            del self._links[end, peer]
            self._endpoints[end].link_down(peer)
            self._break(connection, 0.05)

    def block(self, source: str, target: str) -> None:
        """Hold back all messages from `source` to `target`. After a while the connection times out."""
        self._blocked.add((source, target))
        for connection in {id(c): c for c in self._links.values() if set(c.ends) == {source, target}}.values():
            if connection.blocked_since is None:
                connection.blocked_since = self._scheduler.time
                give_up = partial(self._give_up, connection, self._scheduler.time)
                self._scheduler.after(self._scheduler.random.uniform(1.0, 4.0), give_up)

    def _give_up(self, connection: Connection, since: float) -> None:
        if connection.blocked_since == since:
            self._break(connection, 1.0)

    def unblock(self) -> None:
        """End all partitions and link faults. The messages that were held back arrive first."""
        self._blocked.clear()
        self.lag.clear()
        self.narrow.clear()
        for (end, _), connection in self._links.items():
            connection.blocked_since = None
            if connection.flights[end]:
                self._drain_at(connection, end, max(self._scheduler.time + 0.001, connection.flights[end][0].arrival))
