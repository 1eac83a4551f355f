"""Checks and updates a data directory while its node starts.

In all functions, `metadata` is the content of node.json. Those that change the file also change `metadata` in place.
"""

__lazy_modules__ = ["raftcluster.lifecycle.forming.roster", "raftcluster.membership.joining"]

import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from raftcluster.consensus import pysyncobj_adapter
from raftcluster.errors import Refusal, StorageFull
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system import volumes
from raftcluster.internal.system.directory_owner import note_start_by_owner, other_owner, owner_remedy
from raftcluster.internal.system.eager_imports import resolve_lazy_imports
from raftcluster.internal.system.file_status import exists
from raftcluster.lifecycle.forming.roster import Roster, secret_faults
from raftcluster.machine import StateMachine
from raftcluster.membership.joining import creation
from raftcluster.membership.joining.node_record import LEFT
from raftcluster.membership.reconciliation.reconciler import GENESIS, check_not_removed
from raftcluster.membership.state.features import ASSUMED
from raftcluster.membership.state.records import ClusterFacts, product_name
from raftcluster.membership.teardown.tombstone import supersede_archive
from raftcluster.node.arbiter import ARBITER
from raftcluster.storage import modes
from raftcluster.storage.directory import STARTED, DataDirectory, has_run
from raftcluster.storage.host_state import check_finished
from raftcluster.storage.log import LogStore
from raftcluster.transport import mint

log = get_queued_logger("raftcluster.node")


def read_metadata(directory: DataDirectory) -> dict[str, Any]:
    """Return the content of node.json. Raises `Refusal` or a subclass if no node may start in this directory."""
    check_finished(directory.path)
    metadata = directory.read_node()
    check_not_removed(directory, metadata)
    return metadata


def import_for_commands(machine: StateMachine) -> None:
    """Perform the lazy imports of the modules that define `machine`. Raises `Refusal` if that fails.

    A host that lacks such a module would fail a command that the others apply. Stopping the node at that point is no
    remedy: if all hosts lack the module, one call would stop them all. Refusing to start costs only this host.
    """
    for name in dict.fromkeys(each.__module__ for each in type(machine).__mro__):
        if name in sys.modules and name.partition(".")[0] not in ("raftcluster", *sys.stdlib_module_names):
            try:
                resolve_lazy_imports(sys.modules[name])
            except ImportError as error:
                text = f"{name}, which defines the state machine {machine.name!a}, needs a module: {error}"
                remedy = "install that module on this host, or import it inside the function that uses it"
                raise Refusal(text, subject=machine.name, remedy=remedy) from error


def current_roster(metadata: dict[str, Any], roster: Roster | None) -> Roster | None:
    """Return `roster`, or None if it lists the cluster that this node has left, whose hosts are no longer its peers."""
    if roster is None or LEFT not in metadata or roster.hosts.keys().isdisjoint(metadata[LEFT]["members"]):
        return roster
    log.warning("the list of peers is ignored, because this host has left their cluster; remove it from the settings")
    return None


def store_arguments(directory: DataDirectory, metadata: dict[str, Any], product: str, arbiter: bool | None) -> None:
    """Save the arguments of `Node.open` that persist across restarts."""
    if not has_run(directory):
        metadata |= creation.name_product(directory, metadata, product)
    if arbiter is not None and arbiter != metadata.get(ARBITER, False):
        metadata[ARBITER] = arbiter
        directory.write_node(metadata)


def protect_files(directory: DataDirectory, folders: Sequence[str]) -> None:
    """Protect the node's files, and those in its extensions' `folders`, from other users and forked processes."""
    directory.add_folders(folders)
    with suppress(StorageFull):  # A node starts on a full disk, and the next start tries again.
        directory.record_folders(folders)
    if exposed := modes.restrict(directory.path, folders):
        has_key = any(each.suffix == ".key" for each in exposed)
        advice = "; if the private key may have been read: raftcluster certs rotate" if has_key else ""
        if any(modes.is_web_secret(directory.path, each) for each in exposed):
            advice += (
                "; if the status page's keys may have been read: raftcluster web revoke, "
                "then delete web/key.pem and web/certificate.pem, and restart the node"
            )
        log.warning("other users had access to files in %s; the permissions have been fixed%s", directory.path, advice)


def engine_alarms(allow_other: bool) -> dict[str, str]:
    """Return an alarm if the engine's version is untested, or an empty dict otherwise.

    Raises `Refusal` for an untested version, unless `allow_other` is set.
    """
    text = pysyncobj_adapter.check_version(allow_other=allow_other)
    return {} if text is None else {"engine": text}


def interpreter_alarms() -> dict[str, str]:
    """Return an alarm if the child process that issues certificates cannot run, or an empty dict otherwise.

    The node starts in either case, because it works until its certificates need renewal, weeks later.
    """
    try:
        mint.check_interpreter()
    except Refusal as error:
        return _alarm("interpreter", f"this node cannot issue or renew certificates: {error}")
    return {}


def volume_alarms(directory: DataDirectory) -> dict[str, str]:
    """Return an alarm if the directory's file system cannot keep the node's data, or an empty dict otherwise."""
    storage = volumes.unfit_storage(*volumes.filesystem_of(directory.path))
    if not storage or volumes.is_temporary(directory.path):
        return {}
    text = (
        f"{directory.path} is on {storage}, so this node can lose changes that it has acknowledged "
        "(stop the node, and move the directory to a local disk, or in a container to a persistent volume)"
    )
    return _alarm("volume", text)


def exposure_alarms(directory: DataDirectory, roster: Roster | None) -> dict[str, str]:
    """Return an alarm if others could take over the node or join its cluster, or an empty dict otherwise.

    A new node is refused for these faults. A member starts, because its cluster may depend on it.
    """
    faults = [str(each) for each in secret_faults(roster)] if roster else []
    if other_owner(directory.path):
        faults.append(
            f"the node runs as root, but {directory.path} belongs to another user, who can make it write to any file "
            f"({owner_remedy(directory.path)})"
        )
    return _alarm("exposed", "; ".join(faults)) if faults else {}


def named_features(metadata: dict[str, Any], features: Sequence[str] | None) -> Sequence[str]:
    """Return `features`. If it is None, return the features that `restore` assumed the application to support."""
    return metadata.get(ASSUMED, ()) if features is None else features


def settle_features(
    directory: DataDirectory, metadata: dict[str, Any], features: Sequence[str] | None
) -> dict[str, str]:
    """Return the `features` alarm if the node relies on features that `restore` assumed, or else an empty dict.

    Once the application passes `features`, the assumed ones are removed from node.json.
    """
    assumed = ", ".join(metadata.get(ASSUMED, ()))
    if features is None and assumed:
        text = (
            f"the restored data needs {assumed}; name the features that this program supports with features=[...], "
            "or name the program with --app"
        )
        return _alarm("features", text)
    if metadata.pop(ASSUMED, None):
        directory.write_node(metadata)
    return {}


def follow_product(
    directory: DataDirectory, metadata: dict[str, Any], cluster: ClusterFacts | None, product: str
) -> None:
    """Update the product name in node.json once the cluster has switched to the application's product name."""
    if cluster is None:
        return
    name = product_name(product)
    if name == product_name(cluster.product) and name != product_name(metadata["product"]):
        metadata["product"] = product
        directory.write_node(metadata)


def is_founding(directory: DataDirectory) -> bool:
    """Return whether this is the first start of a new cluster's first node. Call this before `mark_started`."""
    return exists(directory.path / GENESIS) and not has_run(directory)


def mark_started(directory: DataDirectory, entries: LogStore) -> None:
    """Record in the data directory and in its archive that the node has run.

    The log is made durable first, so that it has its first entry before this node can be asked for a vote.
    """
    supersede_archive(directory.path)  # The node may have been created by an older version, or by another user.
    note_start_by_owner(directory.path)
    if not has_run(directory):
        entries.block()
        directory.write(STARTED, b"")


def _alarm(code: str, text: str) -> dict[str, str]:
    log.error("%s", text)
    return {code: text}
