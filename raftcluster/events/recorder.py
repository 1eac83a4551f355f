"""The recorder of a node's events: into its own file first, then to the operating system's log."""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from raftcluster.events.catalogue import CATALOGUE, SEVERITIES, Event, EventKind, Field
from raftcluster.events.log import EventLog, encode
from raftcluster.events.system_log import SystemLog
from raftcluster.internal.jobs import Job
from raftcluster.internal.supervision import Supervision

log = logging.getLogger("raftcluster.events")

UNWRITTEN_EVENTS: Final = 1_000
"""This many events are kept for a file that fails. Older ones are in the system's log alone."""


class Recorder:
    """Records the node's events. Any thread but the tick thread may use it, because recording waits for the disk."""

    def __init__(
        self,
        file: EventLog,
        node: Mapping[str, Any],
        outlet: SystemLog | None = None,
        *,
        clock: Callable[[], float] = time.time,
        kinds: Iterable[EventKind] = (),
    ) -> None:
        """`node` is the content of node.json. `kinds` are the events that extensions add to the catalogue."""
        self.file = file
        self.outlet = outlet or SystemLog()
        self._origin = {name: str(node[name]) for name in ("cluster_id", "cluster", "node_id")} | {"node": node["name"]}
        self._clock = clock
        self._job = Job(Supervision.current().jobs, f"events are not written to {file.path}")
        self._unwritten: deque[Event] = deque(maxlen=UNWRITTEN_EVENTS)
        """The file has not taken these events yet, the oldest first."""
        self._lock = threading.RLock()  # A signal's handler may make a call within a call.
        self._kinds = {kind.name: kind for kind in kinds} | CATALOGUE

    def write(self, name: str, **fields: Field) -> Event:
        """Record an event of the kind `name`. It is on the disk when this returns.

        Raises:
            OSError: The disk has failed.
            KeyError: There is no such kind.
            ValueError: The fields are not those of the kind.
        """
        return self._announce(self._store(self._event(name, fields)))

    def note(self, name: str, **fields: Field) -> None:
        """Record an event on which nothing depends.

        Unlike `write`, this only logs a failure of the file. The event is then in the system's log alone, until the
        file takes events again.
        """
        event = self._event(name, fields)
        try:
            event = self._store(event)
        except Exception as error:
            log.error("event %s is not in %s: %s", name, self.file.path, error, exc_info=not isinstance(error, OSError))
            with self._lock:
                self._unwritten.append(event)
        self._announce(event)

    def retry(self) -> None:
        """Write the events that the file has not taken, if it does so now. Events are too rare to wait for the next."""
        with self._lock, suppress(Exception):
            self._write_unwritten()

    def _store(self, event: Event) -> Event:
        """Write an event after all earlier ones, and return it with its number."""
        with self._lock:
            self._write_unwritten()
            return replace(event, sequence=self._append(event))

    def _announce(self, event: Event) -> Event:
        self.outlet.send(event)
        level = logging.WARNING if SEVERITIES[event.kind.severity] <= SEVERITIES["warning"] else logging.INFO
        log.log(level, "%s: %s", event.kind.name, event.message)
        return event

    def _write_unwritten(self) -> None:
        while self._unwritten:
            self._append(self._unwritten[0])
            self._unwritten.popleft()

    def _append(self, event: Event) -> int:
        try:
            with self._job.step():
                sequence = self.file.append(event.record())
        except Exception as error:
            self._job.note_failure(error)
            raise
        self._job.note_success()
        return sequence

    def _event(self, name: str, fields: Mapping[str, Field]) -> Event:
        kind = self._kinds[name]
        if set(fields) != set(kind.fields):
            raise ValueError(f"{name} has the fields {sorted(kind.fields)}, not {sorted(fields)}")
        event = Event(kind, self._clock(), 0, **self._origin, fields=fields)
        encode(event.record())  # An event that no file can take must not hold up the later ones.
        return event

    def close(self) -> None:
        """Close the file. A second call does nothing."""
        self.file.close()
        self._job.close()
