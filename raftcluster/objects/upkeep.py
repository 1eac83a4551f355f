"""Background work for a node's replicated objects: announcing their classes and removing expired rows."""

from __future__ import annotations

__lazy_modules__ = [
    "raftcluster.objects.catalog",
    "raftcluster.objects.definition",
    "raftcluster.objects.dropped_data",
    "raftcluster.objects.recorded_defaults",
    "raftcluster.objects.rows",
    "raftcluster.objects.screening",
]

import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from raftcluster.errors import RaftclusterError
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.objects.catalog import ANNOUNCEMENT, Announcement, Catalog, Signatures
from raftcluster.objects.definition import ANNOUNCE, DEFAULTS, SWEEP, Definition
from raftcluster.objects.dropped_data import is_deleted
from raftcluster.objects.recorded_defaults import FIELD_DEFAULTS, FieldDefault, unrecorded
from raftcluster.objects.rows import ObjectRows
from raftcluster.objects.screening import Screening

OBJECT_UPKEEP_SECONDS: Final = 0.25
"""Interval at which the leader checks for expired rows, and every node polls the catalogs that are incomplete."""
SETTLED_SECONDS: Final = 10.0
"""Interval at which a node rereads complete catalogs. It also rereads them whenever membership may have changed.

This is also how long a follower waits for the leader to announce a membership change before announcing it itself.
"""

log = get_logger("raftcluster.objects")

ReadMembers = Callable[[Consistency], tuple[dict[str, str], int]]
"""A function that returns the member names by id, and the revision of the member table."""


class ObjectUpkeep(Background):
    """Background thread that announces a node's replicated classes and removes their expired rows.

    It is named `raftcluster-objects`, and runs only if the application has a replicated object.
    """

    def __init__(
        self,
        host: Host,
        definitions: Mapping[str, Mapping[int, Definition]],
        schemas: Callable[[], Mapping[str, int]],
        members: ReadMembers,
        is_leader: Callable[[], bool],
        has_safe_defaults: Callable[[], bool],
        has_strict_guarantees: Callable[[], bool],
    ) -> None:
        """Set up the thread without starting it. `start` does that.

        Args:
            host: The node's runtime.
            definitions: The application's definitions, by object name and then by class version.
            schemas: Returns the schemas of the currently running state machines, by name.
            members: Reads the cluster's members.
            is_leader: Returns whether this node is the leader.
            has_safe_defaults: Returns whether the cluster has enabled the feature `raftcluster.safe-defaults`.
            has_strict_guarantees: Likewise for `raftcluster.strict-guarantees`.
        """
        super().__init__("objects", is_needed=bool(definitions))
        # Set if membership may have changed since the last step.
        self._members_changed = threading.Event()
        self._announce_at = 0.0
        self._woken_at = time.monotonic()
        self._host = host
        self._definitions = definitions
        self._schemas = schemas
        self._members = members
        self._is_leader = is_leader
        self._has_safe_defaults = has_safe_defaults
        self._has_strict_guarantees = has_strict_guarantees
        # The (object, running version, path) of each entry of a `dropped=` whose data is known to be deleted.
        self._deleted: set[tuple[str, int, str]] = set()
        # Screenings by object name. A host without a log needs none.
        self._screenings: dict[str, Screening] = {}
        self.catalogs: dict[str, Catalog] = {}
        """The catalog of each object, as it was last read."""
        # Objects whose running version had not been announced by every member when their catalog was last read.
        self._incomplete: set[str] = set()
        host.on_apply("cluster", self._on_cluster_command)

    def announce(self) -> bool:
        """Update each catalog that does not reflect this node's class or the current members.

        Returns:
            False if the update failed for some object and must be retried.
        """
        return self._for_each_object(self._announce)

    def announce_migrations(self) -> bool:
        """Like `announce`, but only for the objects that have yet to switch to another version of their class.

        A node reports its migrations only after this has succeeded. When a migration takes effect, the catalog
        therefore has every member's new class, and in-flight commands are subject to the same rules on all nodes.
        """

        def announce_if_migrating(name: str) -> None:
            if self._running_version(name) != max(self._definitions[name]):
                self._announce(name)

        return self._for_each_object(announce_if_migrating)

    def _sweep_all(self) -> None:
        """If this node is the leader, propose commands that remove the expired rows and the dropped data."""
        self._for_each_object(self._sweep)
        if self._is_leader() and self._has_strict_guarantees():
            self._for_each_object(self._delete_dropped)

    def _step(self) -> float:
        if self._members_changed.is_set():
            self._members_changed.clear()
            self._announce_at = 0.0
            self._woken_at = time.monotonic()
        if time.monotonic() >= self._announce_at:
            defers_to_leader = time.monotonic() - self._woken_at < SETTLED_SECONDS
            is_done = self._for_each_object(partial(self._announce, defers_to_leader=defers_to_leader))
            is_settled = is_done and self._incomplete.isdisjoint(self._running())
            self._announce_at = time.monotonic() + SETTLED_SECONDS if is_settled else 0.0
        self._sweep_all()
        return OBJECT_UPKEEP_SECONDS

    def _on_cluster_command(self, index: int) -> None:
        self._members_changed.set()
        self.wake()

    def _running(self) -> list[str]:
        """Return the names of the objects that are currently running.

        An object is not running before a migration adds it, or after a migration removes it or replaces it with another
        kind of state machine.
        """
        schemas = self._schemas()
        return [name for name, versions in self._definitions.items() if schemas.get(name) in versions]

    def _running_version(self, name: str) -> int | None:
        """Return the schema of the state machine currently running under `name`, or None if there is none."""
        return self._schemas().get(name)

    def _update_screening(self, name: str, catalog: Catalog) -> None:
        """Pass the catalog to the object's `Screening`, so that no command has to be held while the catalog is read."""
        self.catalogs[name] = catalog
        for definition in self._definitions[name].values():
            definition.adopt(catalog)
        if name in self._screenings:
            self._screenings[name].note(catalog)

    def _for_each_object(self, work: Callable[[str], None]) -> bool:
        """Call `work` with the name of each running object, and return whether all calls succeeded."""
        is_done = True
        for name in self._running():
            try:
                work(name)
            except RaftclusterError as error:
                log.debug("%s: %s", name, error)
                is_done = False
        return is_done

    def _announce(self, name: str, *, defers_to_leader: bool = False) -> None:
        """Update the catalog if it does not reflect this node's class or the current members.

        With `defers_to_leader`, a follower does not announce a mere membership change. If all nodes announced it, one
        change would rewrite every catalog once per member.
        """
        catalog = self._host.query(name, lambda tables, _: Catalog.read(tables))
        self._update_screening(name, catalog)
        if self._running_version(name) in catalog.enabled:
            self._incomplete.discard(name)
        else:
            self._incomplete.add(name)
        versions = {version: definition.signatures for version, definition in self._definitions[name].items()}
        defaults = self._unrecorded_defaults(name, {**versions, **catalog.enabled})
        has_due_defaults = any(each.version in catalog.enabled for each in defaults)
        if catalog.announced.get(self._host.id) == versions and not has_due_defaults:
            if defers_to_leader and not self._is_leader():
                return
            members, _ = self._members("local")  # A local read suffices for the usual case of no change.
            if catalog.members == members:
                return
        members, revision = self._members("linearizable")
        announcement = Announcement(self._host.id, versions, members, revision)
        extra = {DEFAULTS: FIELD_DEFAULTS.encode(defaults)} if defaults else {}
        self._host.propose(name, [ANNOUNCE, ANNOUNCEMENT.encode(announcement) | extra])

    def _unrecorded_defaults(self, name: str, versions: Mapping[int, Signatures]) -> list[FieldDefault]:
        """Return this node's defaults for the rows of `versions`, as far as the cluster has yet to record them."""
        if not self._has_safe_defaults():
            return []
        definitions = sorted(self._definitions[name].items())
        defaults = [each for _, definition in definitions for each in definition.field_defaults(versions)]
        return self._host.query(name, lambda tables, _: unrecorded(tables, defaults)) if defaults else []

    def _delete_dropped(self, name: str) -> None:
        """Delete a part of the data that the running version, or an earlier one of its chain, has dropped."""
        running = self._running_version(name) or 0
        paths = [
            path for version, each in self._definitions[name].items() if version <= running for path in each.dropped
        ]
        for path in paths:
            if (name, running, path) not in self._deleted:
                self._delete_part(name, running, path)

    def _delete_part(self, name: str, running: int, path: str) -> None:
        if self._host.query(name, lambda tables, _: is_deleted(tables, running, path)):
            self._deleted.add((name, running, path))
        elif self._host.propose(name, [SWEEP, path]):
            self.wake()

    def _sweep(self, name: str) -> None:
        is_due = self._is_leader() and self._host.query(name, lambda tables, now: ObjectRows(tables, now).due(1))
        while is_due and not self._closed.is_set():
            is_due = self._host.propose(name, [SWEEP, None])
