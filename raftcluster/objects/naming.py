"""`named`, which makes any number of replicated objects of one class."""

from __future__ import annotations

import inspect
import sys
import types
import typing
from typing import TypeVar

from raftcluster.internal.arguments import invalid
from raftcluster.objects.replicated import Replicated

R = TypeVar("R", bound=Replicated)


def named(kind: type[R], name: str) -> type[R]:
    """Return a class that works like `kind`, but has data of its own in the cluster.

        Visits = named(Counter, "visits")
        Sizes = named(Dict[str, int], "sizes")

    The result is the same as that of `class Visits(Counter, name="visits")`, so either can replace the other. Each call
    builds and checks a new class, so call this once and keep the result in a variable.

    Args:
        kind: A ready-made object, or a replicated class of the program. If that has a `version`, so has the result.
        name: The name of the object's data in the cluster. It must never change.

    Raises:
        Rejected: `kind` is no replicated class, or the name is invalid.
    """
    base = typing.get_origin(kind) or kind
    if not inspect.isclass(base) or not issubclass(base, Replicated):
        raise invalid("kind", kind, "give a replicated class, such as Counter or Dict[str, int]")
    if not isinstance(name, str):
        raise invalid("name", name, "give a text")
    # The class belongs to the caller's module, where the replay of `testing.Cluster` looks for it.
    module = sys._getframe(1).f_globals.get("__name__")
    return types.new_class(
        f"named({base.__name__}, {name!r})",
        (kind,),
        {"name": name, "version": getattr(base, "schema", 1)},
        lambda attributes: attributes.update(__module__=module),
    )
