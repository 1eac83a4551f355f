"""`FirewallReconciler`, which keeps a node's nftables table in sync with the cluster membership.

It compares the desired addresses with the kernel's table rather than with what it last wrote, because another program
may have flushed the ruleset. It runs on its own thread, whenever the cluster's tables change and every few seconds. If
the nftables table cannot be maintained, the node raises an alarm, records an event and keeps running, since mutual TLS
authenticates its peers anyway.

The table is created from the stored addresses before the node listens, and every change is a single transaction, so
neither startup nor an update opens the port to everyone. A member may connect from its advertised address or, for
example behind a router, from the addresses of its invitation and its links. All of these are persisted, so that a DNS
failure does not lock members out. A member that connects from an address that the table does not admit is blocked, and
raises the `alone` alarm after 15 seconds of isolation. If that member advertises a new address, the next step in its
status is the command that admits it, `raftcluster members move`.

A removed member stays admitted for a limited time, so that it can ask and learn of its removal. Only the addresses that
were remembered for it count. Its name is not looked up again, because it may lead to someone else's host by then.
"""

import json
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
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets

log = get_queued_logger("raftcluster.firewall")

INTERVAL_SECONDS: Final = 5.0
CLOSE_SECONDS: Final = 5.0
"""How long `close` waits for the thread. Bounded because a name lookup cannot be interrupted."""
FILE: Final = "firewall.json"
"""The file in the data directory that stores `MemberAddresses`."""

LINKS: Final = 4
"""Maximum number of observed connection addresses to remember per member."""
NAMES_SECONDS: Final = 60.0
"""How long name lookups are cached. A node whose name resolves to a new address may wait this long to be admitted."""
ADDRESSES: Final = 16
"""Maximum number of addresses admitted for one host name."""

Resolve = Callable[[str], Iterable[str]]
"""A function that returns the addresses of a name (empty if it does not resolve). Must not raise."""
Note = Callable[..., None]
"""A callback that records an event, called as `note(event, **fields)`."""


@dataclass(frozen=True, slots=True)
class WantedRules:
    """The hosts that the firewall should admit."""

    members: Mapping[str, str]
    """The host name or address of each other member, by node id."""
    links: Mapping[str, str] = field(default_factory=dict)
    """The address of the current connection to each member, by node id. Disconnected members are omitted."""
    invited: Mapping[str, int] = field(default_factory=dict)
    """Seconds until each invitation expires, by invited name or address."""
    former: frozenset[str] = frozenset()
    """Hosts that were members before the cluster was destroyed or recovered.

    They are admitted so that they can fetch the tombstone or the recovery statement.
    """
    moved: frozenset[str] = frozenset()
    """New addresses of members whose address change is not committed yet."""
    listed: frozenset[str] = frozenset()
    """Hosts that may ask to join with the shared secret."""
    joined_from: Mapping[str, Iterable[str]] = field(default_factory=dict)
    """The addresses in the last invitation that each member used, by node id.

    A member is omitted once the cluster no longer stores its invitation.
    """
    removed: Mapping[str, int] = field(default_factory=dict)
    """Seconds for which each removed member stays admitted, by node id. They count from the step that first sees it."""


class FirewallReconciler(Background):
    """Background loop that keeps a node's nftables table in sync with the membership.

    May be used from any thread, but the tick thread may call only `wake`.

    The table remains after `close`, because the port still needs protection while no node is listening.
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
        """Create a reconciler for the nftables table `table`, which protects `port`.

        `look` returns the desired rules, and may raise `RaftclusterError` if the node does not know them yet.
        """
        super().__init__("firewall", close_seconds=CLOSE_SECONDS, postpone_seconds=INTERVAL_SECONDS)
        self.table = table
        self.port = port
        self._directory = directory
        self._get_wanted = look
        self._record_event = note
        self._resolve = resolve
        self._nft = nft or Nft()
        self._known = self._load_addresses()
        self._lock = threading.Lock()
        # The rules that `prepare` created the table with. Used until `look` first succeeds.
        self._prepared: WantedRules | None = None
        self._alarms: dict[str, str] = {}
        self._state: dict[str, Any] = {}
        self.obstacles: list[Obstacle] = []
        """Other programs' chains that definitely block the members."""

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

    def alarms(self) -> dict[str, str]:
        """Return the messages of the active alarms, by alarm code."""
        return dict(self._alarms)

    def state(self) -> dict[str, Any]:
        """Return the firewall section of the node's status.

        It contains the table name, the port, the admitted addresses, the packet counts, and the foreign chains whose
        outcome is uncertain.
        """
        return dict(self._state)

    def step(self) -> None:
        """Reconcile the table once. Raises `RaftclusterError` if the node does not know the desired rules yet."""
        try:
            wanted = self._get_wanted()
            self._prepared = None
        except Unavailable:
            if self._prepared is None:
                self._check_foreign_rules_only()
                raise
            # A node that has just joined cannot learn anything newer until a member connects to it.
            wanted = self._prepared
        with self._lock:
            # This step also forgets a member that it moves to `removed`, so `update` reports that change.
            self._known.keep_removed(wanted.removed, int(time.time()))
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
        """Check only other programs' firewall rules. Used while the node does not know the membership.

        Those rules may be the reason why the node cannot catch up.
        """
        with self._lock:
            if self._closed.is_set() or "firewall" in self._alarms:  # Only a correct table clears that alarm.
                return
            try:
                self._check_foreign_rules(self._known.addresses())
            except Refusal as error:
                self._fail(error)

    def _check_foreign_rules(self, sources: Iterable[str]) -> list[Obstacle]:
        """Return the chains of other programs that may block connections from `sources`.

        Raises the alarm `firewall-foreign` if any of them definitely does, and clears it otherwise. Also removes the
        tables left behind by former nodes.
        """
        versions = {4 if "." in each else 6 for each in sources}
        foreign = self._remove_orphans(obstacles(self._nft.ruleset(), self.port, self.table, versions))
        self.obstacles = [each for each in foreign if each.is_certain]
        blocking = "; ".join(map(str, self.obstacles))
        self._alarms = {"firewall-foreign": blocking} if blocking else {}
        return foreign

    def _reconcile(self, table: NodeTable) -> KernelTable | None:
        """Update the kernel's table to match `table`. Return its previous state, or None if it did not exist."""
        found = KernelTable.read(self._nft.table(table.name), table.name)
        if found is None or not found.has_frame_of(table):
            self._create(table)
        elif not found.has_elements_of(table):
            self._nft.apply(table.update())
            before = found.members | set(found.invited)
            added = sorted(table.sources - before)
            removed = sorted(before - table.sources)
            if added or removed:
                self._record_event("firewall-changed", table=table.name, added=added, removed=removed)
        return found

    def _remove_orphans(self, found: list[Obstacle]) -> list[Obstacle]:
        """Remove the tables that former nodes left behind for this port, and return the remaining blocking chains.

        The tables are kept while another socket is listening on the port, because that socket may belong to a running
        node on another of this host's addresses.
        """
        orphans = [each.table for each in found if is_node_table(each.table)]
        if not orphans or sockets.listeners(self.port) > 1:
            return found
        for name in orphans:
            self._nft.apply(NodeTable(name, self.port).removal())
            log.warning("removed table %s of a former node: it blocked members from port %d", name, self.port)
        return [each for each in found if each.table not in orphans]

    def _create(self, table: NodeTable) -> None:
        self._nft.apply(table.creation())
        self._record_event("firewall-created", table=table.name, port=table.port, sources=sorted(table.sources))

    def _wanted_table(self, wanted: WantedRules) -> NodeTable:
        hosts = wanted.former | wanted.moved | wanted.listed
        others = {each for host in hosts for each in addresses_of(host, self._resolve)}
        members = self._known.addresses() | others
        # The kernel ends these admissions, even if the node is stopped.
        invited: dict[str, int] = {}
        now = int(time.time())
        removed = [(address, end - now) for address, end in self._known.removed.items() if end > now]
        for host, seconds in [*wanted.invited.items(), *removed]:
            for address in addresses_of(host, self._resolve):
                if address not in members:
                    invited[address] = max(seconds, invited.get(address, 0))
        return NodeTable(self.table, self.port, members, invited)

    def _fail(self, error: Refusal) -> None:
        text = f"the nftables table {self.table} cannot be kept up to date: {error.message}"
        if self._alarms.get("firewall") != text:
            log.error("%s", text)
            self._record_event("firewall-failed", table=self.table, reason=str(error))
        self._alarms = {"firewall": text}
        self.obstacles = []

    def _load_addresses(self) -> MemberAddresses:
        file = self._directory.path / FILE
        try:
            return MemberAddresses(**json.loads(file.read_bytes()))
        except FileNotFoundError:
            return MemberAddresses()
        except (OSError, ValueError, TypeError) as error:
            log.warning("%s is unusable; looking up the members' addresses again: %s", file, error)
            return MemberAddresses()


@dataclass(slots=True)
class MemberAddresses:
    """The remembered addresses of members, by node id. Stored in the data directory as JSON."""

    named: dict[str, list[str]] = field(default_factory=dict)
    seen: dict[str, list[str]] = field(default_factory=dict)
    removed: dict[str, int] = field(default_factory=dict)
    """For each address of a removed member, the end of its admission in seconds since the epoch."""

    def addresses(self) -> frozenset[str]:
        """Return the addresses of the current members."""
        return frozenset(each for addresses in (*self.named.values(), *self.seen.values()) for each in addresses)

    def keep_removed(self, seconds_by_node: Mapping[str, int], now: int) -> None:
        """Begin the limited admission of removed members. Call this before `update` forgets their addresses."""
        current = self.addresses()  # A host that has joined again is a member, and its next removal counts again.
        self.removed = {address: end for address, end in self.removed.items() if end > now and address not in current}
        for node, seconds in seconds_by_node.items():
            for address in (*self.named.get(node, ()), *self.seen.get(node, ())):
                self.removed[address] = now + seconds

    def update(
        self,
        members: Mapping[str, str],
        links: Mapping[str, str],
        resolve: Resolve,
        joined_from: Mapping[str, Iterable[str]] = MappingProxyType({}),
    ) -> bool:
        """Refresh the remembered addresses, and return whether anything changed.

        `members` maps node ids to hosts, and `links` maps node ids to link addresses.
        """
        before = self.named, self.seen
        self.named = {node: addresses_of(host, resolve) or self.named.get(node, []) for node, host in members.items()}
        self.seen = {node: addresses for node, addresses in self.seen.items() if node in members}
        # An outgoing link does not reveal the member's source address, but the member's invitation does.
        for node in (joined_from.keys() & members.keys()) - self.seen.keys():
            invited = {each for host in joined_from[node] for each in addresses_of(host, resolve)}
            self.seen[node] = sorted(invited.difference(self.named[node]))[:LINKS]
        for node, address in links.items():
            if node in members and address not in self.named[node]:
                others = [each for each in self.seen.get(node, []) if each != address]
                self.seen[node] = [*others, address][-LINKS:]
        return before != (self.named, self.seen)


class AddressCache:
    """A cache that calls `resolve` at most once per name every `NAMES_SECONDS`. Not thread-safe."""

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
    """Resolve `host` to a sorted list of at most `ADDRESSES` addresses. An IP address resolves to itself."""
    try:
        return [nft_address(host)]
    except ValueError:
        return sorted({nft_address(each) for each in resolve(host)})[:ADDRESSES]
