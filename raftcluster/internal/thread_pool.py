"""A pool of threads that also works after the program's main thread has returned.

A program may run its node on another thread, and let the main thread return. From then on Python's own pool takes no
work, and cannot even be imported. The default executor of an event loop is such a pool.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import Context
from functools import partial
from queue import SimpleQueue
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


class ThreadPool(Executor):
    """Runs functions on up to `size` daemon threads, which start when they are needed. One thread may submit them."""

    def __init__(self, size: int, name: str) -> None:
        self._size = size
        self._name = name
        self._threads: list[threading.Thread] = []
        self._unfinished: set[Future[Any]] = set()
        self._work: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        """A None ends the thread that takes it."""

    def submit(self, function: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> Future[T]:
        """Have a thread call `function`. Raises `RuntimeError` if the pool has no thread, and the system gives none."""
        if len(self._threads) < min(self._size, len(self._unfinished) + 1):
            self._add_thread()
        future: Future[T] = Future()
        self._unfinished.add(future)
        self._work.put(partial(self._run, future, partial(function, *arguments, **named)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """End the threads once they have done the submitted work."""
        if cancel_futures:
            for future in self._unfinished.copy():
                future.cancel()
        for _ in self._threads:
            self._work.put(None)
        if wait:
            for thread in self._threads:
                thread.join()

    def _add_thread(self) -> None:
        thread = threading.Thread(target=Context().run, args=(self._serve,), name=self._name, daemon=True)
        try:
            thread.start()
        except RuntimeError:
            if not self._threads:
                raise
        else:
            self._threads.append(thread)

    def _serve(self) -> None:
        while work := self._work.get():
            work()
            del work  # An idle thread must not keep large arguments alive.

    def _run(self, future: Future[T], call: Callable[[], T]) -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(call())
            except BaseException as error:  # noqa: BLE001 - The thread that waits for the future raises it.
                future.set_exception(error)
        self._unfinished.discard(future)
