"""The keys below `local/`, which belong to one node and never enter the log."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import Protocol

from raftcluster.codec import Value, unpack
from raftcluster.config.rules import check_local_key, pack_value
from raftcluster.errors import Rejected
from raftcluster.internal.offers import offered
from raftcluster.internal.plain_arguments import plain_arguments

Check = Callable[[Mapping[str, Value]], object]


class LocalRows(Protocol):
    """Storage for the local keys. Implemented by `storage.local.LocalStore`."""

    def get(self, key: bytes) -> bytes | None: ...

    def put(self, key: bytes, value: bytes) -> None: ...

    def delete(self, key: bytes) -> bool: ...

    def keys(self, prefix: bytes) -> list[bytes]: ...

    @property
    def begun(self) -> bool: ...


class LocalValues:
    """Stores the local keys, and lets the parts whose settings they are validate and observe changes. Thread-safe."""

    def __init__(self, rows: LocalRows) -> None:
        self.rows = rows
        self._guards: list[tuple[str, Check, Callable[[], None]]] = []
        self._observers: list[Callable[[], None]] = []
        self._lock = threading.RLock()  # makes checking and writing a value atomic

    def on_change(self, changed: Callable[[], None]) -> None:
        """Register a function that is called after each change of any key."""
        self._observers.append(changed)

    def guard(self, prefix: str, check: Check, changed: Callable[[], None]) -> None:
        """Register callbacks that validate and observe changes to the keys below `prefix`.

        Before each change, `check` is called with the values below the prefix as they would be afterward, and can veto
        the change by raising `Rejected`. After the change, `changed` is called on the same thread.
        """
        self._guards.append((prefix, check, changed))

    def put(self, key: str, packed: bytes) -> None:
        """Store a packed value, unless a guard refuses it."""
        with self._lock:
            on_change = self._check(key, {key: unpack(packed)})
            self.rows.put(key.encode(), packed)
        for call in on_change:
            call()

    def delete(self, key: str) -> None:
        """Remove a key, unless a guard refuses that. Raises `Rejected` if it is not set."""
        with self._lock:
            on_change = self._check(key, {})
            if not self.rows.delete(key.encode()):
                raise Rejected(f"{key} is not set on this node", subject=key)
        for call in on_change:
            call()

    def keys(self, prefix: str) -> list[str]:
        """Return the keys with `prefix`, in sorted order."""
        return [key.decode() for key in self.rows.keys(prefix.encode("utf-8", "replace"))]

    def values(self, prefix: str) -> dict[str, Value]:
        """Return the values below `prefix` by key, without creating the storage if it does not exist yet."""
        rows = self.rows.keys(prefix.encode()) if self.rows.begun else []
        found = ((key, self.rows.get(key)) for key in rows)
        return {key.decode(): unpack(row) for key, row in found if row is not None}

    def _check(self, key: str, change: Mapping[str, Value]) -> list[Callable[[], None]]:
        """Run the checks of the guards that cover `key`, and return the functions to call after the change."""
        concerned = [each for each in self._guards if key.startswith(each[0])]
        for prefix, check, _ in concerned:
            others = {name: value for name, value in self.values(prefix).items() if name != key}
            check({**others, **change})
        return [*self._observers, *(changed for _, _, changed in concerned)]


@plain_arguments()
class LocalConfig:
    """A node's own unreplicated values, such as schedules, available as `node.config.local`.

    They have no revision and no history. Thread-safe. A change is on this node's disk when the call returns. The
    methods raise `Rejected` for non-local keys and invalid values, and propagate storage errors (`StorageFull`,
    `StorageFailed`).
    """

    def __init__(self, values: LocalValues) -> None:
        self._backend = values

    @offered(workers=True)
    def set(self, key: str, value: Value) -> None:
        """Set `key`, which must start with `local/`, on this node."""
        check_local_key(key)
        self._backend.put(key, pack_value(value))

    @offered(workers=True, repeatable=False)  # A retry would be told that the key is not set.
    def delete(self, key: str) -> None:
        """Remove `key` on this node. Raises `Rejected` if it is not set."""
        check_local_key(key)
        self._backend.delete(key)

    @offered(right="change", workers=True, is_brief=True, has_default=True)
    def get(self, key: str, default: Value = None) -> Value:
        """Return the value of `key`, or `default` when it is not set."""
        check_local_key(key)
        row = self._backend.rows.get(key.encode())
        return default if row is None else unpack(row)

    @offered(right="change", workers=True, is_brief=True)
    def keys(self, prefix: str = "local/") -> list[str]:
        """Return the keys with `prefix` that are set on this node, in sorted order."""
        return self._backend.keys(prefix)
