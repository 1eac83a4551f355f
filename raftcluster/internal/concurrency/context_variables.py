"""Sets a context variable for a `with` block, which `ContextVar.set` supports only since Python 3.14."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TypeVar

T = TypeVar("T")


@contextmanager
def set_temporarily(variable: ContextVar[T], value: T) -> Iterator[None]:
    """Set `variable` to `value` within the block, and restore its previous value afterward."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
