"""Derives the types that a program can get from the public API, from the annotations of its calls and attributes."""

import importlib
import inspect
import typing
from collections.abc import Iterator, Mapping
from functools import reduce
from typing import Any

import raftcluster
from raftcluster import Client
from raftcluster.testing import Cluster
from tests.released.surface import MODULES, OPERATORS, PARTS, public_members, type_hints

PUBLIC_MODULES = "backup codec errors extension machine objects status testing".split()
"""The modules beside `raftcluster.types` that export types. Type checkers do not see former paths, so none counts."""


def exported_elsewhere() -> dict[str, Any]:
    """Return what `raftcluster` and the `PUBLIC_MODULES` export, by its path."""
    found = {f"raftcluster.{name}": getattr(raftcluster, name) for name in raftcluster.__all__}
    for module in (f"raftcluster.{each}" for each in PUBLIC_MODULES):
        home = importlib.import_module(module)
        names = [*MODULES.get(module, "").split(), *getattr(home, "__all__", ())]
        found |= {f"{module}.{name}": getattr(home, name) for name in names}
    return found


def classes_of_parts() -> dict[str, type]:
    """Return the classes of parts such as `worker.config`. Most are not annotated, so this looks at a running node."""
    with Cluster(1, replay=False) as cluster:
        worker = cluster.worker(0)
        tops = {"node": cluster[0], "worker": worker, "client": Client(worker.path)}
        return {
            f"{top}.{path}": type(reduce(getattr, path.split("."), tops[top]))
            for top, paths in PARTS.items()
            for path in paths.split()
        } | {"client.cluster": type(tops["client"].cluster)}


def reachable_types(roots: Mapping[str, Any]) -> dict[type, str]:
    """Return the library's classes that the functions and classes in `roots` lead to, each with one way to get it."""
    found: dict[type, str] = {}
    queue = [(path, _result(root) if inspect.isroutine(root) else root) for path, root in roots.items()]
    for path, hint in queue:
        for kind in _classes_in(hint):
            if kind not in found:
                found[kind] = path
                queue += [(f"{path}.{name}", inner) for name, inner in _member_types(kind)]
    return found


def _classes_in(hint: Any) -> Iterator[type]:
    for each in hint if isinstance(hint, list) else typing.get_args(hint):  # A `Callable` has a list of parameters.
        yield from _classes_in(each)
    kind = typing.get_origin(hint) or hint
    if isinstance(kind, type) and kind.__module__.startswith("raftcluster."):
        yield kind


def _member_types(kind: type) -> Iterator[tuple[str, Any]]:
    """Yield the name and the type of each public field, and of the result of each public method and property."""
    fields = type_hints(kind)
    for name in (*public_members(kind), *OPERATORS, "__call__"):
        member = inspect.getattr_static(kind, name, None)
        for inner in ("fget", "func", "__func__", "function"):  # Properties, class methods and commands have these.
            member = getattr(member, inner, member)
        yield name, _result(member) if inspect.isfunction(member) else fields.get(name)


def _result(function: Any) -> Any:
    # A worker's call wraps that of the node, but may declare a result of its own, which is already evaluated.
    declared = inspect.get_annotations(function).get("return")
    return type_hints(function)["return"] if isinstance(declared, str) else declared
