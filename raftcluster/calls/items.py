"""The node's side of a stream whose items come from an iterable."""

import inspect
from collections.abc import Callable, Iterator
from typing import Any

from raftcluster.codec import Value


class Items:
    """A stream of `items`, which are plain values. `close` may be called from any thread."""

    def __init__(self, items: Any) -> None:
        self._items = items
        self._iterator: Iterator[Value] = iter(items)

    def __next__(self) -> Value:
        return next(self._iterator)

    def close(self) -> None:
        """End the stream, and close `items` if it has a `close` method and is not a generator.

        A generator may be running on another thread, and cannot be closed while it runs. It is left to the garbage
        collector instead.
        """
        self._iterator = iter(())
        if hasattr(self._items, "close") and not inspect.isgenerator(self._items):
            self._items.close()


class ConvertedItems(Items):
    """A stream of `items`, each converted by `to_value`."""

    def __init__(self, items: Any, to_value: Callable[[Any], Value]) -> None:
        super().__init__(items)
        self._to_value = to_value

    def __next__(self) -> Value:
        return self._to_value(super().__next__())
