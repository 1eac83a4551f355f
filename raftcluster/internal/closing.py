"""Context managers that close something at the end of a `with` block."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Protocol, Self


class _Closable(Protocol):
    def close(self) -> None: ...


class Closing:
    """A context manager that calls the subclass's `close`."""

    if TYPE_CHECKING:

        def close(self) -> None: ...

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class closed_on_error:  # noqa: N801 - It is used like `contextlib.closing`.
    """Closes `resource` if the block raises anything, even `KeyboardInterrupt`, and otherwise leaves it open.

    This is a class because `contextmanager` assigns to an exception's traceback, which fails for a frozen dataclass.
    """

    def __init__(self, resource: _Closable) -> None:
        self._resource = resource

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            self._resource.close()


@contextmanager
def open_descriptor(path: str | os.PathLike[str], flags: int, parent: int | None = None) -> Iterator[int]:
    """Open an existing file or folder, and close its descriptor after the block. Raises `OSError`.

    `parent` is the descriptor of the folder in which a relative `path` begins.
    """
    descriptor = os.open(path, flags | os.O_CLOEXEC, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
