"""Recording of a node's events, first in its own event file and then in the system log."""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from raftcluster.events.catalogue import CATALOGUE, SEVERITIES, Event, EventKind, Field
from raftcluster.events.log import EventLog, encode
from raftcluster.events.system_log import SystemLog
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.internal.reporting.loggers import get_queued_logger

log = get_queued_logger("raftcluster.events")

UNWRITTEN_EVENTS: Final = 1_000
"""Maximum number of events buffered while the event file cannot be written.

On overflow, the oldest are dropped, and remain only in the system log.
"""


class Recorder:
    """Records the node's events. Thread-safe, but it blocks on the disk, so never use it on the tick thread."""

    def __init__(
        self,
        file: EventLog,
        node: Mapping[str, Any],
        system_log: SystemLog | None = None,
        *,
        clock: Callable[[], float] = time.time,
        kinds: Iterable[EventKind] = (),
    ) -> None:
        """Create the recorder. `node` is the content of node.json, and `kinds` are the extensions' event kinds."""
        self.file = file
        self.system_log = system_log or SystemLog()
        self._origin = (str(node["cluster_id"]), str(node["cluster"]), str(node["node_id"]), node["name"])
        self._clock = clock
        self._job = Job(Supervision.current().jobs, f"events are not written to {file.path}")
        # The encoded events that are not yet written to the file, oldest first.
        self._unwritten: deque[bytes] = deque(maxlen=UNWRITTEN_EVENTS)
        self._lock = threading.RLock()  # Reentrant, because a signal handler may make a nested call.
        self._kinds = {kind.name: kind for kind in kinds} | CATALOGUE

    def write(self, name: str, **fields: Field) -> Event:
        """Record an event of the kind `name`. The event is on disk when this returns.

        Raises:
            OSError: The disk failed.
            KeyError: There is no such kind.
            ValueError: The fields do not match those of the kind.
        """
        event = self._event(name, fields)
        self._store([event], [encode(event.record())])
        self._emit([event])
        return event

    def note(self, name: str, **fields: Field) -> None:
        """Record an event on a best-effort basis.

        Unlike `write`, this logs a failure to write the event file instead of raising it. The event is then only in the
        system log until the file is writable again.
        """
        self.note_all([(name, fields)])

    def note_all(self, named: Iterable[tuple[str, Mapping[str, Field]]]) -> None:
        """Record events as `note` does, but with one sync. Each is given as the name of its kind and its fields."""
        events = [self._event(name, fields) for name, fields in named]
        if not events:
            return
        records = [encode(event.record()) for event in events]  # One that fails here must not block later events.
        try:
            self._store(events, records)
        except Exception as error:
            names = ", ".join(dict.fromkeys(event.kind.name for event in events))
            is_defect = not isinstance(error, OSError)
            log.error("event %s is not in %s: %s", names, self.file.path, error, exc_info=is_defect)
            with self._lock:
                self._unwritten += records
        self._emit(events)

    def retry(self) -> None:
        """Try again to write the buffered events.

        Recording the next event would also flush the buffer, but events are rare, so the next one may be a long way
        off.
        """
        with self._lock, suppress(Exception):
            self._write_unwritten()

    def _store(self, events: Sequence[Event], records: Sequence[bytes]) -> None:
        """Write the events' `records` after any buffered ones, and give the events their sequence numbers."""
        with self._lock:
            self._write_unwritten()
            for number, event in enumerate(events, self._append(records)):
                event.sequence = number

    def _emit(self, events: Sequence[Event]) -> None:
        has_system_log = self.system_log.system()
        for event in events:
            if has_system_log:
                self.system_log.send(event)
            level = logging.WARNING if SEVERITIES[event.kind.severity] <= SEVERITIES["warning"] else logging.INFO
            if log.isEnabledFor(level):
                # Error trackers group records by their template, so the event's name is part of it. Applications' log
                # filters read the name from the first argument, which `%.0s` takes without printing it.
                template = event.kind.name.replace("%", "%%") + "%.0s: %s"
                log.log(level, template, event.kind.name, event.message)

    def _write_unwritten(self) -> None:
        while self._unwritten:
            self._append([self._unwritten[0]])
            self._unwritten.popleft()

    def _append(self, records: Sequence[bytes]) -> int:
        try:
            with self._job.step():
                sequence = self.file.append(records)
        except Exception as error:
            self._job.note_failure(error)
            raise
        self._job.note_success()
        return sequence

    def _event(self, name: str, fields: Mapping[str, Field]) -> Event:
        kind = self._kinds[name]
        if fields.keys() != set(kind.fields):
            raise ValueError(f"{name} has the fields {sorted(kind.fields)}, not {sorted(fields)}")
        return Event(kind, self._clock(), 0, *self._origin, fields)

    def close(self) -> None:
        """Close the event file. Idempotent."""
        self.file.close()
        self._job.close()
