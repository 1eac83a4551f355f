"""Converts an inventory, the data read from the previous greylister, into rows of the greylist's tables.

Several of the inventory's records may map to the same table key, for example if their clients are in one network. Their
rows are then joined into one. There may be millions of rows, so they are buffered in temporary files rather than in
memory.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Final

from raftcluster.internal.throttling.progress import counted
from raftcluster.mail.greylist.importers.inventory import ROW_ERRORS, Inventory, TripletHistory
from raftcluster.mail.greylist.importers.spool import Spool
from raftcluster.mail.greylist.inherited.key_schemes import KeyScheme
from raftcluster.mail.greylist.machine import clients
from raftcluster.mail.greylist.machine.clients import PASSES_MAX, ClientRecord, client_key
from raftcluster.mail.greylist.machine.record import Record, join, node_label
from raftcluster.mail.greylist.machine.rules import key_of, network_of, normal_recipient, normal_sender, pack_triplet
from raftcluster.mail.greylist.machine.settings import Settings, waits_of

_PARTITION_COUNT: Final = 16
"""Number of temporary files for the rows of one table. Keys are hashes, so the files fill evenly."""
_NORMAL_FORM_CACHE_SIZE: Final = 32_768
"""Capacity of each of the two caches of normal forms, for networks and for recipients."""


class SpooledRows:
    """Keeps the rows of one table in temporary files, which are partitioned by the first byte of the key.

    Rows with the same key are in the same partition, so they can be joined with only one partition in memory.
    """

    def __init__(self, join: Callable[[bytes, bytes], bytes]) -> None:
        """Create an empty table. `join` merges two rows that have the same key."""
        self._join = join
        self._partitions = [Spool[tuple[bytes, bytes]]() for _ in range(_PARTITION_COUNT)]

    def __bool__(self) -> bool:
        return any(self._partitions)

    def add(self, key: bytes, row: bytes) -> None:
        """Add a row. Its key may have been added before."""
        partition = self._partitions[key[0] * _PARTITION_COUNT // 256]
        partition.append((key, row))

    def rows(self, order: Callable[[bytes], int] | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yield each key once, with its joined row. With `order`, each partition is sorted by `order(row)`."""
        for partition in self._partitions:
            rows_by_key: dict[bytes, bytes] = {}
            for key, row in partition:
                if key in rows_by_key:
                    rows_by_key[key] = self._join(rows_by_key[key], row)
                else:
                    rows_by_key[key] = row
            if order is None:
                yield from rows_by_key.items()
            else:
                yield from sorted(rows_by_key.items(), key=lambda key_and_row: order(key_and_row[1]))


class InventoryRows:
    """Converts the records of an inventory to table rows, omitting those that have expired at cluster time `now`.

    Invalid records are marked as skipped in the inventory.
    """

    def __init__(
        self, inventory: Inventory, predecessor: str, settings: Settings, now: int, progress: Callable[[str], None]
    ) -> None:
        self._progress = progress
        self._settings = settings
        self._waits = waits_of(settings)
        self._now = now
        # A record counts attempts per node. In an imported record, the previous greylister stands in for a node.
        self._predecessor_label = node_label(predecessor)
        self.triplets = SpooledRows(_join_records)
        self.inherited = SpooledRows(_join_records)
        """Records that keep the previous greylister's keys, because those keys are hashes or lack part of a triplet."""
        self.clients = SpooledRows(_join_clients)
        self.end = 0
        """The latest expiry time among the triplets and inherited records."""
        self.expired = 0
        """The number of records and clients that were skipped because they had expired."""
        self.schemes: set[KeyScheme] = set()
        """Additional key schemes that checks must use in order to find all of the records."""

        self._add_triplets(inventory)
        for key, history in self._counted(inventory.inherited, "records"):
            self._add_record(self.inherited, key, b"", history)
        self._add_clients(inventory)
        self._add_predecessor_scheme(inventory)

    def drop_inherited(self) -> None:
        """Discard the inherited records.

        Called if the cluster rejects their key scheme, because checks cannot find the records without it.
        """
        self.inherited = SpooledRows(_join_records)

    def _counted[Row: tuple[object, ...]](self, rows: Spool[Row], what: str) -> Iterator[Row]:
        return counted(rows, self._progress, f"of {len(rows)} {what} converted")

    def _add_triplets(self, inventory: Inventory) -> None:
        """Add each triplet in normal form, so that it has the key that a check of the same mail would use."""
        cached_network = lru_cache(_NORMAL_FORM_CACHE_SIZE)(self._network)
        cached_recipient = lru_cache(_NORMAL_FORM_CACHE_SIZE)(normal_recipient)
        for client, sender, recipient, history in self._counted(inventory.triplets, "triplets"):
            try:
                triplet = pack_triplet(cached_network(client), normal_sender(sender), cached_recipient(recipient))
                stored_triplet = b"" if self._settings.privacy else triplet
                self._add_record(self.triplets, key_of(triplet), stored_triplet, history)
            except ROW_ERRORS as error:
                description = b" ".join((client.encode(errors="replace"), sender, recipient))
                inventory.skip_row(description, error)

    def _add_clients(self, inventory: Inventory) -> None:
        """Add the passes that the previous greylister counted for each client."""
        for client, passes, is_exempt, last_pass in self._counted(inventory.clients, "clients"):
            try:
                if is_exempt:
                    # The client stays exempt even if the cluster requires more passes than the predecessor did.
                    passes = max(passes, self._settings.auto_allow)
                self._add_client(client, passes, self._cluster_time(last_pass))
            except ROW_ERRORS as error:
                inventory.skip_row(client, error)

    def _add_predecessor_scheme(self, inventory: Inventory) -> None:
        """Add the previous greylister's key scheme to `schemes`, if checks need it to find the records."""
        scheme = inventory.scheme
        if scheme is None:
            return
        if inventory.inherited:
            self.schemes.add(scheme)  # Inherited keys were made with the predecessor's own prefix lengths.
            return
        # Without inherited records, the scheme serves to find triplets. `_network` has given each of those the
        # cluster's prefix length, or the predecessor's if that is shorter.
        prefix4 = min(scheme.network4, self._settings.network4)
        prefix6 = min(scheme.network6, self._settings.network6)
        self.schemes.add(KeyScheme(scheme.name, prefix4, prefix6))

    def _network(self, client: str) -> bytes:
        """Return the network under which a client is stored. The client is an address, or `ADDRESS/LENGTH`.

        The network has the cluster's prefix length, unless the client's own is shorter.
        """
        address, _, length_text = client.partition("/")
        prefix4 = self._settings.network4
        prefix6 = self._settings.network6
        if not length_text:
            return network_of(address, prefix4, prefix6)

        is_ipv6 = ":" in address
        address_bits = 128 if is_ipv6 else 32
        if not length_text.isdecimal() or not 0 < int(length_text) <= address_bits:
            raise ValueError(f"/{length_text} is not a valid prefix length")
        if is_ipv6:
            prefix6 = min(prefix6, int(length_text))
        else:
            prefix4 = min(prefix4, int(length_text))
        if (prefix4, prefix6) != (self._settings.network4, self._settings.network6):
            # The mail could have come from anywhere in this wider network. The record therefore keeps the whole
            # network, and checks also have to look for triplets with that prefix length.
            self.schemes.add(KeyScheme("triplet", prefix4, prefix6))
        return network_of(address, prefix4, prefix6)

    def _add_record(self, records: SpooledRows, key: bytes, triplet: bytes, history: TripletHistory) -> None:
        """Add a row to `records`, unless it has expired under the cluster's settings."""
        first_attempt, last_attempt, has_passed = history
        last = self._cluster_time(last_attempt)
        first = min(self._cluster_time(first_attempt), last)  # A record whose times are out of order is invalid.
        if has_passed:
            expires = last + self._waits.life
        else:
            expires = first + self._waits.window
        if expires <= self._now:
            self.expired += 1
            return
        # The inventory has no attempt counts, so the record counts one deferral, and one pass if it passed.
        counters = ((self._predecessor_label, 1, int(has_passed)),)
        records.add(key, Record(first, last, expires, has_passed, counters, triplet).pack())
        self.end = max(self.end, expires)

    def _add_client(self, address: str, passes: int, last_pass: int) -> None:
        """Add a row for the client's network, unless it has expired. `last_pass` is in cluster time."""
        network = self._network(address)
        key = client_key(network)
        expires = last_pass + self._waits.life
        if expires <= self._now:
            self.expired += 1
            return
        client = ClientRecord(
            last=last_pass,
            expires=expires,
            counted=last_pass,
            sequence=last_pass,  # The merge reads this as the time at which counting started.
            passes=min(passes, PASSES_MAX),
            served=0,
            network=b"" if self._settings.privacy else network,
        )
        self.clients.add(key, client.pack())

    def _cluster_time(self, seconds: float) -> int:
        """Convert a Unix time to milliseconds of cluster time. The result is never negative or in the future."""
        return int(min(max(0, seconds * 1000), self._now))


def _join_records(one: bytes, other: bytes) -> bytes:
    """Merge two rows of the same triplet."""
    return join(Record.unpack(one), Record.unpack(other)).pack()


def _join_clients(one: bytes, other: bytes) -> bytes:
    """Merge two rows of the same client."""
    return clients.join(ClientRecord.unpack(one), ClientRecord.unpack(other)).pack()
