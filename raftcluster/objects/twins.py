"""Asyncio versions ("twins") of methods. As everywhere in the library, they are named with the prefix `a`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NoReturn

from raftcluster.objects.methods import Method


def twin_of(handle: object, name: str) -> Any:
    """Return the asyncio twin `name` of one of the handle's commands or reads, or raise `AttributeError`."""
    kind = type(handle)
    text = f"{kind.__name__!r} object has no attribute {name!r}"
    found = getattr(kind, name[1:], None) if name.startswith("a") else None
    if isinstance(found, Method):
        return getattr(handle, name[1:]).acall
    if callable(found):
        text += f": {name[1:]} is not a command or read, so write an `async def {name}`, or use asyncio.to_thread"
    raise AttributeError(text, name=name, obj=handle)


def twin_names(kind: type) -> list[str]:
    """Return the names of the twins of a class's public commands and reads."""
    return [f"a{name}" for name in dir(kind) if name[0] != "_" and isinstance(getattr(kind, name, None), Method)]


def has_twin[F: Callable[..., Any]](method: F) -> F:
    """Mark a plain method as having an asyncio twin, so that a mistaken `acall` raises an error naming the twin."""
    name = method.__name__

    def acall(*_: object, **__: object) -> NoReturn:
        raise AttributeError(f"{name} is not a command or read, and has no acall: from asyncio, use a{name}(...)")

    method.acall = acall  # type: ignore[attr-defined]
    return method
