"""Brings the records, clients and aliases of a host's former cluster into its new one. See `Merging`.

Most batches are the commands with which a node also merges its local tables. The others are dicts, and make the records
work as they did: one has the host's prefix lengths, and some have the triplets that it has forgotten. Settings and
lists stay behind, because they are configuration. So do forgotten patterns, which would hit the cluster's own records.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import batched, groupby
from queue import SimpleQueue
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.extension import TickHost
from raftcluster.internal import limits
from raftcluster.internal.host import submit_many
from raftcluster.internal.merging import BATCH_BYTES, all_rows
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.lists.file_tables import read_files, read_parts
from raftcluster.mail.greylist.lists.machine import read_entries
from raftcluster.mail.greylist.local.records import RECORDS_PREFIX, LocalRecord, LocalTable, Rows
from raftcluster.mail.greylist.machine.aliases import ALIASES
from raftcluster.mail.greylist.machine.clients import CLIENTS, ClientRecord
from raftcluster.mail.greylist.machine.machine import NAME, read_former_widths, read_record, read_settings
from raftcluster.mail.greylist.machine.record import RECORDS, Record
from raftcluster.mail.greylist.machine.record_merge import ROWS_MAX
from raftcluster.mail.greylist.machine.settings import UNLISTED, Settings, SettingsRevision
from raftcluster.mail.greylist.machine.tombstones import (
    FORGOTTEN,
    ActiveTombstones,
    GreylistTombstone,
    is_forgotten,
    is_sweeping,
)

COMMANDS_IN_FLIGHT: Final = 4
"""Enough to share the cost of a log entry, and few enough that checks do not wait long behind them."""

_BATCH_TOMBSTONES: Final = 50
_FORGOTTEN: Final = "forgotten"
_WIDTHS: Final = "widths"
_REASON: Final = "a host has joined with its data"


def greylist_batches(tables: ReadTables, time: int, local: Rows) -> Iterator[Value]:
    """Yield the batches that merge these tables. Aliases and tombstones depend on the records, and come last."""
    settings = read_settings(tables).settings
    if _widths(settings) != _widths(Settings()):
        yield {_WIDTHS: list(_widths(settings))}
    records, clients = all_rows(tables, RECORDS), all_rows(tables, CLIENTS)
    if is_sweeping(tables):  # The tables still have rows that are forgotten.
        stones = ActiveTombstones(tables, time)
        records = ((key, row) for key, row in records if not _covers_record(stones, key, Record.unpack(row)))
        clients = ((key, row) for key, row in clients if not _covers_client(stones, ClientRecord.unpack(row)))
    yield from _commands("merge", ([key, 0, row] for key, row in records))
    yield from _commands("clients", ([key, _client_copy(row)] for key, row in clients))
    yield from _commands("aliases", ([alias, key] for alias, key in all_rows(tables, ALIASES)))
    for some in batched(_forgotten_triplets(tables, time, local), _BATCH_TOMBSTONES, strict=False):
        yield {_FORGOTTEN: [*some]}


def merge_batches(host: TickHost, batches: Sequence[Value]) -> None:
    """Merge the batches of `greylist_batches` in their order. Idempotent. Raises the first error."""
    for is_command, group in groupby(batches, lambda batch: isinstance(batch, list)):
        if is_command:
            _submit_all(host, list(group))
            continue
        for batch in group:
            if _WIDTHS in batch:
                _search_widths(host, *batch[_WIDTHS])
            else:
                _forget_unknown(host, batch[_FORGOTTEN])


def configured_items(greylist: ReadTables, lists: ReadTables, time: int) -> Iterator[tuple[str, str, Value]]:
    """Yield the settings that differ from their defaults, and the lists. See `Merging.items_left_behind`."""
    current = read_settings(greylist)
    defaults = Settings()
    for name, value in current.changes.items():
        if name not in UNLISTED and getattr(current.settings, name, None) != getattr(defaults, name, None):
            yield "greylist settings", name, value
    after = b""
    while True:
        entries, after = read_entries(lists, after, limits.SCAN_ROWS)
        if not entries:
            break
        for entry in entries:
            if entry.alive(time):
                yield "list entries", f"{entry.effect} {entry.kind} {entry.pattern}", entry.expires
    for file in read_files(lists):
        yield "list files", file.name, [*read_parts(lists, file.version)]


def _widths(settings: Settings) -> tuple[int, int]:
    return settings.network4, settings.network6


def _covers_record(stones: ActiveTombstones, key: bytes, record: Record) -> bool:
    return stones.covers(key, record.first, record.triplet)


def _covers_client(stones: ActiveTombstones, client: ClientRecord) -> bool:
    return stones.covers_client(client.counted, client.network)


def _forgotten_triplets(tables: ReadTables, time: int, local: Rows) -> Iterator[Value]:
    """Yield the key and the selection of each triplet that was forgotten, and has got no local record since."""
    own = LocalTable(local, RECORDS_PREFIX, LocalRecord.decode)
    for _, row in all_rows(tables, FORGOTTEN):
        stone = GreylistTombstone.unpack(row)
        if (key := stone.selection.key) is not None and time < stone.until and own.find(key) is None:
            yield [key, stone.selection.named]


def _forget_unknown(host: TickHost, triplets: Sequence[Value]) -> None:
    """Forget those triplets of which the cluster knows nothing, or their related records would let them pass."""

    def read(tables: ReadTables, now: int) -> list[Value]:
        unknown = []
        for key, named in triplets:
            record = read_record(tables, key)
            if (record is None or record.expires <= now) and not is_forgotten(tables, key, now):
                unknown.append(named)
        return unknown

    for named in host.query(NAME, read, consistency="linearizable"):
        with suppress(Rejected):  # The cluster has no room for another tombstone.
            host.propose(NAME, ["forget", named, "", host.name, _REASON])


def _search_widths(host: TickHost, four: int, six: int) -> None:
    """Make checks also find the records under these prefix lengths, as they do after a change of the settings.

    Checks take former lengths from the history of the settings. So the lengths are set and reset, in one submission.
    """

    def read(tables: ReadTables, now: int) -> tuple[SettingsRevision, tuple[tuple[int, int], ...]]:
        current = read_settings(tables)
        return current, read_former_widths(tables, current.settings)

    current, former = host.query(NAME, read, consistency="linearizable")
    if (four, six) in (_widths(current.settings), *former):
        return
    theirs = {"network4": four, "network6": six}
    ours = {name: current.changes.get(name) for name in theirs}
    commands: list[Value] = [["configure", each, "", _REASON, None, host.name] for each in (theirs, ours)]
    outcome: SimpleQueue[Mapping[int, RaftclusterError]] = SimpleQueue()
    submit_many(host, NAME, commands, lambda _, errors: outcome.put(errors), deadline=limits.CALL_SECONDS)
    for error in outcome.get().values():
        raise error


def _submit_all(host: TickHost, commands: Sequence[Value]) -> None:
    """Submit the commands, a few at a time, and wait until all are applied. Raises the first error."""
    outcomes: SimpleQueue[RaftclusterError | None] = SimpleQueue()

    def wait_for_one() -> None:
        if (error := outcomes.get()) is not None:
            raise error

    for number, command in enumerate(commands):
        if number >= COMMANDS_IN_FLIGHT:
            wait_for_one()
        host.submit(NAME, command, lambda _, error: outcomes.put(error), deadline=limits.CALL_SECONDS)
    for _ in commands[:COMMANDS_IN_FLIGHT]:
        wait_for_one()
    host.wait_for_peers(limits.CALL_SECONDS)


def _client_copy(row: bytes) -> bytes:
    """In a copy, `sequence` is the time that is compared with the cluster's tombstones."""
    client = ClientRecord.unpack(row)
    return client._replace(sequence=client.counted).pack()


def _commands(verb: str, items: Iterable[list[Value]]) -> Iterator[Value]:
    batch: list[Value] = []
    size = 0
    for item in items:
        batch.append(item)
        size += len(item[-1])
        if len(batch) == ROWS_MAX or size >= BATCH_BYTES:
            yield [verb, batch]
            batch = []
            size = 0
    if batch:
        yield [verb, batch]
