"""The background work for a node's replicated objects: it announces their classes, and removes expired rows."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from raftcluster.errors import RaftclusterError
from raftcluster.internal.background import Background
from raftcluster.internal.host import Consistency, Host
from raftcluster.objects.catalog import ANNOUNCEMENT, Announcement, Catalog
from raftcluster.objects.definition import ANNOUNCE, SWEEP, Definition
from raftcluster.objects.rows import ObjectRows
from raftcluster.objects.screening import Screening

OBJECT_UPKEEP_SECONDS: Final = 0.25
"""A leader looks for expired rows at this interval, and every node at the catalogs that still lack an announcement."""
SETTLED_SECONDS: Final = 10.0
"""A node reads complete catalogs at this interval, and whenever the members may have changed."""

log = logging.getLogger("raftcluster.objects")

ReadMembers = Callable[[Consistency], tuple[dict[str, str], int]]
"""A function that returns the members' names by their ids, and the revision of the members' table."""


class ObjectUpkeep(Background):
    """The thread `raftcluster-objects`. It runs only if the program has a replicated object."""

    def __init__(
        self,
        host: Host,
        definitions: Mapping[str, Mapping[int, Definition]],
        schemas: Callable[[], Mapping[str, int]],
        members: ReadMembers,
        is_leader: Callable[[], bool],
    ) -> None:
        """Prepare the thread, which `start` starts.

        Args:
            host: The node's runtime.
            definitions: The program's definitions by the name of the object, and then by version of its class.
            schemas: A function that returns the schemas of the state machines that run now, by name.
            members: A function that reads the cluster's members.
            is_leader: A function that returns whether this node leads.
        """
        super().__init__("objects", is_needed=bool(definitions))
        self._members_changed = threading.Event()
        """This is set if the members may have changed since the last step."""
        self._announce_at = 0.0
        self._woken_at = time.monotonic()
        self._host = host
        self._definitions = definitions
        self._schemas = schemas
        self._members = members
        self._is_leader = is_leader
        self._screenings: dict[str, Screening] = {}
        """The screening of each object by its name. A host that has no log needs none."""
        self._incomplete: set[str] = set()
        """When the catalogs of these objects were last read, a member had not announced the running version."""
        host.on_apply("cluster", self._on_cluster_command)

    def announce(self) -> bool:
        """Update each catalog that does not show this program's class or the present members.

        Returns:
            False if that has failed for an object, and must be tried again.
        """
        return self._for_each_object(self._announce)

    def announce_migrations(self) -> bool:
        """Do as `announce` does, but only for the objects that are yet to change to another version of their class.

        A node reports its migrations only after this has succeeded. So when one takes effect, the catalog has the new
        class of every member, and the commands that are under way meet the same rules on all nodes.
        """

        def announce_if_migrating(name: str) -> None:
            if self._running_version(name) != max(self._definitions[name]):
                self._announce(name)

        return self._for_each_object(announce_if_migrating)

    def _sweep_all(self) -> None:
        """If this node leads, have the cluster remove the rows that have expired."""
        self._for_each_object(self._sweep)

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
        """Return the names of the objects that run now.

        An object does not run while a migration is yet to add it, nor after one has removed it or has replaced it by
        another kind of state machine.
        """
        schemas = self._schemas()
        return [name for name, versions in self._definitions.items() if schemas.get(name) in versions]

    def _running_version(self, name: str) -> int | None:
        """Return the schema of the state machine that runs under this name now, or None if there is none."""
        return self._schemas().get(name)

    def _note(self, name: str, catalog: Catalog) -> None:
        """Show the catalog to the object's screening, which then need not hold a command in order to read it."""
        if name in self._screenings:
            self._screenings[name].note(catalog)

    def _for_each_object(self, work: Callable[[str], None]) -> bool:
        """Call `work` with the name of each running object, and return whether all calls have succeeded."""
        is_done = True
        for name in self._running():
            try:
                work(name)
            except RaftclusterError as error:
                log.debug("%s: %s", name, error)
                is_done = False
        return is_done

    def _announce(self, name: str, *, defers_to_leader: bool = False) -> None:
        """Update the catalog if it does not show this program's class or the present members.

        With `defers_to_leader`, a follower does not announce a mere change of the members. If all did, each node would
        rewrite each catalog once for every member.
        """
        catalog = self._host.query(name, lambda tables, _: Catalog.read(tables))
        self._note(name, catalog)
        if self._running_version(name) in catalog.enabled:
            self._incomplete.discard(name)
        else:
            self._incomplete.add(name)
        versions = {version: definition.signatures for version, definition in self._definitions[name].items()}
        if catalog.announced.get(self._host.id) == versions:
            if defers_to_leader and not self._is_leader():
                return
            members, _ = self._members("local")  # That is enough to see that nothing has changed, as is usual.
            if catalog.members == members:
                return
        members, revision = self._members("linearizable")
        announcement = Announcement(self._host.id, versions, members, revision)
        self._host.propose(name, [ANNOUNCE, ANNOUNCEMENT.encode(announcement)])

    def _sweep(self, name: str) -> None:
        is_due = self._is_leader() and self._host.query(name, lambda tables, now: ObjectRows(tables, now).due(1))
        while is_due and not self._closed.is_set():
            is_due = self._host.propose(name, [SWEEP, None])
