"""The keys below `local/`, which belong to one node and never enter the log."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

from raftcluster.codec import Value, unpack
from raftcluster.config.rules import check_local_key, pack_value
from raftcluster.errors import Rejected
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


class LocalConfigInternals(NamedTuple):
    """The private members of `LocalConfig` that the parts with local settings use."""

    guard: Callable[[str, Check, Callable[[], None]], None]
    values: Callable[[str], dict[str, Value]]


@plain_arguments()
class LocalConfig:
    """A node's own unreplicated values, such as schedules, available as `node.config.local`.

    They have no revision and no history. Thread-safe. A change is on this node's disk when the call returns. The
    methods raise `Rejected` for non-local keys and invalid values, and propagate storage errors (`StorageFull`,
    `StorageFailed`).
    """

    def __init__(self, rows: LocalRows, on_change: Callable[[], None] = lambda: None) -> None:
        self._on_change = on_change
        self._rows = rows
        self._guards: list[tuple[str, Check, Callable[[], None]]] = []
        self._lock = threading.RLock()  # makes checking and writing a value atomic

    def _guard(self, prefix: str, check: Check, changed: Callable[[], None]) -> None:
        """Register callbacks that validate and observe changes to the keys below `prefix`.

        Before each change, `check` is called with the values below the prefix as they would be afterward, and can veto
        the change by raising `Rejected`. After the change, `changed` is called on the same thread.
        """
        self._guards.append((prefix, check, changed))

    def set(self, key: str, value: Value) -> None:
        """Set `key`, which must start with `local/`, on this node."""
        check_local_key(key)
        packed = pack_value(value)
        with self._lock:
            on_change = self._check(key, {key: unpack(packed)})
            self._rows.put(key.encode(), packed)
        for call in on_change:
            call()

    def delete(self, key: str) -> None:
        """Remove `key` on this node. Raises `Rejected` if it is not set."""
        check_local_key(key)
        with self._lock:
            on_change = self._check(key, {})
            if not self._rows.delete(key.encode()):
                raise Rejected(f"{key} is not set on this node", subject=key)
        for call in on_change:
            call()

    def get(self, key: str, default: Value = None) -> Value:
        """Return the value of `key`, or `default` when it is not set."""
        check_local_key(key)
        row = self._rows.get(key.encode())
        return default if row is None else unpack(row)

    def keys(self, prefix: str = "local/") -> list[str]:
        """Return the keys with `prefix` that are set on this node, in sorted order."""
        return [key.decode() for key in self._rows.keys(prefix.encode("utf-8", "replace"))]

    def _values(self, prefix: str) -> dict[str, Value]:
        """Return the values below `prefix` by key, without creating the storage if it does not exist yet."""
        rows = self._rows.keys(prefix.encode()) if self._rows.begun else []
        found = ((key, self._rows.get(key)) for key in rows)
        return {key.decode(): unpack(row) for key, row in found if row is not None}

    def _check(self, key: str, change: Mapping[str, Value]) -> list[Callable[[], None]]:
        """Run the checks of the guards that cover `key`, and return the functions to call after the change."""
        concerned = [each for each in self._guards if key.startswith(each[0])]
        for prefix, check, _ in concerned:
            others = {name: value for name, value in self._values(prefix).items() if name != key}
            check({**others, **change})
        return [self._on_change, *(changed for _, _, changed in concerned)]

    @property
    def _internals(self) -> LocalConfigInternals:
        return LocalConfigInternals(self._guard, self._values)
