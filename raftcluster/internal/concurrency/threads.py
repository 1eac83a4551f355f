"""Runs a function on another thread, and returns its result or error as a `concurrent.futures.Future`.

`run_on_thread` is for a single call that may hang, and `ThreadPool` is for many calls on a limited number of threads.

Python's own thread pool is unsuitable. At exit, it waits for a call that hangs. Also, an application may run its node
on another thread and let the main thread return. After that, Python's pool accepts no work and cannot even be imported.
An event loop's default executor is such a pool.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from queue import SimpleQueue
from typing import Any

from raftcluster.internal.concurrency.context_variables import start_without_context
from raftcluster.internal.reporting.loggers import get_queued_logger

log = get_queued_logger("raftcluster.node")


def run_on_thread[**P, T](name: str, function: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> Future[T]:
    """Call `function` on a new daemon thread named `name`. The call cannot be canceled.

    Raises `RuntimeError` if the thread cannot be started.
    """

    def call() -> T:
        try:
            return function(*arguments, **named)
        except (SystemExit, KeyboardInterrupt) as error:  # These would stop the event loop that awaits the future.
            raise RuntimeError(f"the thread {name} has ended with {type(error).__name__}") from error

    future: Future[T] = Future()
    future.set_running_or_notify_cancel()
    start_without_context(name, partial(_complete, future, call))
    return future


def has_result(future: Future[Any]) -> bool:
    """Return True if the call has returned, and False if it is still running or raised an error."""
    return future.done() and future.exception() is None


def log_error(future: Future[Any]) -> None:
    """Log the error of a finished call. Pass this to `add_done_callback` if no caller would raise the error."""
    if (error := future.exception()) is not None:
        log.error("a call on another thread failed with %s", type(error).__name__, exc_info=error)


class ThreadPool(Executor):
    """Runs functions on up to `size` daemon threads, which start on demand. Only one thread may submit work."""

    def __init__(self, size: int, name: str) -> None:
        self._size = size
        self._name = name
        self._threads: list[threading.Thread] = []
        self._unfinished: set[Future[Any]] = set()
        # None is a sentinel that stops the thread that receives it.
        self._work: SimpleQueue[Callable[[], None] | None] = SimpleQueue()

    def submit[**P, T](self, function: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> Future[T]:
        """Schedule a call to `function`. Raises `RuntimeError` if the pool has no thread and cannot start one."""
        if len(self._threads) < min(self._size, len(self._unfinished) + 1):
            self._add_thread()
        future: Future[T] = Future()
        self._unfinished.add(future)
        self._work.put(partial(self._run, future, partial(function, *arguments, **named)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop the threads once they have finished the submitted work."""
        if cancel_futures:
            for future in self._unfinished.copy():
                future.cancel()
        for _ in self._threads:
            self._work.put(None)
        if wait:
            for thread in self._threads:
                thread.join()

    def _add_thread(self) -> None:
        try:
            self._threads.append(start_without_context(self._name, self._serve))
        except RuntimeError:
            if not self._threads:
                raise

    def _serve(self) -> None:
        while work := self._work.get():
            work()
            del work  # An idle thread must not keep large arguments alive.

    def _run[T](self, future: Future[T], call: Callable[[], T]) -> None:
        if future.set_running_or_notify_cancel():
            _complete(future, call)
        self._unfinished.discard(future)


def _complete[T](future: Future[T], call: Callable[[], T]) -> None:
    try:
        future.set_result(call())
    except BaseException as error:  # noqa: BLE001 - The thread that waits for the future raises it.
        future.set_exception(error)
