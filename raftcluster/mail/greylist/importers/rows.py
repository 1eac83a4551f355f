"""Turns an inventory into rows of the greylist's tables."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Final

from raftcluster.mail.greylist.importers.inventory import ROW_ERRORS, Inventory, TripletHistory
from raftcluster.mail.greylist.importers.spool import Spool
from raftcluster.mail.greylist.key_schemes import KeyScheme
from raftcluster.mail.greylist.machine import clients
from raftcluster.mail.greylist.machine.clients import PASSES_MAX, ClientRecord, client_key
from raftcluster.mail.greylist.machine.record import Record, join, node_label
from raftcluster.mail.greylist.machine.rules import key_of, network_of, normal_recipient, normal_sender, pack_triplet
from raftcluster.mail.greylist.machine.settings import Settings

_PARTS: Final = 16
_CACHED: Final = 32_768
"""The normal forms of this many networks, and of as many recipients, are cached."""


class SpooledRows:
    """Rows of a table, in parts by the beginning of their keys. Only one part is in memory at a time."""

    def __init__(self, join: Callable[[bytes, bytes], bytes]) -> None:
        """`join` makes one row of two with the same key."""
        self._join = join
        self._parts = [Spool[tuple[bytes, bytes]]() for _ in range(_PARTS)]

    def __bool__(self) -> bool:
        return any(self._parts)

    def add(self, key: bytes, row: bytes) -> None:
        self._parts[key[0] * _PARTS // 256].append((key, row))

    def rows(self, order: Callable[[bytes], int] | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yield each key once, with its joined row. If `order` is given, the rows of each part are sorted by it."""
        for part in self._parts:
            joined: dict[bytes, bytes] = {}
            for key, row in part:
                joined[key] = self._join(joined[key], row) if key in joined else row
            yield from joined.items() if order is None else sorted(joined.items(), key=lambda each: order(each[1]))


class InventoryRows:
    """The records of an inventory that are alive under `settings` at the cluster time `now`.

    Invalid records are noted in the inventory as skipped.
    """

    def __init__(self, found: Inventory, predecessor: str, settings: Settings, now: int) -> None:
        self._settings = settings
        self._waits = settings.waits()
        self._now = now
        self._counters = [((node_label(predecessor), 1, passes),) for passes in (0, 1)]
        self.triplets = SpooledRows(_join_records)
        self.inherited = SpooledRows(_join_records)
        self.clients = SpooledRows(_join_clients)
        self.end = 0
        """The time at which the last record expires."""
        self.expired = 0
        self.schemes: set[KeyScheme] = set()
        """The schemes without which checks would not find some of the records."""
        network = lru_cache(_CACHED)(self._network)
        mailbox = lru_cache(_CACHED)(normal_recipient)
        for client, sender, recipient, seen in found.triplets:
            try:
                triplet = pack_triplet(network(client), normal_sender(sender), mailbox(recipient))
                self._add(self.triplets, key_of(triplet), b"" if settings.privacy else triplet, seen)
            except ROW_ERRORS as error:
                found.skip_row(b" ".join((client.encode(errors="replace"), sender, recipient)), error)
        for key, seen in found.inherited:
            self._add(self.inherited, key, b"", seen)
        for client, passes, is_exempt, last in found.clients:
            try:
                self._add_client(client, max(passes, settings.auto_allow) if is_exempt else passes, self._time(last))
            except ROW_ERRORS as error:
                found.skip_row(client, error)
        if (scheme := found.scheme) is not None:
            # A scheme without records of its own finds triplets, whose networks are at least as wide as the cluster's.
            widths = min(scheme.network4, settings.network4), min(scheme.network6, settings.network6)
            self.schemes.add(scheme if found.inherited else KeyScheme(scheme.name, *widths))

    def drop_inherited(self) -> None:
        self.inherited = SpooledRows(_join_records)

    def _network(self, client: str) -> bytes:
        """Return the client's network in the cluster, or its own, if that is wider."""
        address, _, width = client.partition("/")
        widths = [self._settings.network4, self._settings.network6]
        is_six = ":" in address
        if width and not (width.isdecimal() and 0 < int(width) <= (128 if is_six else 32)):
            raise ValueError(f"/{width} is no prefix length")
        if width and int(width) < widths[is_six]:
            widths[is_six] = int(width)
            self.schemes.add(KeyScheme("triplet", *widths))
        return network_of(address, *widths)

    def _add(self, records: SpooledRows, key: bytes, triplet: bytes, seen: TripletHistory) -> None:
        last = self._time(seen[1])
        passed = seen[2]
        first = min(self._time(seen[0]), last)
        expires = last + self._waits.life if passed else first + self._waits.window
        if expires <= self._now:
            self.expired += 1
            return
        records.add(key, Record(first, last, expires, passed, self._counters[passed], triplet).pack())
        self.end = max(self.end, expires)

    def _add_client(self, address: str, passes: int, last: int) -> None:
        network = self._network(address)
        key = client_key(network)
        expires = last + self._waits.life
        if expires <= self._now:
            self.expired += 1
            return
        client = ClientRecord(
            last, expires, last, last, min(passes, PASSES_MAX), 0, b"" if self._settings.privacy else network
        )
        self.clients.add(key, client.pack())

    def _time(self, seconds: float) -> int:
        """Convert a Unix time to milliseconds of cluster time. The result is never negative or in the future."""
        time = seconds * 1000
        return self._now if time > self._now else int(time) if time > 0 else 0


def _join_records(one: bytes, other: bytes) -> bytes:
    return join(Record.unpack(one), Record.unpack(other)).pack()


def _join_clients(one: bytes, other: bytes) -> bytes:
    return clients.join(ClientRecord.unpack(one), ClientRecord.unpack(other)).pack()
