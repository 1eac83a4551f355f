"""Lists the data that a host does not bring into another cluster: its settings, list entries and unmerged objects.

Each item has a digest of its content, without authors and times, by which two clusters are compared (see
`membership.joining.comparison`). Values never leave this module, because they may be secret.
"""

import hashlib
import secrets
from collections.abc import Callable, Container, Iterable, Iterator
from itertools import chain, islice
from typing import Final

from raftcluster.codec import Value, pack, unpack
from raftcluster.config import machine as config
from raftcluster.internal.host import Host
from raftcluster.internal.machines.all_rows import ALL_ROWS
from raftcluster.internal.machines.machine_parts import scan_lazily
from raftcluster.internal.merging import Merging, all_rows
from raftcluster.lifecycle.core_merging import merged_objects
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.machine import ReadTables, StateMachine
from raftcluster.membership.joining.comparison import Inventory
from raftcluster.membership.state.tables import ClusterTables
from raftcluster.objects.keys import END
from raftcluster.objects.replicated import Replicated
from raftcluster.objects.row_format import HEAD, ROWS, VALUE_IN_ROW
from raftcluster.objects.rows import table_prefix

COMPARED_ROWS: Final = 10_000
"""Maximum number of rows that are read of one object. A larger object counts as different."""
_DIGEST_BYTES: Final = 16
_CONFIG: Final = "config"
_OBJECTS: Final = "objects"


def read_inventory(
    tables_of: Callable[[str], ReadTables], time: int, machines: MachineSet, extensions: Iterable[object]
) -> Inventory:
    """Return the inventory of the tables, at the cluster time `time`."""
    inventory: dict[str, dict[str, bytes]] = {}
    for kind, name, content in _items(tables_of, time, machines, extensions):
        inventory.setdefault(kind, {})[name] = hashlib.sha256(pack([kind, name, content])).digest()[:_DIGEST_BYTES]
    return inventory


def read_running(host: Host, machines: MachineSet, extensions: Iterable[object]) -> Inventory:
    """Return the inventory of the running node `host`, without holding up its tick thread for more than a page."""
    time = host.query("cluster", lambda tables, now: now)
    return read_inventory(lambda machine: RunningTables(host, machine), time, machines, extensions)


def _items(
    tables_of: Callable[[str], ReadTables], time: int, machines: MachineSet, extensions: Iterable[object]
) -> Iterator[tuple[str, str, Value]]:
    for key, row in config.read_values(tables_of(config.NAME), ""):
        _, kind, content, *_ = unpack(row)
        yield _CONFIG, key, [kind, content]
    for each in extensions:
        if isinstance(each, Merging):
            yield from each.items_left_behind(tables_of, time)
    running = machines.schemas(ClusterTables(tables_of("cluster")).enabled())
    merged = {each.name: each.merged_tables() for each in merged_objects(machines)}
    for machine in machines.versions:
        if machine.name in machines.embedded and running.get(machine.name) == machine.schema:
            brought = [name for each in merged.get(machine.name, ()) for name in (each.stored.name, *each.dependents)]
            rows = list(islice(_row_digests(machine, tables_of(machine.name), time, brought), COMPARED_ROWS + 1))
            if rows:
                is_complete = len(rows) <= COMPARED_ROWS
                yield _OBJECTS, machine.name, b"".join(rows) if is_complete else secrets.token_bytes(_DIGEST_BYTES)


def _row_digests(machine: StateMachine, tables: ReadTables, time: int, brought: Container[str]) -> Iterator[bytes]:
    """Yield a digest for each unexpired row that the application has stored, except in the `brought` tables."""
    if isinstance(machine, Replicated):
        declared = sorted(each.name for each in machine._definition.tables.values())  # noqa: SLF001
        prefixes = [table_prefix(name) for name in declared if name not in brought]
        for key, row in chain.from_iterable(scan_lazily(tables, ROWS, each, each + END) for each in prefixes):
            expires, *_ = HEAD.unpack_from(row)
            if not 0 < expires <= time:
                yield hashlib.sha256(pack([key, row[VALUE_IN_ROW]])).digest()
    else:
        for table in machine.tables:
            for key, row in all_rows(tables, table):
                yield hashlib.sha256(pack([table, key, row])).digest()


class RunningTables:
    """The `ReadTables` of a running node's state machine, in which each read is a query of its own."""

    def __init__(self, host: Host, machine: str) -> None:
        self._host = host
        self._machine = machine

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._host.query(self._machine, lambda tables, now: tables.get(table, key))

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = ALL_ROWS
    ) -> list[tuple[bytes, bytes]]:
        return self._host.query(self._machine, lambda tables, now: tables.scan(table, start, stop, limit))
