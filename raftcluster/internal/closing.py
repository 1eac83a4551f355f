"""A base class for objects that are closed at the end of a `with` block."""

from typing import TYPE_CHECKING, Self


class Closing:
    """A context manager that calls the subclass's `close`."""

    if TYPE_CHECKING:

        def close(self) -> None: ...

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
