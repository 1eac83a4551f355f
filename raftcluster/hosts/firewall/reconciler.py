"""`FirewallReconciler` keeps a node's nftables table equal to the cluster's membership.

It compares the wanted addresses with the kernel's table, not with what it set last, because another program may have
flushed the rule set. It does so on its own thread, whenever the cluster's tables change and every few seconds. If the
table cannot be maintained, the node goes on with an alarm and an event, since mutual TLS authenticates its peers in any
case.

The table is created from the stored addresses before the node listens, and every change is one transaction. So the port
is never open to all. A member may come from its advertised address and, as behind a router, from the addresses of its
invitation and of its links. All are stored, so that a failing name server does not lock members out. A member that
comes from any other address is blocked. After 15 seconds its alarm `alone` names the command that admits it,
`raftcluster members move`.
"""

from __future__ import annotations

import json
import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, field
from types import MappingProxyType
from typing import Any, Final

from raftcluster.errors import Refusal, Unavailable
from raftcluster.hosts.firewall.foreign_rules import Obstacle, obstacles
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.firewall.table import KernelTable, NodeTable, is_node_table, nft_address
from raftcluster.internal.background import Background
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets

log = logging.getLogger("raftcluster.firewall")

INTERVAL_SECONDS: Final = 5.0
CLOSE_SECONDS: Final = 5.0
"""A name lookup cannot be interrupted."""
FILE: Final = "firewall.json"
"""The stored `MemberAddresses`, in the data directory."""

LINKS: Final = 4
"""The number of link addresses that are remembered for each member."""
NAMES_SECONDS: Final = 60.0
"""The interval of name lookups: within it a node that has moved is admitted."""
ADDRESSES: Final = 16
"""The limit for one name."""

Resolve = Callable[[str], Iterable[str]]
"""Returns the addresses of a name; none if it does not resolve. Does not raise."""
Note = Callable[..., None]
"""`note(event, **fields)` records an event."""


@dataclass(frozen=True, slots=True)
class WantedRules:
    """The hosts that the cluster admits."""

    members: Mapping[str, str]
    """Maps the id of each other member to its name or address."""
    links: Mapping[str, str] = field(default_factory=dict)
    """Maps the id of each linked member to the address of its link."""
    invited: Mapping[str, int] = field(default_factory=dict)
    """Maps each invited name or address to the seconds that its invitation has left."""
    former: frozenset[str] = frozenset()
    """Members of a destroyed or recovered cluster, which may ask for its tombstone or the recovery statement."""
    moved: frozenset[str] = frozenset()
    """New places of members whose change of address is not committed yet."""
    listed: frozenset[str] = frozenset()
    """Hosts that may ask to join with the shared secret."""
    joined_from: Mapping[str, Iterable[str]] = field(default_factory=dict)
    """Maps the id of a member to the addresses of the invitation that it has used, while the cluster has that."""


class FirewallReconciler(Background):
    """Makes a node's nftables table follow the members.

    Any thread may use it, but the tick thread may call only `wake`.

    The table stays after `close`: the port needs no less protection while no node listens.
    """

    def __init__(
        self,
        directory: DataDirectory,
        table: str,
        port: int,
        look: Callable[[], WantedRules],
        note: Note,
        resolve: Resolve,
        *,
        nft: Nft | None = None,
    ) -> None:
        """`look` returns the wanted rules; it may raise `RaftclusterError` if the node does not know them yet."""
        super().__init__("firewall", close_seconds=CLOSE_SECONDS, postpone_seconds=INTERVAL_SECONDS)
        self.table = table
        self.port = port
        self._directory = directory
        self._look = look
        self._note = note
        self._resolve = resolve
        self._nft = nft or Nft()
        self._known = self._stored()
        self._lock = threading.Lock()
        self._prepared: WantedRules | None = None
        """The rules of a table that `prepare` has created, until `look` succeeds."""
        self._troubles: dict[str, str] = {}
        self._state: dict[str, Any] = {}
        self.obstacles: list[Obstacle] = []
        """These chains of other programs are certain to keep the members out."""

    def prepare(self, members: Mapping[str, str]) -> None:
        """Create the table unless it exists, before the node listens. Does not wait for name servers."""
        with self._lock:
            try:
                if not self._nft.table(self.table):
                    self._prepared = WantedRules(members)
                    self._known.update(members, {}, lambda name: ())
                    self._create(self._wanted_table(self._prepared))
            except Refusal as error:
                self._fail(error)

    def troubles(self) -> dict[str, str]:
        """Return the texts of the present alarms, by their codes."""
        return dict(self._troubles)

    def state(self) -> dict[str, Any]:
        """Return the firewall's part of the status.

        It has the table, the port, the admitted addresses, the counts of packets, and the foreign chains whose outcome
        cannot be told.
        """
        return dict(self._state)

    def step(self) -> None:
        """Compare and correct once. Raises `RaftclusterError` if the node does not know the wanted rules."""
        try:
            wanted = self._look()
            self._prepared = None
        except Unavailable:
            if self._prepared is None:
                self._check_foreign_rules_only()
                raise
            # A node that has just joined learns nothing newer before a member links to it.
            wanted = self._prepared
        with self._lock:
            if self._known.update(wanted.members, wanted.links, self._resolve, wanted.joined_from):
                self._directory.write(FILE, json.dumps(asdict(self._known)).encode())
            table = self._wanted_table(wanted)
            if self._closed.is_set():  # the table may have been removed for good during the name lookups
                return
            try:
                found = self._reconcile(table)
                foreign = self._check_foreign_rules(wanted.links.values() or table.sources)
            except Refusal as error:
                self._fail(error)
                return
            self._state = {
                "table": self.table,
                "port": self.port,
                "members": sorted(table.members),
                "invited": sorted(table.invited),
                "admitted": found.admitted if found else 0,
                "dropped": found.dropped if found else 0,
                "uncertain": [str(each) for each in foreign if not each.is_certain],
            }

    def _step(self) -> float:
        self.step()
        return INTERVAL_SECONDS

    def _check_foreign_rules_only(self) -> None:
        """Check the rules of other programs while the members are not known. They may be why the node is behind."""
        with self._lock:
            if self._closed.is_set() or "firewall" in self._troubles:  # Only a correct table ends that alarm.
                return
            try:
                self._check_foreign_rules(self._known.addresses())
            except Refusal as error:
                self._fail(error)

    def _check_foreign_rules(self, sources: Iterable[str]) -> list[Obstacle]:
        """Return the chains that may keep out these addresses, and raise or end the alarm about the certain ones."""
        versions = {4 if "." in each else 6 for each in sources}
        foreign = self._remove_orphans(obstacles(self._nft.ruleset(), self.port, self.table, versions))
        self.obstacles = [each for each in foreign if each.is_certain]
        blocking = "; ".join(map(str, self.obstacles))
        self._troubles = {"firewall-foreign": blocking} if blocking else {}
        return foreign

    def _reconcile(self, table: NodeTable) -> KernelTable | None:
        """Make the kernel's table equal to `table`. Returns the one before."""
        found = KernelTable.read(self._nft.table(table.name), table.name)
        if found is None or not found.has_frame_of(table):
            self._create(table)
        elif not found.has_elements_of(table):
            self._nft.apply(table.update())
            before = found.members | set(found.invited)
            added = sorted(table.sources - before)
            removed = sorted(before - table.sources)
            if added or removed:
                self._note("firewall-changed", table=table.name, added=added, removed=removed)
        return found

    def _remove_orphans(self, found: list[Obstacle]) -> list[Obstacle]:
        """Remove the tables that former nodes have left for this port, and return the other obstacles.

        The tables stay while another socket listens at the port, because that may be a node at another address of this
        host.
        """
        orphans = [each.table for each in found if is_node_table(each.table)]
        if not orphans or sockets.listeners(self.port) > 1:
            return found
        for name in orphans:
            self._nft.apply(NodeTable(name, self.port).removal())
            log.warning("table %s of a former node is removed: it kept members from port %d", name, self.port)
        return [each for each in found if each.table not in orphans]

    def _create(self, table: NodeTable) -> None:
        self._nft.apply(table.creation())
        self._note("firewall-created", table=table.name, port=table.port, sources=sorted(table.sources))

    def _wanted_table(self, wanted: WantedRules) -> NodeTable:
        hosts = wanted.former | wanted.moved | wanted.listed
        others = {each for host in hosts for each in addresses_of(host, self._resolve)}
        members = self._known.addresses() | others
        invited: dict[str, int] = {}
        for host, seconds in wanted.invited.items():
            for address in addresses_of(host, self._resolve):
                if address not in members:
                    invited[address] = max(seconds, invited.get(address, 0))
        return NodeTable(self.table, self.port, members, invited)

    def _fail(self, error: Refusal) -> None:
        text = f"the nftables table {self.table} cannot be kept up to date: {error.message}"
        if self._troubles.get("firewall") != text:
            log.error("%s", text)
            self._note("firewall-failed", table=self.table, reason=str(error))
        self._troubles = {"firewall": text}
        self.obstacles = []

    def _stored(self) -> MemberAddresses:
        file = self._directory.path / FILE
        try:
            return MemberAddresses(**json.loads(file.read_bytes()))
        except FileNotFoundError:
            return MemberAddresses()
        except (OSError, ValueError, TypeError) as error:
            log.warning("%s is unusable, members' addresses are looked up again: %s", file, error)
            return MemberAddresses()


@dataclass(slots=True)
class MemberAddresses:
    """The remembered addresses of members, by node id. Stored in the data directory as JSON."""

    named: dict[str, list[str]] = field(default_factory=dict)
    seen: dict[str, list[str]] = field(default_factory=dict)

    def addresses(self) -> frozenset[str]:
        return frozenset(each for addresses in (*self.named.values(), *self.seen.values()) for each in addresses)

    def update(
        self,
        members: Mapping[str, str],
        links: Mapping[str, str],
        resolve: Resolve,
        joined_from: Mapping[str, Iterable[str]] = MappingProxyType({}),
    ) -> bool:
        """Return True if anything has changed.

        By node id, `members` has the hosts and `links` the addresses of the links.
        """
        before = self.named, self.seen
        self.named = {node: addresses_of(host, resolve) or self.named.get(node, []) for node, host in members.items()}
        self.seen = {node: addresses for node, addresses in self.seen.items() if node in members}
        # A link that this node has dialled does not show from where the member connects, but its invitation does.
        for node in (joined_from.keys() & members.keys()) - self.seen.keys():
            invited = {each for host in joined_from[node] for each in addresses_of(host, resolve)}
            self.seen[node] = sorted(invited.difference(self.named[node]))[:LINKS]
        for node, address in links.items():
            if node in members and address not in self.named[node]:
                others = [each for each in self.seen.get(node, []) if each != address]
                self.seen[node] = [*others, address][-LINKS:]
        return before != (self.named, self.seen)


class AddressCache:
    """Calls `resolve` for each name once per `NAMES_SECONDS`. Only one thread may use it."""

    def __init__(self, resolve: Resolve, clock: Callable[[], float] = time.monotonic) -> None:
        self._resolve = resolve
        self._clock = clock
        self._known: dict[str, tuple[float, list[str]]] = {}

    def __call__(self, name: str) -> Iterable[str]:
        now = self._clock()
        self._known = {each: found for each, found in self._known.items() if now - found[0] < NAMES_SECONDS}
        if name not in self._known:
            self._known[name] = (now, list(self._resolve(name)))
        return self._known[name][1]


def addresses_of(host: str, resolve: Resolve) -> list[str]:
    """Return the addresses of a name, sorted, or the address `host` itself."""
    try:
        return [nft_address(host)]
    except ValueError:
        return sorted({nft_address(each) for each in resolve(host)})[:ADDRESSES]
