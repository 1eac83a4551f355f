"""Throttles progress messages, so that long-running work can report often while the user only sees a few lines."""

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

PROGRESS_SECONDS: Final = 5.0


def occasionally(show: Callable[[str], None]) -> Callable[[str], None]:
    """Wrap `show` so that it is called at most every `PROGRESS_SECONDS`. Work that ends sooner shows nothing."""
    return at_most_every(PROGRESS_SECONDS, show)


@contextmanager
def repeated(show: Callable[[str], None], text: str) -> Iterator[Callable[[str], None]]:
    """Call `show` from a thread every `PROGRESS_SECONDS` while the block runs, with `text` and the elapsed time.

    Yields a function that replaces `text`. After the block, `show` is not called again.
    """
    began = time.monotonic()
    is_over = threading.Event()

    def update(new_text: str) -> None:
        nonlocal text
        text = new_text

    def run() -> None:
        while not is_over.wait(PROGRESS_SECONDS):
            show(f"{text} ({time.monotonic() - began:.0f} s)")

    thread = threading.Thread(target=run, name="raftcluster-progress", daemon=True)
    thread.start()
    try:
        yield update
    finally:
        is_over.set()
        thread.join()


def counted[T](items: Iterable[T], report: Callable[[str], None], what: str) -> Iterator[T]:
    """Yield the items, and report their number so far after every thousand, followed by `what`."""
    for count, item in enumerate(items, 1):
        yield item
        if count % 1_000 == 0:
            report(f"{count} {what}")


def at_most_every[**P](seconds: float, function: Callable[P, None]) -> Callable[P, None]:
    """Wrap `function` so that calls are dropped for the first `seconds`, and for as long after each one that ran."""
    ran_at = time.monotonic()

    def throttled(*arguments: P.args, **named: P.kwargs) -> None:
        nonlocal ran_at
        if time.monotonic() >= ran_at + seconds:
            function(*arguments, **named)
            ran_at = time.monotonic()

    return throttled
