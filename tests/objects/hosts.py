"""Replicated objects on one host without a cluster, with a clock that the test controls."""

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from raftcluster.objects.api import Objects
from raftcluster.objects.rows import ObjectRows
from raftcluster.storage.overlay import Overlay
from raftcluster.storage.tables import LmdbTableStore
from tests.support.local_host import LocalHost


class ObjectHost(LocalHost):
    def __init__(self, *kinds: Any) -> None:
        machines = [kind() for kind in kinds]
        super().__init__(machines)
        schemas, members = {each.name: each.schema for each in machines}, ({self.id: "mx1"}, 1)
        self._objects = Objects(
            self,
            self,
            machines,
            lambda: schemas,
            lambda consistency: members,
            lambda: True,
            has_safe_defaults=lambda: True,
            has_strict_guarantees=lambda: True,
        )
        self._objects.announce()

    def advance(self, seconds: float) -> None:
        self.now += round(seconds * 1000)

    def sweep(self) -> None:
        self._objects._sweep_all()

    def stored(self, machine: str, table: str) -> Any:
        return self.query(machine, lambda tables, _: tables.scan(table, limit=10**6))


class StoredObjectHost(ObjectHost):
    """One object whose reads use real storage, and which writes a checkpoint only on request.

    Reads run on a thread of their own, as in a node. They see only what `write` has stored.
    """

    def __init__(self, kind: Any, folder: Path, **store_options: Any) -> None:
        self.store = LmdbTableStore(folder, **store_options)
        self.overlay = Overlay(self.store)
        self._view = self.overlay.view(kind.name, kind.tables)
        self._tick_thread = ThreadPoolExecutor(1, "tick")
        super().__init__(kind)
        self.handle = kind(self, deadline=60)

    def query(self, machine: str, read: Any, **options: Any) -> Any:
        return self._tick_thread.submit(read, self._view, self.now).result()

    def write(self, name: str, keys: Iterable[Any], value: Any = ..., ttl: int = 0) -> None:
        """Store `value` under all keys of a table, or delete them if it is omitted."""
        table = getattr(self.handle, name)
        row = None if value is ... else table._type.to_row(value, ttl and self.now + 1000 * ttl)
        rows = ObjectRows(self._view, self.now)
        for key in keys:
            rows.write(table._type.prefix, table._type.to_key(key), row)
            self.overlay.keep()

    def checkpoint(self) -> None:
        self.index += 1
        done: SimpleQueue[bool] = SimpleQueue()
        self.store.checkpoint(self.overlay.freeze(self.index, b"anchor"), done.put)
        done.get(timeout=60)
        self.overlay.release()

    def close(self) -> None:
        self._tick_thread.shutdown()
        self.store.close()


def handle(kind: Any) -> tuple[Any, ObjectHost]:
    """A handle of the class, and its host."""
    host = ObjectHost(kind)
    return kind(host), host


def reopened(host: ObjectHost, *kinds: Any) -> ObjectHost:
    """Return a host that has the tables of `host`, and opens them with these classes as a node does."""
    later = ObjectHost(kinds[0])
    later.tables = host.tables
    machines = [kind() for kind in kinds]
    schemas = {machines[0].name: machines[0].schema}
    later._objects = Objects(
        later,
        later,
        machines,
        lambda: schemas,
        lambda _: ({later.id: "mx1"}, 1),
        lambda: True,
        has_safe_defaults=lambda: True,
        has_strict_guarantees=lambda: True,
    )
    later._objects.check(later.tables.__getitem__)
    later._objects.announce()
    return later
