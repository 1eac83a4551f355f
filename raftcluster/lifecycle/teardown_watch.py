"""Follows the teardown of a node from another process of its host, until nothing of the node is left.

The teardown may delete the program itself. So import this module beforehand, and import nothing in its functions.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import MissingPrivilege, NotRunning, OutcomeUnknown, Refusal, Rejected, Unavailable
from raftcluster.events.log import read_events
from raftcluster.internal.file_status import exists
from raftcluster.internal.volumes import own_names
from raftcluster.membership.cleanup import MARKER
from raftcluster.storage.directory import DESTROYED

POLL_SECONDS: Final = 0.2
"""The node and its directory are looked at this often."""
TEARDOWN_SECONDS: Final = 90.0
"""A teardown takes some seconds, and ten if a member is down."""
SOFTWARE_SECONDS: Final = 20.0
"""Removing the program takes a second."""

Report = Mapping[str, Any]
"""This is what `Node.teardown.progress` returns."""


def follow(
    read_progress: Callable[[], Report], socket: Path, directory: Path, on_change: Callable[[Report], None]
) -> Report:
    """Wait until the node has removed its control socket, and return its last report, which may be empty.

    Each report that differs from the one before goes to `on_change`.

    Raises:
        Unavailable: The node has not stopped in time. The teardown goes on.
    """
    last: Report = {}
    end = time.monotonic() + TEARDOWN_SECONDS
    while time.monotonic() < end:
        try:
            report = read_progress()
        except (NotRunning, OutcomeUnknown, Unavailable, MissingPrivilege):
            if not exists(socket):
                return last
        else:
            if report != last:
                on_change(report)
            last = report
        threading.Event().wait(POLL_SECONDS)
    raise Unavailable(
        f"not finished after {TEARDOWN_SECONDS:.0f} s", subject=str(directory), remedy="it continues; see status"
    )


def wait_until_removed(directory: Path) -> bool:
    """Wait until nothing of the node is left. Return False if its data is gone, but its program was not removed.

    Raises:
        Rejected: The removal of the data has begun, and has not ended in time.
    """
    marker = directory / MARKER
    software_end = time.monotonic() + SOFTWARE_SECONDS
    end = time.monotonic() + TEARDOWN_SECONDS
    while time.monotonic() < end and (exists(directory / "VERSION") or exists(marker)):
        threading.Event().wait(POLL_SECONDS)
        if not _is_wiped(directory):
            software_end = time.monotonic() + SOFTWARE_SECONDS
        elif time.monotonic() > software_end:
            return False
    if exists(marker):
        raise Rejected(
            f"{directory} is not removed yet", subject=str(directory), remedy="see the node's log; start it to continue"
        )
    return True


def _is_wiped(directory: Path) -> bool:
    """Return True if at most the marker and the archive are left. The removal of the program waits for that."""
    try:
        return own_names(directory) <= {MARKER, DESTROYED}
    except FileNotFoundError:
        return True


def unconfirmed_members(directory: Path, event_id: str) -> list[str]:
    """Return the members that had not confirmed the tombstone when the node stopped, according to its events."""
    try:
        found = [each["fields"] for each in read_events(directory) if each["event"] == "members-not-heard"]
    except (Refusal, OSError):
        return []
    return [name for fields in found if fields["event_id"] == event_id for name in fields["members"]]
