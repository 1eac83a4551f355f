"""`named`, which creates any number of replicated objects from one class."""

import inspect
import sys
import types
import typing

from raftcluster.internal.arguments import invalid
from raftcluster.objects.replicated import Replicated


def named[R: Replicated](kind: type[R], name: str) -> type[R]:
    """Return a class that works like `kind`, but has its own data in the cluster.

        Visits = named(Counter, "visits")
        Sizes = named(Dict[str, int], "sizes")

    The result is equivalent to `class Visits(Counter, name="visits")`, so the two are interchangeable. Each call builds
    and validates a new class, so call this once and keep the result in a variable.

    Args:
        kind: A ready-made object, or one of the application's replicated classes. The result inherits its `version`.
        name: The name of the object's data in the cluster. It must never change.

    Raises:
        Rejected: `kind` is not a replicated class, or the name is invalid.
    """
    base = typing.get_origin(kind) or kind
    if not inspect.isclass(base) or not issubclass(base, Replicated):
        raise invalid("kind", kind, "give a replicated class, such as Counter or Dict[str, int]")
    if not isinstance(name, str):
        raise invalid("name", name, "give a string")
    # The class belongs to the caller's module, where the replay of `testing.Cluster` looks for it.
    module = sys._getframe(1).f_globals.get("__name__")
    return types.new_class(
        f"named({base.__name__}, {name!r})",
        (kind,),
        {"name": name, "version": getattr(base, "schema", 1)},
        lambda attributes: attributes.update(__module__=module),
    )
