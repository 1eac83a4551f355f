"""Brings the records, clients and aliases of a host's former cluster into its new one. See `Merging`.

A batch is one of the commands with which a node also merges its local tables. Settings and lists stay behind, because
they are configuration.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from queue import SimpleQueue
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.extension import TickHost
from raftcluster.internal import limits
from raftcluster.internal.merging import BATCH_BYTES, all_rows
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.lists.file_tables import read_files, read_parts
from raftcluster.mail.greylist.lists.machine import read_entries
from raftcluster.mail.greylist.machine.aliases import ALIASES
from raftcluster.mail.greylist.machine.clients import CLIENTS, ClientRecord
from raftcluster.mail.greylist.machine.machine import NAME, read_settings
from raftcluster.mail.greylist.machine.record import RECORDS
from raftcluster.mail.greylist.machine.record_merge import ROWS_MAX
from raftcluster.mail.greylist.machine.settings import Settings

COMMANDS_IN_FLIGHT: Final = 4
"""Enough to share the cost of a log entry, and few enough that checks do not wait long behind them."""


def merge_commands(tables: ReadTables) -> Iterator[Value]:
    """Yield the commands that merge these tables. The aliases come last, because they need their records."""
    yield from _commands("merge", ([key, 0, row] for key, row in all_rows(tables, RECORDS)))
    yield from _commands("clients", ([key, _client_copy(row)] for key, row in all_rows(tables, CLIENTS)))
    yield from _commands("aliases", ([alias, key] for alias, key in all_rows(tables, ALIASES)))


def configured_items(greylist: ReadTables, lists: ReadTables, time: int) -> Iterator[tuple[str, str, Value]]:
    """Yield the settings that differ from their defaults, and the lists. See `Merging.items_left_behind`."""
    current = read_settings(greylist)
    defaults = Settings()
    for name, value in current.changes.items():
        if getattr(current.settings, name, None) != getattr(defaults, name, None):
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


def submit_all(host: TickHost, commands: Sequence[Value]) -> None:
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
