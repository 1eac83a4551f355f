"""Reaches the working objects behind the public ones. Programs that run under a release import it, too."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any


def backend_of(public: Any) -> Any:
    """Return the working object behind a node or one of its parts, such as the `GreylistBackend` of a `Greylist`."""
    return public._backend


@contextmanager
def closing_part[T: Any](part: T) -> Iterator[T]:
    """Like `closing`, for a part such as a `Config`, which only its owner can close."""
    with closing(backend_of(part)):
        yield part


def method_or_internal(part: Any, name: str) -> Any:
    """Return the method of a part, or else that of its backend, such as `records.page`. None if there is neither."""
    return getattr(part, name, None) or getattr(getattr(part, "_backend", None), name, None)
