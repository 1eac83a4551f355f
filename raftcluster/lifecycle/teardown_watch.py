"""Follows a node's teardown from another process on the same host, until nothing of the node is left.

The teardown may delete the installed software itself. So import this module beforehand, and do not import anything
inside its functions.
"""

import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import (
    Incomplete,
    InProgress,
    MissingPrivilege,
    NotRunning,
    OutcomeUnknown,
    Refusal,
    Rejected,
    Unavailable,
)
from raftcluster.events.log import read_events
from raftcluster.internal.error_classes import with_code
from raftcluster.internal.system.directory_owner import as_reader
from raftcluster.internal.system.file_status import exists
from raftcluster.internal.system.launcher import Launcher, clearing_advice, lock_holder, this_host_command
from raftcluster.lifecycle.teardown_steps import Step, other_steps
from raftcluster.membership.teardown.cleanup import is_wiped
from raftcluster.membership.teardown.destruction import unsigned_remedy
from raftcluster.storage.host_state import HostState, read_state

POLL_SECONDS: Final = 0.2
"""Interval for polling the node and its directory."""
TEARDOWN_SECONDS: Final = 90.0
"""Timeout in seconds for the teardown. It normally takes a few seconds, or about ten if a member is down."""
ABSENT_SECONDS: Final = 5.0
"""How long a node's process may be gone before its teardown counts as interrupted.

This is longer than systemd takes to restart the node.
"""
STOP_SECONDS: Final = 15.0
"""Timeout for a node to stop once it has learned of its removal."""
SOFTWARE_SECONDS: Final = 40.0
"""Timeout for removing the installed software, of which remove_user.sh may spend 20 s on its search for files."""

Report = Mapping[str, Any]
"""The result of `Node.teardown.progress`."""


def follow(
    read_progress: Callable[[], Report],
    socket: Path,
    directory: Path,
    on_change: Callable[[Report], None],
    *,
    keep_software: bool = False,
) -> Report:
    """Wait until the node has removed its control socket, and return its last report, which may be empty.

    `on_change` is called with each report that differs from the previous one. `keep_software` is the
    operator's choice, which the remedies repeat.

    Raises:
        InProgress: The tombstone lacks signatures, the node died, or it did not stop in time.
    """
    last: Report = {}
    began = seen = time.monotonic()
    while time.monotonic() - began < TEARDOWN_SECONDS:
        try:
            report = read_progress()
        except (OutcomeUnknown, Unavailable, MissingPrivilege) as error:
            # A node that is tearing itself down writes the marker before it stops.
            if not exists(socket) and read_state(directory) in (HostState.DESTROYING, HostState.EMPTY):
                return last
            if not isinstance(error, NotRunning) or lock_holder(directory):
                seen = time.monotonic()
            elif time.monotonic() - seen > ABSENT_SECONDS:
                command = this_host_command(directory, keep_software=keep_software)
                remedy = f"{Launcher.find(directory).how_to('start')}, or run {command}"
                raise _unfinished("this node stopped before its teardown", directory, remedy) from error
        else:
            if report != last:
                on_change(report)
            last = report
            seen = time.monotonic()
        threading.Event().wait(POLL_SECONDS)
    if len(last.get("signed", ())) < last.get("needed", 0):
        remedy = advice_if_unsigned(keep_software=keep_software)
        raise _unfinished("too few voters have signed the tombstone", directory, remedy)
    raise _unfinished(
        f"it has not finished after {TEARDOWN_SECONDS:.0f} s", directory, "run `raftcluster destroy` again"
    )


def _unfinished(reason: str, directory: Path, remedy: str) -> InProgress:
    return InProgress(f"the destruction is committed, but {reason}", subject=str(directory), remedy=remedy)


def wait_until_unlocked(directory: Path) -> None:
    """Wait until a stopping node has unlocked its directory. A timeout is not an error."""
    end = time.monotonic() + (TEARDOWN_SECONDS if read_state(directory) is HostState.DESTROYING else STOP_SECONDS)
    while lock_holder(directory) and time.monotonic() < end:
        threading.Event().wait(POLL_SECONDS)


def wait_until_removed(directory: Path, *, keep_software: bool = False) -> bool:
    """Wait until nothing of the node is left. Return False if its data is gone but its software was not removed.

    `keep_software` is the operator's choice, which the remedy repeats.

    Raises:
        InProgress: The removal of the data started, but did not finish in time.
    """
    software_end = time.monotonic() + SOFTWARE_SECONDS
    end = time.monotonic() + TEARDOWN_SECONDS
    while time.monotonic() < end and (exists(directory / "VERSION") or read_state(directory) is HostState.DESTROYING):
        threading.Event().wait(POLL_SECONDS)
        if not _is_wiped(directory):
            software_end = time.monotonic() + SOFTWARE_SECONDS
        elif time.monotonic() > software_end:
            return False
    if read_state(directory) is HostState.DESTROYING:
        remedy = f"run {this_host_command(directory, keep_software=keep_software)}"
        text = "the data directory is not removed yet"
        raise with_code(InProgress, Rejected.code, text, subject=str(directory), remedy=remedy)
    return True


def _is_wiped(directory: Path) -> bool:
    """Return True if the directory has nothing of the node except the teardown marker and the tombstone archive.

    The installed software can be removed from then on.
    """
    try:
        return is_wiped(directory)
    except FileNotFoundError:
        return True


@as_reader()
def unconfirmed_members(directory: Path, event_id: str) -> list[str]:
    """Return the members that had not confirmed the tombstone when the node stopped, according to its events."""
    try:
        found = [each["fields"] for each in read_events(directory) if each["event"] == "members-not-heard"]
    except Refusal, OSError:
        return []
    return sorted({name for fields in found if fields["event_id"] == event_id for name in fields["members"]})


def advice_if_unsigned(*, keep_software: bool) -> str:
    """Return the remedy for a tombstone that too few members can sign, with the operator's choice in its command."""
    return unsigned_remedy(this_host_command(None, keep_software=keep_software))


def unreached_steps(*, keep_software: bool = False) -> list[Step]:
    """Return the plan of a member that does not answer."""
    return other_steps(
        "is down, and learns of this only if a node runs on another of these hosts when it returns; "
        f"otherwise, on that host, {clearing_advice(this_host_command(None, keep_software=keep_software))}"
    )


def undivided_error(names: Sequence[str], event_id: str) -> Incomplete:
    """Return the error for a dismantling that the members `names` have not confirmed."""
    return Incomplete(
        "the cluster has ended, but these hosts were not reached in time, and may have held mail and jobs that "
        f"another host has too: {', '.join(names)}",
        subject=event_id,
        remedy="start their nodes, which then go on alone and, from release 4.0 on, ask before they release such mail; "
        f"only if one still waits for its cluster, run {this_host_command(None)} --keep-data there",
    )


def unreached_error(names: Sequence[str], event_id: str, *, keep_software: bool = False) -> Incomplete:
    """Return the error for a destruction that goes ahead, although it has not reached the members `names`."""
    return Incomplete(
        "the cluster has ended, but these hosts were not reached, and may still have its data and keys: "
        f"{', '.join(names)}",
        subject=event_id,
        remedy=f"on each of them, {clearing_advice(this_host_command(None, keep_software=keep_software))}",
    )
