"""The file machines.json, which records the state machines with which a data directory was used.

A restarted node replays its log. If a state machine were missing at that point, its acknowledged commands would be
rejected, and then lost at the next checkpoint. A directory can therefore be opened only with all the state machines
with which it was used, at the same or later schema versions, except those that a migration has removed. The file is
written when the directory is opened. Migrations since then are read from the checkpoint.

A directory without the file is either new or from a version that did not write it. The names are then inferred from the
tables and the log.
"""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

from raftcluster.consensus import operations
from raftcluster.consensus.operations import Ring
from raftcluster.errors import DataVersion
from raftcluster.lifecycle.machine_set import MachineSet, checkpoint_features
from raftcluster.migration import schemas_after
from raftcluster.storage.directory import DataDirectory, damaged, read_object
from raftcluster.storage.ports import Entry, LogImage
from raftcluster.storage.tables import LmdbTableStore

FILE: Final = "machines.json"


@dataclass(frozen=True, slots=True)
class MachineRecord:
    """The content of machines.json."""

    schemas: dict[str, int] = field(default_factory=dict)
    migrating: list[str] = field(default_factory=list)
    """Names of the machines for which this node may have reported a migration.

    Such a migration can take effect while the node is down.
    """
    position: list[int] = field(default_factory=list)
    """The log position when this record was created: [checkpoint index, last index, last term].

    The last two are omitted if the log has no entries after the checkpoint.
    """
    former: MachineRecord | None = None
    """The previous record, which still applies as long as the log has not moved past `position`.

    If the wrong application is started and the peers refuse it, the right one must still be able to open the directory.
    """


def check(
    directory: DataDirectory, machines: MachineSet, load_log: Callable[[], LogImage], store: LmdbTableStore
) -> MachineRecord:
    """Check that `machines` can open the directory, and return the record to pass to `write`.

    `machines` then resumes from the schemas that the directory has reached. The directory is not changed.

    Raises:
        DataVersion: A state machine with which the directory was used is missing or has an older schema version,
            `machines` includes one that was removed, or `machines` skips a migration that has not finished.
        StorageFailed: The file or the log is damaged.
    """
    enabled = checkpoint_features(store)
    record = read(directory)
    machines.resume_from({} if record is None else record.schemas)
    running = machines.schemas(enabled)
    migrating = {each.name for each in machines.migrations if each.feature not in enabled}
    if record is not None and record.schemas == running and migrating <= set(record.migrating):
        machines.check(record.schemas, enabled, "the data directory")
        return record  # without reading the log

    anchor = store.anchor()
    checkpoint = 1 if anchor is None else anchor[0]
    tail = [entry for entry in load_log().entries if entry[1] > checkpoint]
    position = [checkpoint, *(tail[-1][1:] if tail else ())]
    if record is None:
        record = _inferred(store, tail)
    elif record.former is not None and record.position == position:
        record = record.former
    machines.resume_from(record.schemas)
    running = machines.schemas(enabled)
    held = schemas_after(record.schemas, enabled)
    unfinished = [name for name in record.migrating if held.get(name) == record.schemas.get(name)]
    for name in unfinished:
        if running.get(name) != held.get(name):
            raise DataVersion(
                f"the migration of the state machine {name!a:.80} is not finished in the data directory",
                subject=name,
                remedy="run the version with that Migration until node.schemas() shows its result, and close the node",
            )
    machines.check(record.schemas, enabled, "the data directory")
    former = replace(record, position=[], former=None)
    return MachineRecord(running, sorted({*migrating, *unfinished}), position, former)


def refuse_unmigrated(
    directory: DataDirectory, machines: MachineSet, store: LmdbTableStore, record: MachineRecord
) -> None:
    """Raise `DataVersion` if `record`, the result of `check`, raises a schema of the application without a migration.

    Call this for a node that has other members. They may have applied commands with the old version that this node
    would apply with the new one. A `GatedMachine` is exempt, because it chooses its rules by the log position.
    """
    if record.former is None or record == read(directory):  # The directory has been used with these schemas.
        return
    held = schemas_after(record.former.schemas, checkpoint_features(store))
    for name in machines.embedded:
        before, now = held.get(name, 0), record.schemas.get(name, 0)
        if 0 < before < now:
            raise DataVersion(
                f"the data directory was run with schema {before} of the state machine {name!a:.80}, "
                f"but this program has schema {now}, and no Migration that leads there",
                subject=name,
                remedy="list both versions in machines=[...] as Migration(old=..., new=...)",
            )


def write(directory: DataDirectory, record: MachineRecord) -> None:
    """Store `record` durably. Call this before anything is applied.

    Raises:
        StorageFull, StorageFailed, MissingPrivilege: The file cannot be written.
    """
    if read(directory) != record:
        directory.write(FILE, (json.dumps(asdict(record), indent=2) + "\n").encode())


def checkpoint_schemas(directory: DataDirectory, store: LmdbTableStore) -> dict[str, int]:
    """Return the schema version of each machine that wrote the checkpoint. An unknown version is given as 0."""
    record = read(directory) or _inferred(store, [])
    anchor = store.anchor()
    if record.former is not None and anchor is not None and record.position[:1] == [anchor[0]]:
        record = record.former
    return record.schemas


def read(directory: DataDirectory) -> MachineRecord | None:
    """Return the stored record, or None if there is none. Raises `StorageFailed` if it is damaged."""
    file = directory.path / FILE
    content = read_object(file)
    try:
        return None if content is None else _parse(content)
    except (TypeError, AttributeError) as error:
        raise damaged(file, "it is not a record of state machines") from error


def _parse(content: dict[str, Any]) -> MachineRecord:
    record = MachineRecord(**content)
    numbers = [*record.schemas.values(), *record.position]
    if not all(type(each) is int for each in numbers) or not all(type(each) is str for each in record.migrating):
        raise TypeError("a value has the wrong type")
    return record if record.former is None else replace(record, former=_parse(content["former"]))


def _inferred(store: LmdbTableStore, tail: list[Entry]) -> MachineRecord:
    """Return a record of the state machines that have rows in the tables, or commands after the checkpoint."""
    names = {table.partition(".")[0] for table in store.filled()}
    for command, _, _ in tail:
        if operations.entry_stamp(command) is not None:
            found = map(operations.decode_operation, operations.entry_operations(command))
            names |= {operation.machine for operation in found if operation is not None}
    return MachineRecord(dict.fromkeys(sorted(names - {Ring.MACHINE}), 0))
