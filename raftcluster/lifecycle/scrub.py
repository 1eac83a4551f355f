"""Offline verification of a data directory that no node is using.

Applications never pass the `load_mail` parameter, because `raftcluster.assembly.operations` injects it.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from typing import Any

from raftcluster.config.change_chain import ProofPosition, prove, read_proof
from raftcluster.config.machine import CHANGES, NAME
from raftcluster.config.results import Proof
from raftcluster.consensus import recovery, voter_set
from raftcluster.consensus.entry_fields import COMMAND, INDEX
from raftcluster.errors import DataVersion
from raftcluster.internal.limits import SCAN_ROWS
from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system.directory_owner import as_reader
from raftcluster.lifecycle import machine_record
from raftcluster.lifecycle.app import expands_app
from raftcluster.lifecycle.backup.offline import replay
from raftcluster.lifecycle.examination import DirectoryReport, Part, examine
from raftcluster.lifecycle.machine_set import MachineSet, checkpoint_features
from raftcluster.lifecycle.program import Application, GivenExtensions, LoadMail
from raftcluster.lifecycle.stopped_host import refuse_damaged
from raftcluster.machine import ReadTables, StateMachine
from raftcluster.membership.joining.node_record import has_mail
from raftcluster.migration import Migration, schemas_after
from raftcluster.storage.directory import DataDirectory
from raftcluster.storage.host_state import check_finished
from raftcluster.storage.image import Image
from raftcluster.storage.ports import Entry
from raftcluster.storage.tables import LmdbTableStore
from raftcluster.verification.answer import Answer, Trouble
from raftcluster.verification.report import NodeFinding, VerificationReport, compare_tables
from raftcluster.verification.table_checker import check_image, inspectors

log = get_logger("raftcluster.scrub")


@as_reader(locks=True)
@expands_app
def scrub(
    load_mail: LoadMail,
    path: str | os.PathLike[str],
    *,
    app: str | None = None,
    machines: Sequence[StateMachine | Migration] = (),
    extensions: GivenExtensions = (),
) -> VerificationReport:
    """Verify all data of a stopped node, without changing anything.

    This checks the log's checksums and the chain of configuration changes, and has each state machine inspect its rows.
    It may be called from any thread, and takes about a second per million rows.

    `path` may be a copy without the private keys. In that case, a warning says that no node can start from it.

    Args:
        path: The data directory.
        app: The application as "MODULE:NAME", as for `Node.open`.
        machines, extensions: The values that the application passes to `Node.open`. If both are empty, the report lists
            the application's own state machines as `uninspected`.

    Returns:
        A report of any damaged rows, with a digest of each table. The digests are equal on all nodes that are at the
        same `index`.

    Raises:
        StorageRefusal: `path` is not a data directory, or is in use by a node.
        StorageFailed: A file that the node needs, such as its log, is missing or damaged. `Node.open` would raise the
            same error.
        DataVersion: The data needs different state machines, or a later version of the library.
    """
    with ExitStack() as stack:
        directory = stack.enter_context(DataDirectory.open(path))
        check_finished(directory.path)
        node = directory.read_node()
        _, everything = Application(load_mail, machines, extensions).load(has_mail(node))
        examination = examine(directory)
        if _lacks_only_keys(directory, examination):
            log.warning(
                "no node can start from this directory, because it has no private key (%s). That is fine for a copy; "
                "otherwise run `raftcluster status` for the next step",
                next(iter(examination.faults.values())).message,
            )
        else:
            refuse_damaged(directory, node, examination, has_app=bool(machines or extensions))
        entries = len(examination.log.image.entries)
        store = stack.enter_context(closing(LmdbTableStore(directory.tables)))
        snapshot = store.snapshot()
        answer = Answer(0 if snapshot is None else snapshot.index)
        image = stack.enter_context(closing(Image(answer.index, snapshot, {})))
        for frame in check_image(image, lambda: entries, inspectors(everything.latest), lambda seconds: None):
            answer.add(frame)
        uninspected = []
        if not any(each.where == "cluster.facts" and each.key in (None, b"enabled") for each in answer.problems):
            uninspected = _check_program(directory, store, everything, is_embedder=bool(machines or extensions))
        proof = None if answer.problems else _prove(_ConfigTables(store))  # Unreadable rows are already in the report.
        if proof is not None and proof.bad is not None:
            problem = Trouble(f"{NAME}.{CHANGES}", NUMBER.pack(proof.bad), f"revision {proof.bad}: {proof.reason}")
            answer.problems.append(problem)
    finding = NodeFinding.of(node["node_id"], node["name"], answer)
    return VerificationReport(answer.index, [finding], compare_tables({node["name"]: answer}, []), [], 0, uninspected)


@as_reader(locks=True)
def verify_config(path: str | os.PathLike[str]) -> Proof:
    """Verify the chain of configuration changes of the stopped node in `path`.

    The chain ends with the last change that the node knows to be committed. For a running node, use `Config.verify`.

    Returns:
        A proof whose `bad` is the first revision that was altered, or None if the chain is intact.

    Raises:
        StorageRefusal: `path` is not a data directory, or a node uses it.
        StorageFailed: The log or the tables are missing or damaged.
    """
    with DataDirectory.open(path) as directory:
        node = directory.read_node()
        examination = examine(directory)
        if examination.data_fault:
            refuse_damaged(directory, node, examination)
        with closing(LmdbTableStore(directory.tables)) as store:
            proof = _prove(_ConfigTables(store))
            if proof.bad is None and (tail := _committed_tail(examination, node)):
                # The configuration does not depend on any state machine of the application or its extensions.
                applier = replay(MachineSet((), ()), store, examination.anchor, tail, migrate=False)
                proof = _prove(applier.tables(NAME))
            return proof


def _lacks_only_keys(directory: DataDirectory, examination: DirectoryReport) -> bool:
    """Return True if the only fault is that the directory has no private key at all, as is usual for a copy."""
    return (
        set(examination.faults) in ({Part.TRUST}, {Part.CERTIFICATES})
        and all(isinstance(fault.__cause__, FileNotFoundError) for fault in examination.faults.values())
        and not any((directory.path / Part.CERTIFICATES).glob("*/node.key"))
    )


def _committed_tail(examination: DirectoryReport, node: Mapping[str, Any]) -> list[Entry]:
    """Return the committed log entries that are not in the tables yet, for example after a crash.

    `node` is the content of node.json.
    """
    anchor = examination.anchor
    found = recovery.recover(examination.log.image, anchor)
    tail = [entry for entry in found.entries if entry[INDEX] > (anchor.index if anchor else 1)]
    voters = anchor.voters if anchor else (node["founder"],)
    # The stored commit index lags, but everything that a sole voter has stored is committed.
    if voters == (node["node_id"],) and all(voter_set.decode(entry[COMMAND]) is None for entry in tail):
        return tail
    return [entry for entry in tail if entry[INDEX] <= found.commit]


def _check_program(
    directory: DataDirectory, store: LmdbTableStore, machines: MachineSet, *, is_embedder: bool
) -> list[str]:
    """Return the names of the state machines that the data has but this application lacks.

    If `is_embedder` is true, a missing state machine is an error instead.

    Raises:
        DataVersion: The data needs features, state machines or schema versions that this application lacks, so intact
            rows could be mistaken for damaged ones.
    """
    enabled = checkpoint_features(store)
    if missing := machines.missing_features(enabled, None):
        raise DataVersion(missing, subject=str(directory.path), remedy="use the version that ran here")
    held = schemas_after(machine_record.checkpoint_schemas(directory, store), enabled)
    if is_embedder:
        machines.resume_from(held)
        machines.check(held, enabled, "the data directory")
        return []
    builtin = machines.schemas()
    machines.check({name: held[name] for name in held if name in builtin}, (), "the data directory")
    return sorted(held.keys() - builtin.keys())


def _prove(tables: ReadTables) -> Proof:
    position = ProofPosition()
    while not position.done:
        position = prove(tables, position, SCAN_ROWS)
    return read_proof(tables, position)


class _ConfigTables:
    """A `ReadTables` view of the configuration's tables on disk."""

    def __init__(self, store: LmdbTableStore) -> None:
        self._store = store

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._store.get(f"{NAME}.{table}", key)

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = SCAN_ROWS
    ) -> list[tuple[bytes, bytes]]:
        return list(self._store.scan(f"{NAME}.{table}", start, stop, limit))
