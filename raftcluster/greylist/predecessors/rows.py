"""The rows of the greylist's tables for an inventory."""

from __future__ import annotations

from functools import cache

from raftcluster.greylist.key_schemes import KeyScheme
from raftcluster.greylist.predecessors.inventory import ROW_ERRORS, Inventory, TripletHistory
from raftcluster.machines.greylist import clients
from raftcluster.machines.greylist.clients import PASSES_MAX, ClientRecord, client_key
from raftcluster.machines.greylist.record import Record, join, node_label
from raftcluster.machines.greylist.rules import key_of, network_of, normal_recipient, normal_sender, pack_triplet
from raftcluster.machines.greylist.settings import Settings


class InventoryRows:
    """The living records of an inventory under `settings`, at the cluster time `now`. Invalid ones are added to its skipped ones."""

    def __init__(self, found: Inventory, predecessor: str, settings: Settings, now: int) -> None:
        self._settings, self._waits, self._now = settings, settings.waits(), now
        self._counters = [((node_label(predecessor), 1, passes),) for passes in (0, 1)]
        self.triplets: dict[bytes, Record] = {}
        self.inherited: dict[bytes, Record] = {}
        self.clients: dict[bytes, ClientRecord] = {}
        self.expired = 0
        self.schemes: set[KeyScheme] = set()
        """The schemes without which checks would not find some of the records."""
        network, mailbox = cache(self._network), cache(normal_recipient)
        for client, sender, recipient, seen in found.triplets:
            try:
                triplet = pack_triplet(network(client), normal_sender(sender), mailbox(recipient))
                self._add(self.triplets, key_of(triplet), b"" if settings.privacy else triplet, seen)
            except ROW_ERRORS as error:
                found.skip(b" ".join((client.encode(errors="replace"), sender, recipient)), error)
        for key, seen in found.inherited:
            self._add(self.inherited, key, b"", seen)
        for client, passes, is_exempt, last in found.clients:
            try:
                self._add_client(client, max(passes, settings.auto_allow) if is_exempt else passes, self._time(last))
            except ROW_ERRORS as error:
                found.skip(client, error)
        if (scheme := found.scheme) is not None:
            # A scheme without records of its own finds triplets, whose networks are at least as wide as the cluster's.
            widths = min(scheme.network4, settings.network4), min(scheme.network6, settings.network6)
            self.schemes.add(scheme if found.inherited else KeyScheme(scheme.name, *widths))

    def _network(self, client: str) -> bytes:
        """The client's network in the cluster; or its own, if that is wider."""
        address, _, width = client.partition("/")
        widths, is_six = [self._settings.network4, self._settings.network6], ":" in address
        if width and not (width.isdecimal() and 0 < int(width) <= (128 if is_six else 32)):
            raise ValueError(f"/{width} is no prefix length")
        if width and int(width) < widths[is_six]:
            widths[is_six] = int(width)
            self.schemes.add(KeyScheme("triplet", *widths))
        return network_of(address, *widths)

    def _add(self, records: dict[bytes, Record], key: bytes, triplet: bytes, seen: TripletHistory) -> None:
        last = self._time(seen.last)
        first = min(self._time(seen.first), last)
        expires = last + self._waits.life if seen.passed else first + self._waits.window
        if expires <= self._now:
            self.expired += 1
            return
        record = Record(first, last, expires, seen.passed, self._counters[seen.passed], triplet)
        records[key] = join(records[key], record) if key in records else record

    def _add_client(self, address: str, passes: int, last: int) -> None:
        network = self._network(address)
        key, expires = client_key(network), last + self._waits.life
        if expires <= self._now:
            self.expired += 1
            return
        client = ClientRecord(
            last, expires, last, last, min(passes, PASSES_MAX), 0, b"" if self._settings.privacy else network
        )
        self.clients[key] = clients.join(self.clients.get(key, client), client)

    def _time(self, seconds: float) -> int:
        """Cluster time, between its beginning and now."""
        time = seconds * 1000
        return self._now if time > self._now else int(time) if time > 0 else 0
