"""Refusal of a decorator that stands above `@command` or `@read`, and so hides the method from its class."""

import inspect
from contextlib import suppress
from types import FunctionType
from typing import Any

from raftcluster.errors import Rejected
from raftcluster.objects.methods import Method


def refuse_hidden_methods(kind: type) -> None:
    """Raise `Rejected` if `kind` or one of its bases has a hidden method."""
    for owner in kind.__mro__:
        if owner.__module__.partition(".")[0] in ("builtins", "typing", "raftcluster"):
            continue
        for name, value in list(vars(owner).items()):
            if method := _method_behind(value):
                marker = "command" if method.is_command else "read"
                raise Rejected(
                    f"{owner.__name__}.{name} is not a {marker}, because another decorator is above @{marker}",
                    subject=kind.__name__,
                    remedy=f"move that decorator below @{marker}, or onto an ordinary method that calls this one",
                )


def _method_behind(attribute: object) -> Method[..., Any] | None:
    """Return the command or read that `attribute` wraps, unless that method is also an attribute of a class."""
    # `isinstance` and `getattr` would evaluate the application's lazy objects, so neither is used.
    unvisited = [attribute]
    visited = set()
    while unvisited:
        value = unvisited.pop()
        if id(value) in visited:
            continue
        visited.add(id(value))
        if type(value) is Method and not value.name and value is not attribute:
            return value
        unvisited.append(inspect.getattr_static(value, "__wrapped__", None))
        if type(value) is FunctionType:
            for cell in value.__closure__ or ():
                with suppress(ValueError):  # The variable has no value yet.
                    unvisited.append(cell.cell_contents)
    return None
