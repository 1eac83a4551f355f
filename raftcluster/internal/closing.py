"""Context managers that close something at the end of a `with` block."""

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


@contextmanager
def closed_on_error(resource: _Closable) -> Iterator[None]:
    """Close `resource` if the block raises anything, even `KeyboardInterrupt`. Otherwise leave it open."""
    try:
        yield
    except BaseException:
        resource.close()
        raise
