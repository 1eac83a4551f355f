"""Helpers that make context variables behave alike in all supported versions of Python.

Since Python 3.14, `ContextVar.set` supports a `with` block, and a thread may inherit its creator's context.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar


@contextmanager
def set_temporarily[T](variable: ContextVar[T], value: T) -> Iterator[None]:
    """Set `variable` to `value` within the block, and restore its previous value afterward."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def start_without_context(name: str, work: Callable[[], None]) -> threading.Thread:
    """Run `work` on a new daemon thread that inherits no context variables, such as the request ids of `once`.

    Raises `RuntimeError` if the process cannot start more threads.
    """
    thread = threading.Thread(target=Context().run, args=(work,), name=name, daemon=True)
    thread.start()
    return thread
