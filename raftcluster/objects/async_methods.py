"""Asyncio versions of methods. As everywhere in the library, they are named with the prefix `a`."""

from collections.abc import Callable
from typing import Any, NoReturn

from raftcluster.objects.methods import Method


def async_method(handle: object, name: str) -> Any:
    """Return the asyncio version `name` of one of the handle's commands or reads, or raise `AttributeError`."""
    kind = type(handle)
    text = f"{kind.__name__!r} object has no attribute {name!r}"
    found = getattr(kind, name[1:], None) if name.startswith("a") else None
    if isinstance(found, Method):
        return getattr(handle, name[1:]).acall
    if callable(found):
        text += f": {name[1:]} is not a command or read, so write an `async def {name}`, or use asyncio.to_thread"
    raise AttributeError(text, name=name, obj=handle)


def async_names(kind: type) -> list[str]:
    """Return the names of the asyncio versions of a class's public commands and reads."""
    return [f"a{name}" for name in dir(kind) if name[0] != "_" and isinstance(getattr(kind, name, None), Method)]


def has_async_version[F: Callable[..., Any]](method: F) -> F:
    """Mark a plain method as having an asyncio version, so that a mistaken `acall` raises an error that names it."""
    name = method.__name__

    def acall(*_: object, **__: object) -> NoReturn:
        raise AttributeError(f"{name} is not a command or read, and has no acall: from asyncio, use a{name}(...)")

    method.acall = acall  # type: ignore[attr-defined]
    return method
