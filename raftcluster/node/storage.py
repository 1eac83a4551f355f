"""The files that a running node keeps open in its data directory."""

__lazy_modules__ = ["raftcluster.lifecycle.stopped_host"]

from collections.abc import Iterable, Mapping
from contextlib import ExitStack, closing
from typing import Any

from raftcluster.events.catalogue import EventKind
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.lifecycle.examination import examine
from raftcluster.lifecycle.stopped_host import refuse_damaged
from raftcluster.storage.directory import DataDirectory
from raftcluster.storage.local import LocalDatabase, LocalStore
from raftcluster.storage.log import LogStore
from raftcluster.storage.tables import LmdbTableStore


class NodeStorage:
    """A node's open stores: the event log, the replicated log, the tables, and the node-local rows."""

    def __init__(
        self,
        directory: DataDirectory,
        metadata: Mapping[str, Any],
        system_log: SystemLog,
        event_kinds: Iterable[EventKind],
        undo: ExitStack,
        *,
        has_app: bool,
    ) -> None:
        """Open the files, and register their cleanup with `undo`. Raises `StorageRefusal` or a subclass."""
        self.directory = directory

        # The event log is opened first, because problems with the other stores are recorded as events.
        recorder = Recorder(EventLog(directory.events), metadata, system_log, kinds=event_kinds)
        self.recorder = undo.enter_context(closing(recorder))

        examination = examine(directory)
        if examination.faults:
            refuse_damaged(directory, metadata, examination, has_app=has_app)
        self.log = undo.enter_context(closing(LogStore(directory.log, stored=examination.log)))
        self.tables = undo.enter_context(closing(LmdbTableStore(directory.tables, log=lambda: self.log.written)))
        self.local = LocalStore(undo.enter_context(closing(LocalDatabase(directory.local))))
