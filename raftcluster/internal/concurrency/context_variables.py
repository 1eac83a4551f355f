"""Threads that do not inherit the context variables of their creator, as an interpreter option can make them do."""

import threading
from collections.abc import Callable
from contextvars import Context


def start_without_context(name: str, work: Callable[[], None]) -> threading.Thread:
    """Run `work` on a new daemon thread that inherits no context variables, such as the request ids of `once`.

    Raises `RuntimeError` if the process cannot start more threads.
    """
    thread = threading.Thread(target=work, name=name, daemon=True, context=Context())
    thread.start()
    return thread
