"""Diagnosis and operator advice for a host on which no node answers.

The node may be hung, about to start, unable to start, or simply stopped. This module tells these cases apart by
checking the data directory, the disk, systemd and the other members. It changes nothing, and never takes the
directory's lock.
"""

__lazy_modules__ = ["raftcluster.lifecycle.service_file"]

import os
import platform
import shlex
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from raftcluster.calls.known_node import OutdatedNode
from raftcluster.errors import MissingPrivilege, NotRunning, RaftclusterError, StorageFailed, TryAgain
from raftcluster.hosts.installation.paths import MARKS
from raftcluster.internal.error_classes import is_holdup
from raftcluster.internal.reporting.steps import Alternative, Condition, HostCommand, Loss, Step, simple_step
from raftcluster.internal.system import volumes
from raftcluster.internal.system.directory_owner import as_reader, caller_identity
from raftcluster.internal.system.file_status import exists
from raftcluster.internal.system.launcher import UNIT, Launcher, lock_holder
from raftcluster.lifecycle.examination import DirectoryReport, Part, examine, read_evidence
from raftcluster.lifecycle.forming.mark import Mark
from raftcluster.lifecycle.last_failure import LastFailure, read_failure
from raftcluster.lifecycle.service_file import service_setting
from raftcluster.membership.joining.node_record import stored_launcher
from raftcluster.membership.reconciliation.reconciler import removed_error
from raftcluster.membership.reporting.advice import MemberStanding, restore_backup
from raftcluster.membership.reporting.confirmation import is_removed_by_peers
from raftcluster.membership.reporting.stored_situation import stored_step
from raftcluster.membership.teardown.tombstone import Archive, Tombstone
from raftcluster.storage import disk
from raftcluster.storage.directory import DataDirectory, archive, check_version
from raftcluster.storage.host_state import HostState, check_finished, read_state
from raftcluster.transport import sockets

SYSTEMD_TIMEOUT: Final = 1.0
"""Timeout in seconds for querying systemd about the unit."""
_GOOD_RESULTS: Final = ("", "success", "exec-condition")
"""Results of a systemd unit that has not failed. The last one means that there was no node to start."""
_OPTIONAL_PARTS: Final = {
    Part.MACHINES: "the record of the versions of the state machines that {0} has run",
    Part.LOCAL: "the settings below local/ that only {0} has",
}
"""Parts that a node can start without, each mapped to what is lost with it. {0} is the node's name."""


@as_reader()
def explain(path: Path, error: RaftclusterError, *, is_silent: bool) -> Step:
    """Return the operator's next step after a status request to the node in `path` raised `error`.

    `is_silent` means that the request timed out. This function may dial the other members.
    """
    launcher = Launcher.find(path, platform.node())
    if isinstance(error, MissingPrivilege):
        return _step_for_error("not-permitted", error, launcher.me)
    if isinstance(error, OutdatedNode):
        return _step_for_error("outdated", error, launcher.me)
    if isinstance(error, TryAgain):  # The service restarts its node.
        return simple_step("busy", error.message, HostCommand(launcher.me, "wait", error.remedy))
    if is_silent:
        return _hanging(path, error, launcher)
    try:
        if check_finished(path) is HostState.DESTROYING:
            finish = launcher.run(launcher.me, "destroy", "--this-host")
            cause = f"the node in {path} was destroyed, but its teardown has not finished"
            return simple_step("no-node", cause, finish)
        if not exists(path / "node.json"):
            return _without_node(path, error, launcher)
        check_version(path)
        directory = DataDirectory.look(path)
        try:
            node = directory.read_node()
        except StorageFailed as damage:
            return _without_identity(damage, launcher.me)
        return _with_node(directory, node)
    except RaftclusterError as start_error:
        return _step_for_error("start-failed", start_error, launcher.me)
    except OSError:  # This user may not look into the directory.
        return _step_for_error("not-permitted", error, launcher.me)


def step_instead_of_start(
    directory: DataDirectory, node: Mapping[str, Any], examination: DirectoryReport | None
) -> Step | None:
    """Return the operator's next step if this node must not simply be started, or else None.

    That is the case if it was removed, is seriously damaged, or was excluded after a rollback. `node` is the content of
    node.json. `examination` is None if the directory could not be examined.
    """
    if read_state(directory.path) is HostState.REMOVED:
        return stored_step(directory, node, MemberStanding.REMOVED, ask=True)
    if examination and examination.faults.keys() - _OPTIONAL_PARTS.keys():
        return _after_damage(directory, node, examination)
    evidence = read_evidence(directory, node["cluster_id"])
    if node["node_id"] in evidence.excluded:
        return stored_step(directory, node, MemberStanding.DAMAGED, ask=True, evidence=evidence)
    return None


@as_reader()
def refuse_removed(path: Path, *, ask: bool) -> None:
    """Raise `Removed` if the node in `path` was removed. If `ask` is true, also dial the members to find that out."""
    directory = DataDirectory.look(path)
    node = directory.read_node()
    is_removed = read_state(path) is HostState.REMOVED
    if ask and not is_removed:
        with suppress(RaftclusterError):  # A damaged node cannot ask; its start reports the damage.
            is_removed = is_removed_by_peers(directory, node)
    if is_removed:
        raise removed_error(directory, node)


def refuse_damaged(
    directory: DataDirectory, node: Mapping[str, Any], examination: DirectoryReport, *, has_app: bool = False
) -> None:
    """Raise the directory's most serious fault, if any, with the remedy that `status` gives. May dial the members."""
    if fault := next(iter(examination.faults.values()), None):
        fault.remedy = _after_damage(directory, node, examination, has_app=has_app).to_remedy()
        raise fault


def _after_damage(
    directory: DataDirectory, node: Mapping[str, Any], examination: DirectoryReport, *, has_app: bool = False
) -> Step:
    """Return the step that addresses the directory's most serious fault."""
    launcher = stored_launcher(directory.path, node, has_app=has_app)
    me = launcher.me
    faults = examination.faults
    part, fault = next(iter(faults.items()))
    cause = f"the node of {me} cannot run, because {fault.message}"
    if part in _OPTIONAL_PARTS:
        return Step("start-failed", cause, me, [_set_aside(directory, part, launcher)])

    recover = launcher.while_stopped(me, "recover")
    is_unreadable = examination.has_lost_tables
    if Part.TRUST in faults:  # Without this file, the host does not know whether there are other members.
        as_gone, restore = _alternatives_without_data(me)
        loss = Loss([], f"the changes that {me} lacks, if it lacks any")
        last_resort = restore if is_unreadable else Alternative(recover, [Condition("no-member")], loss)
        return Step("start-failed", cause, me, [_restore_file(faults[Part.TRUST], me), as_gone, last_resort])

    standing = MemberStanding.UNACCEPTED if Part.CERTIFICATES in faults else MemberStanding.DAMAGED
    evidence = None if Part.RECEIPTS in faults else read_evidence(directory, node["cluster_id"])
    step = stored_step(
        directory, node, standing, ask=True, has_app=has_app, evidence=evidence, is_unreadable=is_unreadable
    )
    if step.code == "data-lost" and not is_unreadable:  # What is left here may be newer than the last backup.
        unread = Loss([me], "the changes that can no longer be read; recover first shows what is left")
        keep_rest = Alternative(recover, (), unread if examination.data_fault else None)
        step = replace(step, alternatives=[keep_rest, *step.alternatives])
    elif step.code == "data-lost" and examination.has_whole_log:
        step = replace(step, alternatives=[_set_aside(directory, Part.TABLES, launcher), *step.alternatives])
    return replace(step, cause=cause)


def _set_aside(directory: DataDirectory, part: Part, launcher: Launcher) -> Alternative:
    """Return the alternative in which the operator moves `part` away and starts the node without it."""
    me = launcher.me
    move = HostCommand(me, "repair", f"move {directory.path / part} away")
    loss = Loss([me], _OPTIONAL_PARTS[part].format(me)) if part in _OPTIONAL_PARTS else None
    return Alternative([move, launcher.start(me)], (), loss)


def _restore_file(damage: RaftclusterError, me: str) -> Alternative:
    return Alternative([HostCommand(me, "repair", f"restore an intact copy of {damage.subject}, and start the node")])


def _examine_if_unused(directory: DataDirectory) -> DirectoryReport | None:
    """Examine the directory, unless it is in use, in which case its files could change during the examination.

    Returns None if it is in use, or if this user may not read it.
    """
    if lock_holder(directory.path):
        return None
    try:
        examination = examine(directory)
    except MissingPrivilege:
        return None
    return None if lock_holder(directory.path) else examination


def _step_for_error(code: str, error: RaftclusterError, host: str) -> Step:
    return simple_step(code, error.message, HostCommand(host, "repair", error.remedy or "correct that"))


def _hanging(path: Path, error: RaftclusterError, launcher: Launcher) -> Step:
    """Return the step for a node whose process runs, but does not answer."""
    with suppress(RaftclusterError):  # The host may have no node yet, or this user may not read its name.
        launcher = stored_launcher(path, DataDirectory.look(path).read_node())
    restart = launcher.restart(launcher.me)
    if not launcher.has_service:  # Without systemd, nothing kills a process that does not exit.
        holder = lock_holder(path) or "PID"
        restart = restart._replace(text=f"{restart.text}; if its process does not exit, run kill -KILL {holder}")
    if is_holdup(error):
        correct = HostCommand(launcher.me, "repair", error.remedy)
        return Step("hangs", error.message, launcher.me, [Alternative([correct, restart])])
    cause = f"the node of {launcher.me} hangs, or its host is overloaded"
    if not isinstance(error, NotRunning):  # The process answered, and may know what is blocking its node.
        cause += f": {error.message}"
    return simple_step("hangs", cause, restart)


def _with_node(directory: DataDirectory, node: Mapping[str, Any]) -> Step:
    """Return the step for a host whose data directory has a node. Faults are checked in order of repair priority."""
    path = directory.path
    launcher = stored_launcher(path, node)
    me = launcher.me
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        repair = "check in dmesg whether that disk has failed, repair it, and mount it writable"
        return _repair_and_start("read-only", f"{path} is on a read-only file system", repair, launcher)
    examination = _examine_if_unused(directory)
    if step := step_instead_of_start(directory, node, examination):
        return step
    if examination and examination.faults:
        return _after_damage(directory, node, examination)
    if failure := read_failure(path, node["cluster_id"]):
        return _after_failure(directory, node, failure, launcher)
    if holder := lock_holder(path):
        return _busy(holder, launcher)
    if not disk.has_space(path):
        return _repair_and_start("disk-full", f"the disk of {path} is full", "free space on that disk", launcher)
    return _failed_service(launcher) or simple_step("stopped", f"the node of {me} is stopped", launcher.start(me))


def _repair_and_start(code: str, reason: str, repair: str, launcher: Launcher) -> Step:
    me = launcher.me
    return simple_step(
        code, f"the node of {me} cannot run: {reason}", HostCommand(me, "repair", repair), launcher.start(me)
    )


def _after_failure(directory: DataDirectory, node: Mapping[str, Any], failure: LastFailure, launcher: Launcher) -> Step:
    """Return the step for a node whose last start or last run ended with an error."""
    me = launcher.me
    step = _repair_and_start("start-failed", failure.message, failure.remedy or "correct that", launcher)
    if failure.corrupt_folder in (directory.tables.name, directory.log.name):
        step = stored_step(directory, node, MemberStanding.DAMAGED, ask=True, is_unreadable=True)
        step = replace(step, cause=f"the node of {me} cannot run, because {failure.message}")
    elif failure.corrupt_folder == directory.local.name:  # `rejoin` would keep this folder.
        step = replace(step, alternatives=[_set_aside(directory, Part.LOCAL, launcher)])
    else:
        return step
    # The failure stays on record until a start succeeds, even if the operator has restored intact files.
    start = Alternative([launcher.start(me)], [Condition("repaired", me)])
    return replace(step, alternatives=[*step.alternatives, start])


def _busy(holder: int, launcher: Launcher) -> Step:
    """Return the step for a directory that a process has locked, although no node answers."""
    me = launcher.me
    cause = f"process {holder} uses {launcher.directory}, but no node answers yet"
    wait = HostCommand(me, "wait", "wait, because the node may be starting or stopping; its log says what it is doing")
    socket = HostCommand(me, "repair", "a program that calls Node.open has no control socket: use raftcluster.Service")
    lasts = [Condition("lasts")]
    alternatives = [Alternative([wait]), Alternative([launcher.restart(me)], lasts)]
    if not launcher.has_service and not exists(Path(launcher.directory) / "control.sock"):
        alternatives.append(Alternative([socket], lasts))
    return Step("busy", cause, me, alternatives)


def _failed_service(launcher: Launcher) -> Step | None:
    """Return the step for a failure that only systemd has seen, such as a crash, or None if it has seen none."""
    if not launcher.has_service:
        return None
    result = _output_of("systemctl", "show", "--property=Result", "--value", UNIT)
    if result in _GOOD_RESULTS:
        return None
    reason = f"its service exited with the result {result}"
    if result == "exit-code" and (line := _output_of("journalctl", f"_SYSTEMD_UNIT={UNIT}", "-qn1", "--output=cat")):
        reason += f" and the message {line!r}"
    repair = "look for the reason with journalctl -u raftcluster, and correct it"
    return _repair_and_start("start-failed", reason, repair, launcher)


def forget_service_failure(path: Path) -> None:
    """Take the service of the deleted node in `path` out of `systemctl --failed`, if this user may do that."""
    if Launcher.find(path).has_service:
        _output_of("systemctl", "--no-ask-password", "reset-failed", UNIT)


def _output_of(*command: str) -> str:
    """Return the output of a systemd command, or "" if it cannot be run or times out."""
    try:
        done: subprocess.CompletedProcess[str] = subprocess.run(
            command,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=SYSTEMD_TIMEOUT,
            **caller_identity(),
        )
    except OSError, subprocess.TimeoutExpired:
        return ""
    return done.stdout.strip()


def existing_marks(path: Path) -> list[Mark]:
    """Return the marker files that exist for the data directory.

    A host without node.json has no record of their folder, so both the configured and the default folder are checked.
    """
    folders = (_setting(path, "marks") or None, MARKS)
    return [mark for folder in folders if os.path.exists((mark := Mark(path, folder)).file)]


def _without_node(path: Path, error: RaftclusterError, launcher: Launcher) -> Step:
    """Return the step for a host whose data directory is missing or has no node.json."""
    me = launcher.me
    marks = existing_marks(path)
    missing = [volumes.unmounted_volume(path), *(mark.unmounted_volume() for mark in marks)]
    if volume := next(filter(None, missing), ""):
        line = f"mount {shlex.quote(volume)}"
        cause = f"{path} holds no node, because the volume at {volume} is not mounted"
        step = simple_step("not-mounted", cause, HostCommand(me, "run", "", line, line), launcher.start(me))
        records = " and ".join([f"its line in {volumes.FSTAB}", *(str(mark.file) for mark in marks)])
        forget = HostCommand(me, "repair", f"delete {records}, and run this command again")
        return replace(step, if_gone=simple_step("not-mounted", f"the volume at {volume} is lost", forget))
    with suppress(OSError):  # The path may be too long for a socket.
        if sockets.is_listened_at(str(path / "control.sock")):
            return _waiting(error, me)

    for mark in marks:
        if mark.stored_mode() == "standalone":
            mark.check_may_start_alone()
    if failed := _failed_service(launcher):
        return failed
    cause = f"{path} holds no node" if exists(path) else f"{path} does not exist"
    if "roster" in map(Mark.stored_mode, marks) or _setting(path, "peers"):
        cause += ", but this host has a list of peers, and joins them automatically"
        return simple_step("stopped", cause, launcher.start(me))
    choices = "choose another directory with -C, or create a node with `raftcluster init` or `raftcluster join`"
    # The archive outlives later nodes in this directory, so the alternatives for lost data may still apply.
    alternatives = [Alternative([HostCommand(me, "repair", choices)]), *_alternatives_without_data(me)]
    return Step("no-node", _last_teardown(path) or cause, me, alternatives)


def _last_teardown(path: Path) -> str:
    """Describe the latest teardown in the directory's archive. Return "" if there is none, or it cannot be read."""
    with suppress(RaftclusterError, OSError):
        kept = Archive(archive(path))
        if cluster_id := kept.latest_cluster():
            when = time.strftime("%Y-%m-%d %H:%M", time.localtime(kept.events(cluster_id).stat().st_mtime))
            if tombstone := kept.find(cluster_id):
                cluster = Tombstone.unpack(tombstone).content().cluster
                return f"cluster {cluster} was destroyed, and its node in {path} was deleted on {when}"
            return f"the node in {path} was destroyed on {when}"
    return ""


def _without_identity(damage: RaftclusterError, me: str) -> Step:
    """Return the step for a damaged node.json. Without that file, not even `rejoin` can use the directory."""
    return Step("start-failed", damage.message, me, [_restore_file(damage, me), *_alternatives_without_data(me)])


def _alternatives_without_data(me: str) -> list[Alternative]:
    """Return the alternatives for a former member that no longer knows anything about its cluster."""
    # A new host looks like a reinstalled member, and must see at once that these alternatives are not for it.
    was_member = Condition("gone", me, wording=f"{me} was a member before, and has lost its data")
    was_last = Condition("no-member", wording=f"{me} was a member, and no member with the cluster's data is left")
    text = f"follow raftcluster status there, which says how to replace {me} and what that loses"
    return [Alternative([HostCommand("a running member", "look", text)], [was_member]), restore_backup(me, was_last)]


def _setting(path: Path, name: str) -> str:
    """Return an option of `serve` from this process's environment, or else from the service's environment file."""
    return os.environ.get(f"RAFTCLUSTER_{name.upper()}") or service_setting(path, name)


def _waiting(error: RaftclusterError, me: str) -> Step:
    """Return the step for a host that is waiting for the others on its roster. `error` says why it is waiting."""
    same_roster = HostCommand(me, "roster", "give all hosts the same list and the same secret, and restart them")
    alternatives = [
        Alternative([HostCommand(me, "wait", "follow the instructions in the cause, or wait")]),
        Alternative([same_roster], [Condition("rosters-differ")]),
        # A reinstalled host does not know that it was a member.
        restore_backup(me, Condition("no-member")),
    ]
    return Step("waiting", error.message, me, alternatives)
