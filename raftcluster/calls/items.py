"""The node's side of a stream whose items come from an iterable."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from raftcluster.codec import Value


class Items:
    """A stream of `items`, converted by `to_value`. `close` may be called from any thread."""

    def __init__(self, items: Any, to_value: Callable[[Any], Value] = lambda item: item) -> None:
        self._items = items
        self._to_value = to_value
        self._iterator = iter(items)

    def __next__(self) -> Value:
        return self._to_value(next(self._iterator))

    def close(self) -> None:
        """End the stream, and close `items` if it has a `close` method and is not a generator.

        A generator may be running on another thread, and cannot be closed while it runs. It is left to the garbage
        collector instead.
        """
        self._iterator = iter(())
        if hasattr(self._items, "close") and not inspect.isgenerator(self._items):
            self._items.close()
