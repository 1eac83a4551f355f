"""The one way in which the library reaches the private members of its own public classes.

A public class shows only what the manual shows. If other modules need more of it, the class has an attribute
`_internals` with a record of exactly those members, and they get it through `internals`.
"""

from __future__ import annotations

from typing import Protocol


class HasInternals[T](Protocol):
    """An object that shares some of its private members with the rest of the library."""

    @property
    def _internals(self) -> T: ...


def internals[T](owner: HasInternals[T]) -> T:
    """Return the private members that `owner` shares. On a hot path, keep the member instead of asking again."""
    return owner._internals  # noqa: SLF001
