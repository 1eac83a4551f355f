"""Restoring a backup as a new single-node cluster.

The cluster id, the node and the certificates are new, so members of the former cluster are refused until they join. The
tables of all other state machines are kept, as is the choice of running without mail.

restore.json is written first and removed last. If a restore is interrupted, that file lets the next one delete what was
left behind. node.json is written once the tables, the log and the certificates are complete.

Applications never pass the `load_mail` parameter, because `raftcluster.assembly.operations` injects it.
"""

import json
import os
import platform
import shlex
import shutil
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import count, groupby
from pathlib import Path

from raftcluster.errors import BackupDamaged, BackupForeign, StorageFailed, StorageRefusal
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.extension import RecordedFiles
from raftcluster.internal import failpoints
from raftcluster.internal.arguments import plain_name
from raftcluster.internal.host import PRODUCT
from raftcluster.internal.system.directory_owner import as_owner
from raftcluster.internal.system.file_status import is_dir, path_within
from raftcluster.internal.system.launcher import Launcher, lock_holder, reuse_command
from raftcluster.internal.system.volumes import mount_points
from raftcluster.internal.throttling.progress import occasionally
from raftcluster.internal.timing.time_jumps import LARGE_JUMP_MS, check_today, describe_days
from raftcluster.lifecycle import machine_record
from raftcluster.lifecycle.app import expands_app
from raftcluster.lifecycle.backup.file import BackupReader, Summary, summarize
from raftcluster.lifecycle.backup.offline import StoppedNode, wait_for_write
from raftcluster.lifecycle.bootstrap import check_volume, firewall_record, own_addresses
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.lifecycle.own_name import name_among
from raftcluster.lifecycle.program import Application, GivenExtensions, LoadMail
from raftcluster.lifecycle.progress_log import log_progress
from raftcluster.machine import StateMachine
from raftcluster.membership.joining.creation import first_generation
from raftcluster.membership.joining.node_record import cluster_fields, own_fields
from raftcluster.membership.state.audit_trail import attributed
from raftcluster.membership.state.features import ASSUMED, LIBRARY_PREFIX
from raftcluster.membership.state.records import product_name
from raftcluster.membership.state.tables import check_address, check_new_name
from raftcluster.membership.teardown.tombstone import supersede_archive
from raftcluster.membership.trust.keystore import Keystore, StoredTrust
from raftcluster.migration import Migration
from raftcluster.storage.directory import STARTED, DataDirectory, sync_directory
from raftcluster.storage.host_state import RESTORE, HostState, read_state
from raftcluster.storage.ports import Chunk
from raftcluster.storage.tables import LmdbTableStore
from raftcluster.transport.handshake import NAME_THE_APP
from raftcluster.transport.ports import Address


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of `restore`, which describes the new cluster."""

    cluster: str
    """The name of the new cluster."""
    cluster_id: str
    """The id of the new cluster, which differs from that in the backup."""
    node: str
    """The name of the cluster's only node."""
    node_id: str
    """The id of the cluster's only node."""
    generation: int
    """The cluster's first certificate generation, which is one after the former cluster's last."""
    index: int
    """The index at which the cluster's log begins."""
    backup: Summary
    """The summary of the backup that was restored."""
    mail: bool = True
    """Whether the cluster has mail, which is the same as for the former cluster."""


@expands_app
def restore(
    load_mail: LoadMail,
    path: str | os.PathLike[str],
    file: str | os.PathLike[str],
    *,
    node: str | None = None,
    listen: Address | str,
    advertise: Address | str | None = None,
    cluster: str | None = None,
    app: str | None = None,
    product: str = PRODUCT,
    machines: Sequence[StateMachine | Migration] = (),
    extensions: GivenExtensions = (),
    features: Sequence[str] | None = None,
    outlet: SystemLog | None = None,
    firewall: bool = True,
    today: str | None = None,
    reason: str = "",
    author: str = "",
    progress: Callable[[str], None] = log_progress,
) -> Restored:
    """Create a new single-node cluster from the state in a backup.

    The cluster gets a new id and new certificates, so the former members have to join it. It has mail if the former
    cluster did, and includes the held messages if the backup was made `with_mail`. The whole backup is verified before
    anything is changed. This does not start a node.

    Args:
        path: The data directory of the new node. It must be empty or missing, or left over from an interrupted call.
        file: The backup file.
        node: The name of the new node. Defaults to this host's name among the members in the backup, matched by host
            name or by address. If no member matches, it defaults to the host name.
        listen, advertise, firewall, reason, author: As for `init`.
        progress: Called with the text of each warning, and with progress messages.
        cluster: The name of the new cluster. Defaults to that of the former cluster.
        app: The application as "MODULE:NAME", as for `Node.open`.
        product: The application that will run the node. Its name must match the one in the backup.
        machines, extensions: The values that the application will pass to `Node.open`. They must match the tables in
            the backup.
        features: The features that the application supports. If None, only the library's own features are checked.
        outlet: The system log that receives the restore event, as for `Node.open`.
        today: Today's date as YYYY-MM-DD, to confirm this host's clock. Cluster time then starts from that clock, even
            if the backup contains held mail and is days old, or if the backup's time is later.

    Returns:
        The names and ids of the new cluster and its node.

    Raises:
        BackupDamaged: The file was modified or truncated, or contains no cluster.
        BackupForeign: The backup is from another product, or has tables, features or a format that this application
            cannot use.
        Rejected: A name or an address is invalid, or the clock does not show `today`.
        StorageRefusal: The directory is not empty.
        StorageFull: There is not enough disk space for the tables.
        Refusal: The file cannot be read, or the firewall cannot be used, as for `init`.
    """
    summary = summarize(file, progress=occasionally(progress))
    wall = int(time.time() * 1000)
    if today is not None:
        check_today(today, wall)
    name_notes: list[str] = []
    node = _own_name(summary, Path(path), name_notes.append) if node is None else plain_name(node)
    listen, advertise = own_addresses(node, listen, advertise)
    check_volume(path, listen)
    before = firewall_record(listen, firewall, progress)
    check_new_name(node)
    check_address(*advertise)
    mail = all(machine.name in summary.schema for extension in load_mail() for machine in extension.machines)
    chosen, everything = Application(load_mail, machines, extensions).load(mail)
    kinds = {kind.name: kind for each in chosen for kind in each.recorded_files}
    _check(summary, product, everything, features)
    if unknown := sorted(summary.files.keys() - kinds.keys()):
        raise BackupForeign(
            f"the backup has {unknown[0]}, which no extension of this program keeps",
            subject=summary.path,
            remedy=f"restore {summary.path} with the program that ran there; {NAME_THE_APP}",
        )
    node_id = str(uuid.uuid4())
    cluster_id = str(uuid.uuid4())
    with as_owner(), _begin_directory(Path(path), Path(file)) as directory:
        # A note may advise deleting the restored node, so it must not appear while the directory holds another one.
        for note in name_notes:
            progress(note)
        _clear(directory)
        directory.record_folders(folder for each in chosen for folder in each.folders)
        machine_record.write(directory, machine_record.MachineRecord(summary.schema))
        install(directory, file, summary.sha256, kinds, occasionally(progress))
        with StoppedNode(directory, everything, ()) as state:
            former = state.view()
            if former.info is None:
                raise BackupDamaged(
                    "the backup holds no cluster", subject=summary.path, remedy=f"use another backup than {file}"
                )
            for kind in summary.files:
                if expired := kinds[kind].count_expired(state.rows, wall):
                    progress(
                        f"warning: by this host's clock, {expired} of the {kind} have expired; "
                        "the node deletes them as soon as cluster time follows that clock"
                    )
            name = cluster or former.info.name
            info = replace(former.info, cluster_id=cluster_id, name=name, product=product, founder=node_id)
            generation = state.last_generation + 1
            revision = former.revision + 1
            keystore = Keystore(directory, cluster_id, node_id)
            genesis = first_generation(keystore, generation, info, node, advertise, product)
            origin = attributed(["restored", former.info.cluster_id, summary.index], author, node, reason)
            if today is not None:
                state.set_time(wall, chosen)
            elif state.doubts_clock(wall) or summary.cluster_time_ms > wall + LARGE_JUMP_MS:
                progress(_describe_age(wall - summary.cluster_time_ms, directory.path))
            state.mark_origins()
            state.found_cluster(genesis, origin, node_id, revision)
            state.reset_log()
            index = state.last[0] + 1
        keystore.keep(StoredTrust(revision, generation, (generation,), {}))
        about = {
            **own_fields(node, listen, product, before, mail=mail),
            **cluster_fields(info, node_id, advertise),
            "restored_from": {"cluster_id": summary.cluster_id, "index": summary.index, "sha256": summary.sha256},
        }
        if features is None and (unnamed := [each for each in summary.features if not each.startswith(LIBRARY_PREFIX)]):
            about[ASSUMED] = unnamed
        supersede_archive(directory.path)
        directory.write_node(about)
        with closing(Recorder(EventLog(directory.events), about, outlet)) as events:
            events.note(
                "cluster-restored",
                former_id=summary.cluster_id,
                index=summary.index,
                checksum=summary.sha256,
                author=author,
                reason=reason,
            )
        directory.remove(RESTORE)
    return Restored(name, cluster_id, node, node_id, generation, index, summary, mail)


def _begin_directory(path: Path, backup: Path) -> DataDirectory:
    """Open a new data directory, or one left unfinished by an earlier restore."""
    try:
        return DataDirectory.begin(path, lambda root: read_state(root) is HostState.RESTORING)
    except StorageRefusal as error:
        if os.path.exists(path / "VERSION") or path_within(backup, path) is not None:
            error.remedy = _how_to_make_room(Path(os.path.abspath(path)), backup)
        raise


def _how_to_make_room(path: Path, backup: Path) -> str:
    """Return the advice for restoring into an occupied directory.

    The advice deletes nothing, because the directory may hold backups, or data that is newer than the backup.
    """
    steps = [Launcher.find(path).how_to("stop")] if lock_holder(path) else []
    inside = path_within(backup, path)
    if os.path.islink(path) or os.path.realpath(path) in mount_points() or not os.access(path.parent, os.W_OK):
        steps.append(f"move everything in {path} to a folder outside it")
        source = "the backup's new place"
    else:
        names = (f"{path}-old{number if number > 1 else ''}" for number in count(1))
        aside = next(name for name in names if not os.path.lexists(name))
        steps.append(f"move the directory away with {shlex.join(['mv', str(path), aside])}")
        source = shlex.quote(os.path.join(aside, inside or ""))
    steps.append("and restore again" if inside is None else f"and restore from {source}")
    return ", ".join(steps)


def _describe_age(age_ms: int, path: Path) -> str:
    """Return the warning about a backup whose time is far from this host's clock."""
    if age_ms > 0:
        return (
            f"warning: by this host's clock the backup is {describe_days(age_ms)} old; cluster time continues from "
            "the backup's until a second host joins, or you run `raftcluster members confirm-clock`"
        )
    return (
        f"warning: the backup's cluster time is {describe_days(age_ms)} ahead of this host's clock; "
        f"if the clock is right, run {reuse_command(path)}, and restore again with --today YYYY-MM-DD"
    )


def _own_name(summary: Summary, path: Path, progress: Callable[[str], None]) -> str:
    """Return this host's name among the backup's members, or its host name if it is not one of them.

    The name matters because host-specific settings and tables are stored under the node's name.
    """
    if name := name_among(summary.members):
        progress(f"this host is {name}, as in the backup")
        return name
    name = plain_name(platform.node())
    progress(
        f"warning: this host, {name}, is not one of the backup's members ({', '.join(summary.members)}); "
        f"if it replaces one of them, run {reuse_command(path)}, and restore again with --node NAME"
    )
    return name


def _check(summary: Summary, product: str, machines: MachineSet, features: Sequence[str] | None) -> None:
    """Raise `BackupForeign` if this application cannot use the backup.

    That is the case if the backup is from another product, has different schema versions, or needs unsupported
    features.
    """
    if product_name(summary.product) != product_name(product):
        raise BackupForeign(
            f"the backup is from product {summary.product!r}, but this is {product!r}",
            subject=summary.path,
            remedy=f"any version of {product_name(summary.product)!r} can restore {summary.path}; {NAME_THE_APP}",
        )
    machines.resume_from(summary.schema)
    schema = machines.schemas(summary.features)
    if summary.schema != schema:
        differing = [
            f"{name} {summary.schema.get(name, 'absent')} in the backup, {schema.get(name, 'absent')} here"
            for name in sorted({*summary.schema, *schema})
            if summary.schema.get(name) != schema.get(name)
        ]
        raise BackupForeign(
            f"the backup cannot be restored because the schemas differ: {'; '.join(differing)}",
            subject=summary.path,
            remedy=f"restore {summary.path} with the program and the schema versions that ran there; {NAME_THE_APP}",
        )
    if missing := machines.missing_features(summary.features, features):
        raise BackupForeign(
            f"the backup cannot be restored by this program: {missing}",
            subject=summary.path,
            remedy=f"restore {summary.path} with the version that ran there, or a later one",
        )


def _clear(directory: DataDirectory) -> None:
    """Record that a restore has started, and delete anything left by an interrupted one."""
    _begin(directory, [directory.tables, directory.log, directory.path / "certificates"])
    (directory.path / "node.json").unlink(missing_ok=True)


def _begin(directory: DataDirectory, folders: Sequence[Path]) -> None:
    directory.write(RESTORE, json.dumps({"begun_at": int(time.time())}).encode())
    for folder in folders:
        for each in folder.iterdir():
            shutil.rmtree(each) if is_dir(each) else each.unlink()
        sync_directory(folder)


def replace_state(directory: DataDirectory, backup: Summary) -> None:
    """Replace a stopped node's log and tables with the rows of a backup. Its identity and its other files stay.

    The caller must keep the node from starting until it has founded a new cluster on these rows, and must repeat the
    call as long as restore.json exists.
    """
    _begin(directory, [directory.tables, directory.log])
    failpoints.reach("restore.emptied")
    (directory.path / STARTED).unlink(missing_ok=True)  # Otherwise the empty log would count as lost.
    machine_record.write(directory, machine_record.MachineRecord(backup.schema))
    install(directory, backup.path, backup.sha256, kinds={})
    directory.remove(RESTORE)


def install(
    directory: DataDirectory,
    file: str | os.PathLike[str],
    checksum: str,
    kinds: Mapping[str, RecordedFiles],
    progress: Callable[[str], None] = lambda text: None,
) -> None:
    """Fill the empty tables with the backup's rows, and pass its files to the matching entries of `kinds`.

    Raises `BackupDamaged` if the file's checksum no longer equals `checksum`.
    """
    with BackupReader(file) as reader, closing(LmdbTableStore(directory.tables)) as store:
        index = reader.header.index
        anchor = reader.header.anchor

        def chunks() -> Iterator[Chunk]:
            for chunk in reader.chunks():
                yield chunk
                progress(f"{reader.share_read:.0%} of the backup is restored")

        if not wait_for_write(store, lambda done: store.install(index, anchor, chunks(), done)):
            raise StorageFailed(
                "the rows were not installed", subject=str(directory.path), remedy="verify the backup, and try again"
            )
        for name, files in groupby(reader.files(), lambda each: each.kind):
            if name in kinds:  # Otherwise the backup has changed, which the checksum will reveal.
                kinds[name].restore(directory.path, ((each.name, each.pieces) for each in files))
        if reader.sum.hex() != checksum:
            raise BackupDamaged(
                "the backup changed during the restore", subject=os.fspath(file), remedy=f"restore {file} again"
            )
