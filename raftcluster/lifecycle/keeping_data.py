"""Joining with `keep_data`: a cluster of one becomes a member of another cluster, and brings its data along.

    1 save      The state is written to the staging folder: as a backup, and as the parts that are to be merged.
    2 join      The host joins with a new data directory in the staging folder, by a token or by files.
    3 exchange  As in a `rejoin`, the new member takes the place of the old one. See `exchange`.
    4 merge     Once the new member runs, it proposes the parts to its cluster. See `node.merger`.

Until step 3, the old node can be started as if nothing had happened. It may then accept more mail, so each attempt
saves the state again. Whatever can be refused is refused before step 2, which uses up the invitation. If step 3 is
interrupted, the node's next start completes it.

Step 1 takes as long as the data demands, and step 2 as long as the cluster does. So a service takes both while its old
node still decides mail (`while_running`), and restarts it only for step 3.
"""

__lazy_modules__ = [
    "raftcluster.lifecycle",
    "raftcluster.lifecycle.backup.file",
    "raftcluster.lifecycle.backup.recorded_files",
    "raftcluster.lifecycle.core_merging",
    "raftcluster.lifecycle.inventory",
    "raftcluster.lifecycle.running_node",
    "raftcluster.membership.joining",
    "raftcluster.membership.joining.join",
]

import json
import os
import shutil
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

from raftcluster.consensus.runtime import Runtime
from raftcluster.errors import BackupIncomplete, NotRunning, RaftclusterError, Rejected, StorageRefusal
from raftcluster.extension import RecordedFiles
from raftcluster.internal.merging import Merging
from raftcluster.internal.system.directory_owner import as_owner
from raftcluster.internal.system.file_status import exists, is_dir
from raftcluster.internal.system.launcher import reuse_command, this_host_command
from raftcluster.lifecycle import exchange
from raftcluster.lifecycle.backup.file import BackupHeader, save_and_verify
from raftcluster.lifecycle.backup.offline import StoppedNode
from raftcluster.lifecycle.backup.recorded_files import pieces_with_files
from raftcluster.lifecycle.core_merging import core_mergings
from raftcluster.lifecycle.inventory import RunningTables, read_inventory
from raftcluster.lifecycle.program import Application
from raftcluster.lifecycle.running_node import ask_running
from raftcluster.machine import ReadTables
from raftcluster.membership.joining import join as joining
from raftcluster.membership.joining.comparison import Comparison, Inventory
from raftcluster.membership.joining.join import Joined
from raftcluster.membership.joining.join_protocol import Bundle
from raftcluster.membership.joining.node_record import FORMER_BACKUP, JOINED_WITH, REPLACED_SUFFIX, SUCCEEDS, has_mail
from raftcluster.membership.state.records import Member, product_name, rejected
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.keystore import UNNUMBERED, Keystore
from raftcluster.storage.directory import MERGE, DataDirectory, read_object, refusals
from raftcluster.storage.host_state import HostState, check_finished, read_state
from raftcluster.storage.local import LocalDatabase, LocalStore
from raftcluster.storage.unmerged import write_parts
from raftcluster.transport.handshake import NAME_THE_APP
from raftcluster.transport.ports import Peer

type Check = Callable[[bool], None]
"""Raises an error if the cluster cannot take the host's data, given whether the cluster has mail."""
type Preview = Callable[[Inventory], Joined]
"""Asks the cluster which items of the host's inventory it would replace."""
type Progress = Callable[[str], None]
type SaveRunning = Callable[[Path, Progress], Inventory]
"""Makes a running node free its port, calls `save_running` with this folder, and returns the node's inventory."""

_running: Final[ContextVar[SaveRunning | None]] = ContextVar("raftcluster.joining", default=None)


def while_running(save: SaveRunning) -> AbstractContextManager[object]:
    """Let a join in the `with` block replace a running node, which must be stopped afterward, even after an error.

    The join leaves step 3 to `finish`, so its result still describes the old node.
    """
    return _running.set(save)


def has_former_node(path: Path, token_id: str | None = None) -> bool:
    """Return True if `path` has a node to replace, and not one that a join with this token has made."""
    if read_state(path) in (HostState.JOINING, HostState.REJOINING):
        return True
    node = read_object(path / "node.json") if is_dir(path) else None
    return node is not None and not exists(path / "join.json") and token_id not in node.get(JOINED_WITH, ())


@as_owner()
def join(
    path: Path,
    application: Application,
    product: str,
    token_id: str,
    preview: Preview,
    ask: Callable[[Path, Check], Joined],
    progress: Progress,
) -> Joined:
    """Replace the cluster of one in `path` with the member that `ask` creates in the directory that it is given."""
    with _open(path) as directory:
        if read_state(path) is not HostState.JOINING:
            old = _standalone_node(directory, product)
            new = exchange.staging_folder(directory, old) / "new"
            if has_former_node(new, token_id):  # An interrupted call has joined with another token.
                shutil.rmtree(new)
            with _saved(directory, old, application, progress) as inventory:
                replaced = Comparison().replaced(inventory)
                if inventory:
                    # An interrupted call may have used the token. It must be possible to finish that join.
                    with suppress(*[RaftclusterError] if exists(new) else []):
                        replaced = preview(inventory).replaced
                exchange.remove_firewall(old)
                ask(new, partial(_check_mail, old))
            _decide(directory, old, replaced)
        return _finish(directory)


def read_own_inventory(path: Path, application: Application, product: str) -> Inventory:
    """Return the inventory of the cluster of one in `path`. Its node is stopped, or serves its control socket."""
    with as_owner():
        _standalone_node(DataDirectory.look(path), product)
    with suppress(NotRunning):
        return dict(ask_running(path, "inventory"))
    with as_owner(), DataDirectory.open(path) as directory:
        old = directory.read_node()
        chosen, machines = application.load(has_mail(old))
        with StoppedNode(directory, machines, [old["founder"]], application.features) as state:
            return read_inventory(state.applier.tables, state.applier.stamp, machines, chosen)


def warn_of_replaced(path: Path, application: Application, product: str, progress: Progress) -> None:
    """Warn of all that a join by files may replace. The cluster cannot be asked which of it is the same there."""
    try:
        for kind, names in Comparison().replaced(read_own_inventory(path, application, product)).items():
            progress(f"warning: the cluster's {kind} will replace this host's: {', '.join(names)}")
    except RaftclusterError as error:  # The request itself does not need the node's data.
        progress(f"warning: the cluster's settings, lists and objects will replace this host's ({error.message})")


@as_owner()
def requesting_directory(path: Path, product: str, *, mail: bool) -> Path:
    """Return the directory in which the cluster of one in `path` makes its request. Its node may be running."""
    directory = DataDirectory.look(path)
    old = _standalone_node(directory, product)
    _check_mail(old, mail)
    stage = exchange.staging_folder(directory, old)
    with refusals(stage):
        stage.mkdir(mode=0o700, exist_ok=True)
        if has_former_node(stage / "new"):  # An interrupted call has joined.
            shutil.rmtree(stage / "new")
    return stage / "new"


def import_bundle(
    path: Path, folder: str | os.PathLike[str], application: Application, progress: Progress
) -> Joined | None:
    """Replace the cluster of one in `path` with the member that the bundle in `folder` admits.

    Returns None if no request was made in `path` with `keep_data`.
    """
    bundle = joining.read_bundle(folder)
    with as_owner():
        if not has_former_node(path):
            return None
        if read_state(path) not in (HostState.JOINING, HostState.REJOINING):
            directory = DataDirectory.look(path)
            node = directory.read_node()
            if FORMER_BACKUP in node and (joined := joining.imported_earlier(path, bundle)):
                return joined
            if not exists(exchange.staging_folder(directory, node) / "new"):
                return None
        return _import(path, bundle, folder, application, progress)


def _import(
    path: Path, bundle: Bundle, folder: str | os.PathLike[str], application: Application, progress: Progress
) -> Joined:
    with _open(path) as directory:
        if read_state(path) is not HostState.JOINING:
            old = _standalone_node(directory, None)
            new = exchange.staging_folder(directory, old) / "new"
            with _saved(directory, old, application, progress) as inventory:
                if joining.imported_earlier(new, bundle) is None:
                    joining.store_bundle(new, bundle, folder)
            _decide(directory, old, Comparison().replaced(inventory))
        return _finish(directory)


def compare_with_copy(path: Path, application: Application, inventory: Inventory) -> None:
    """Leave out of a pending join's `replaced` whatever is the same in the new member's copy of the cluster's tables.

    A host that joins by files has no token with which to ask a member. Nothing changes if there is no copy.
    """
    directory = DataDirectory.look(path)
    old = directory.read_node()
    new = DataDirectory.look(exchange.staging_folder(directory, old) / "new")
    node = new.read_node()
    chosen, machines = application.load(has_mail(node))
    with suppress(RaftclusterError), StoppedNode(new, machines, [node["founder"]], application.features) as state:
        theirs = read_inventory(state.applier.tables, state.applier.stamp, machines, chosen)
        shared = frozenset(digest for digests in theirs.values() for digest in digests.values())
        _write_replaced(directory, old, Comparison(shared=shared).replaced(inventory))


@as_owner()
def finish(path: Path) -> None:
    """Complete a join that was interrupted in step 3. That needs neither the token nor the cluster."""
    with DataDirectory.open(path) as directory:
        if read_state(path) is HostState.JOINING:
            _finish(directory)


def _open(path: Path) -> DataDirectory:
    return DataDirectory.look(path) if _running.get() else DataDirectory.open(path)


def _standalone_node(directory: DataDirectory, product: str | None) -> dict[str, Any]:
    """Return the content of node.json. Raises `StorageRefusal` unless the node is a cluster of one of `product`."""
    root = directory.path
    state = check_finished(root)
    old = directory.read_node()
    if state is HostState.DESTROYING:
        text = "the node was destroyed, but its teardown has not finished"
        raise StorageRefusal(text, subject=str(root), remedy=f"run {reuse_command(root)}, and try again")
    if state is HostState.REMOVED:
        text = f"the node was removed from cluster {old['cluster']}"
        raise StorageRefusal(text, subject=str(root), remedy=f"first run {this_host_command(root)} --keep-data")
    peers = Keystore(directory, old["cluster_id"], old["node_id"]).trust().peers
    _check_alone(root, old, peers.values())
    if product is not None and product_name(product) != product_name(old["product"]):
        text = f"this host has the data of product {old['product']!r}, but this is {product!r}"
        raise StorageRefusal(
            text, subject=str(root), remedy=f"join with the program that ran in {root}; {NAME_THE_APP}"
        )
    return old


def _check_alone(root: Path, old: Mapping[str, Any], members: Iterable[Member | Peer]) -> None:
    if others := [each.name for each in members if each.node_id != old["node_id"]]:
        raise StorageRefusal(
            f"only a cluster of one can join with its data, but cluster {old['cluster']} "
            f"also has {', '.join(sorted(others))}",
            subject=str(root),
            remedy=f"remove this host from its cluster, and run {this_host_command(root)} --keep-data",
        )


def _check_mail(old: Mapping[str, Any], mail: bool) -> None:
    if has_mail(old) and not mail:
        raise rejected(
            "incompatible",
            "the cluster was created without mail, so it cannot take this host's data",
            subject=old["name"],
            remedy="join with an empty directory",
        )


@contextmanager
def _saved(
    directory: DataDirectory, old: Mapping[str, Any], application: Application, progress: Progress
) -> Iterator[Inventory]:
    """Save the state in the staging folder (step 1), and remove it again if the block fails.

    The new member's directory is removed only after a refusal of the first attempt. In any other case, the cluster may
    have admitted its key.
    """
    stage = exchange.staging_folder(directory, old)
    chosen = application.choose_extensions(has_mail(old))
    exchange.check_exchangeable(directory, old, [folder for each in chosen for folder in each.folders])
    was_begun = exists(stage / "new")
    saved = stage / exchange.SAVED
    try:
        directory.record_folders(folder for each in chosen for folder in each.folders)
        save = _running.get() or partial(_save_stopped, directory, old, application)
        yield save(saved, progress)
    except BaseException as error:
        is_untouched = not exists(stage / "new") or (not was_begun and isinstance(error, Rejected))
        shutil.rmtree(stage if is_untouched else saved, ignore_errors=True)
        raise


def save_running(
    directory: DataDirectory,
    saved: Path,
    runtime: Runtime,
    local: LocalStore,
    mergings: Iterable[object],
    backup: Callable[[], Iterator[bytes]],
    progress: Progress,
) -> None:
    """Take step 1 on a running node that has been suspended, and so refuses changes until it is restarted."""
    runtime.propose("cluster", ["mark"])  # This waits for the commands that are under way.
    view = runtime.query("cluster", ClusterView.read)
    _check_alone(directory.path, directory.read_node(), view.live().values())
    _save(directory, saved, backup(), mergings, partial(RunningTables, runtime), view.time, local, progress)


def _save_stopped(
    directory: DataDirectory, old: Mapping[str, Any], application: Application, saved: Path, progress: Progress
) -> Inventory:
    """Take step 1 on the stopped node. Return the inventory of what is not merged."""
    chosen, machines = application.load(has_mail(old))
    with StoppedNode(directory, machines, [old["founder"]], application.features) as state:
        if fault := state.examination.data_fault:
            raise StorageRefusal(fault.message, subject=fault.subject, remedy="first run `raftcluster recover`")
        view = state.view()
        if (info := view.info) is None:  # The node has never run.
            return {}
        _check_alone(directory.path, old, view.live().values())
        tables_of, now = state.applier.tables, state.applier.stamp
        inventory = read_inventory(tables_of, now, machines, chosen)
        snapshot = state.snapshot()
        header = BackupHeader(
            info.cluster_id,
            info.name,
            info.product,
            info.realm,
            info.lab,
            old["name"],
            machines.schemas(view.enabled),
            snapshot.index,
            snapshot.anchor,
            int(time.time()),
        )
        kinds = [_StoredFiles(kind, directory.path) for each in chosen for kind in each.recorded_files]
        backup = pieces_with_files(header, snapshot, kinds, saved)
        mergings = [*chosen, *core_mergings(machines)]
        with closing(LocalDatabase(directory.local)) as database:
            _save(directory, saved, backup, mergings, tables_of, now, LocalStore(database), progress)
        return inventory


def _save(
    directory: DataDirectory,
    saved: Path,
    backup: Iterator[bytes],
    mergings: Iterable[object],
    tables_of: Callable[[str], ReadTables],
    now: int,
    local: LocalStore,
    progress: Progress,
) -> None:
    """Replace the folder `saved` with one that has the backup and the parts."""
    shutil.rmtree(saved, ignore_errors=True)
    directory.make_folder(saved / MERGE)
    try:
        save_and_verify(saved / exchange.BACKUP, backup)
    except BackupIncomplete as error:
        progress(f"warning: {error.message}")
    for each in mergings:
        if isinstance(each, Merging):
            write_parts(saved / MERGE, each.name, each.batches_to_merge(tables_of, now, local))


def _decide(directory: DataDirectory, old: Mapping[str, Any], replaced: Mapping[str, Sequence[str]]) -> None:
    stage = exchange.staging_folder(directory, old)
    new = DataDirectory.look(stage / "new")
    if exists(stage / exchange.SAVED / exchange.BACKUP):
        new.update_node(**{FORMER_BACKUP: exchange.backup_name(old), SUCCEEDS: old["cluster_id"]})
        _write_replaced(directory, old, replaced)
    # Clean up what an interrupted join leaves behind.
    Keystore(new, "", "").forget([UNNUMBERED])
    for name in ("join.json", "request.json"):
        (new.path / name).unlink(missing_ok=True)
    exchange.decide(directory, old, keeps_data=True)


def _write_replaced(directory: DataDirectory, old: Mapping[str, Any], replaced: Mapping[str, Sequence[str]]) -> None:
    directory.write(exchange.backup_name(old) + REPLACED_SUFFIX, json.dumps(replaced).encode())


def _finish(directory: DataDirectory) -> Joined:
    if not _running.get():
        exchange.finish(directory, directory.recorded_folders())
    return joining.stored_result(directory.path, directory.read_node())


class _StoredFiles(RecordedFiles):
    """The files of one kind in the directory of a stopped node, in the form in which a backup asks for them."""

    def __init__(self, kind: RecordedFiles, root: Path) -> None:
        self.name = kind.name
        self.table = kind.table
        self._kind = kind
        self._root = root

    def file_of(self, key: bytes, value: bytes) -> tuple[str, bytes] | None:
        return self._kind.file_of(key, value)

    def copies(self, name: str) -> Iterator[BinaryIO]:
        return self._kind.stored_copies(self._root, name)

    def is_recorded(self, name: str) -> bool:
        return True

    def restore(self, directory: Path, files: Iterable[tuple[str, Iterable[bytes]]]) -> None:
        self._kind.restore(directory, files)
