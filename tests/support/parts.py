"""Reaches the members of a node's parts that only the library uses."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any


@contextmanager
def closing_part[T: Any](part: T) -> Iterator[T]:
    """Like `closing`, for a part such as a `Config`, which only its node can close."""
    with closing(part._internals):
        yield part


def method_or_internal(part: Any, name: str) -> Any:
    """Return the method of a part, or else that of its internals, such as `records.page`. None if there is neither."""
    return getattr(part, name, None) or getattr(getattr(part, "_internals", None), name, None)
