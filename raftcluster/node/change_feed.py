"""Records the changes in the audit trails as events.

The sequence number of each trail's last recorded change is kept in the data directory, so that a node also records what
happened while it was down. The number is written after the events, so a crash in between duplicates an event rather
than losing it.
"""

import json
from collections.abc import Callable, Collection, Sequence
from itertools import batched
from typing import Any, Final

from raftcluster.errors import RaftclusterError
from raftcluster.events.audit import PAGE_CHANGES, AuditTrail
from raftcluster.events.recorder import Recorder
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.host import Host
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.storage.directory import DataDirectory

log = get_queued_logger("raftcluster.events")

FILE: Final = "audit-config.json"
"""The file in the data directory that holds the sequence number of each trail's last recorded change."""


class ChangeFeed:
    """Tracks which changes this node has yet to record. Used only by the auditor, on one thread at a time."""

    def __init__(
        self, host: Host, directory: DataDirectory, recorder: Recorder, trails: Sequence[AuditTrail], job: Job
    ) -> None:
        """Load the stored position in each trail.

        Each page of a trail that is processed counts as progress of `job`, because a node that was down may have a long
        backlog.
        """
        self._job = job
        self._host = host
        self._directory = directory
        self._recorder = recorder
        self._trails = trails
        # Number of the last recorded change by trail name, or None in a new node.
        self._recorded = self._read()

    def begin(self) -> dict[str, int]:
        """Return the sequence number of each trail's last recorded change. Raises `Unavailable`.

        On a new node, the first call determines and stores the starting point in each trail.
        """
        if self._recorded is None:
            self._recorded = self._first_numbers()
            keep_progress(self._directory, FILE, self._recorded)
        return self._recorded

    def record(self, machines: Collection[str]) -> None:
        """Record the new changes of the given state machines.

        Raises `Unavailable` if the node is not responding. The next call resumes where this one stopped.
        """
        recorded = self.begin()
        before = dict(recorded)
        for trail in self._trails:
            if trail.machine in machines:
                self._follow(trail, recorded)
        if recorded != before:
            keep_progress(self._directory, FILE, recorded)

    def _follow(self, trail: AuditTrail, recorded: dict[str, int]) -> None:
        """Record all new changes of one trail, and advance its number in `recorded`."""
        while steps := list(trail.steps_after(self._host, recorded[trail.name])):
            for page in batched(steps, PAGE_CHANGES, strict=False):
                self._recorder.note_all((step.event, step.fields) for step in page if step.event is not None)
                recorded[trail.name] = page[-1].number
                self._job.note_progress()

    def _first_numbers(self) -> dict[str, int]:
        """Return a new node's starting point in each trail. A node does not record what happened before it joined."""
        numbers = {trail.name: trail.last_number(self._host) for trail in self._trails}
        if numbers["cluster"] == 1:  # The founder records the creation of the cluster.
            numbers["cluster"] = 0
        return numbers

    def _read(self) -> dict[str, int] | None:
        """Return the stored numbers, or None if the file is missing or damaged."""

        def parse(numbers: Any) -> dict[str, int]:
            # A trail that is missing from the file was added by a later version or a new extension.
            return {trail.name: int(numbers.get(trail.name, 0)) for trail in self._trails}

        loss = "events of changes made while this node was down are not reported"
        return read_progress(self._directory, FILE, parse, loss)


def read_progress[T](directory: DataDirectory, name: str, parse: Callable[[Any], T], loss: str) -> T | None:
    """Return what `keep_progress` has saved to the file `name`, converted by `parse`.

    Return None if the file is missing or damaged. Damage is logged together with `loss`, which says what it costs.
    """
    try:
        return parse(json.loads((directory.path / name).read_bytes()))
    except FileNotFoundError:
        return None
    except (ValueError, TypeError, AttributeError) as error:
        log.warning("%s is damaged; %s: %s", name, loss, error)
        return None


def keep_progress(directory: DataDirectory, name: str, progress: object) -> None:
    """Save `progress`, the position up to which events have been recorded, to the file `name`.

    A failure is only logged. Some events are then recorded again after a restart.
    """
    try:
        directory.write(name, json.dumps(progress).encode())
    except RaftclusterError as error:
        log.warning("%s", error)
