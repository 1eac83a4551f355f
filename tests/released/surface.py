"""The public surface: names, parameters, fields of results, commands and options, as data that can be compared.
`service_surface` adds the sockets, web routes, metrics and keys of the status.

`record` runs this under a release, to say what programs written against it may use. Only the newest release keeps its
surface.json.
"""

import builtins
import importlib
import inspect
import json
import re
import sys
import tempfile
import typing
from annotationlib import Format
from collections.abc import Iterator
from enum import Enum
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

import click

import raftcluster
from raftcluster import Client, Node, Worker
from tests.released.releases import NEWEST, recorded_file
from tests.released.service_surface import LATE_KEYS, service_surface
from tests.support.helpers import eventually, free_ports

Surface = dict[str, Any]
"""A surface maps each name to its description: the parameters of a function (`call` or `await`), the `members` of its
result (under `NAME()`), the public `bases` of a class, the `value` of a constant, or the `use` of an option or
argument. A name that only has to exist maps to null.
"""

MODULES = {
    "raftcluster.assembly.client": "Client",
    "raftcluster.backup": "FileCounts Preview Recovered Restored Summary Survivor preview recover save verify",
    "raftcluster.codec": "Value",
    "raftcluster.config.rules": "InvalidValue",
    "raftcluster.errors": "RaftclusterError Unavailable",
    "raftcluster.extension": "AuditTrail Audited Call CheckCounts EventKind ExtendedNode Extension FeatureTable "
    "GatedMachine Histogram MemberLinks Metric NodeContext PagePart RecordedFiles Route Stream StreamService "
    "TickHost TrailStep",
    "raftcluster.objects": "AsyncWatch BoundMethod BoundTable CallBatch Change Counter DeadLetter Delivery Dict "
    "FellBehind NoSuchKey Queue QueueFull Random RateExceeded RateLimit Replicated Set StoredAs Table Watch "
    "command merges named read",
    "raftcluster.pytest_plugin": "raft_cluster",
    "raftcluster.status": "AlarmRow AlternativeRow CommandRow ConditionCode ConditionRow LossRow MemberRow NextStep "
    "OverviewRow QuarantineStatus Rates StepAction WaitingRow",
    "raftcluster.testing": "Cluster NotReplayed ReplicasDiffer",
}
"""What the manual and its examples import from elsewhere than `raftcluster`."""

PARTS = {
    "node": "backups config config.local files leaders greylist greylist.correspondents greylist.lists "
    "greylist.records notifications quarantine lease members tokens certs maillog teardown",
    "worker": (
        "config greylist greylist.correspondents greylist.lists greylist.records notifications quarantine lease maillog"
    ),
    "client": "backups config files maillog greylist greylist.correspondents greylist.lists "
    "greylist.records notifications quarantine lease members tokens certs",
}
OF_THE_HOST = {"raftcluster.EXTENSION_STATE"}
"""Constants whose value depends on the installation."""
OPERATORS = [
    f"__{name}__" for name in "getitem setitem delitem contains len iter aiter next anext enter aenter".split()
]
SEEN_AS_PARTS = {"Client", "Config", "Greylist", "Leases", "Node", "Notifications", "Quarantine", "Worker"}
"""Classes whose members are recorded once, from a running instance."""
MADE_BY_NODES = """
    AsyncWatch BoundMethod BoundTable CallBatch Config Greylist Lease Leases NodeContext NotReplayed Notifications
    Quarantine Random Stream Watch
""".split()
"""Classes that no caller instantiates."""


def surface() -> Surface:
    """The surface of the code that is imported, as JSON has it."""
    found: Surface = {}
    for name in raftcluster.types.__all__:  # Annotations name these, and a node imports some only at their first use.
        getattr(raftcluster.types, name)
    # A node comes first, because it loads the mail features, whose classes the annotations of `Node` name.
    with tempfile.TemporaryDirectory(prefix="raftcluster-surface-") as folder:
        found |= _running(Path(folder))
        found |= service_surface(Path(folder))
    for module, names in {"raftcluster": " ".join(raftcluster.__all__), **MODULES}.items():
        home = importlib.import_module(module)
        for name in names.split():
            if hasattr(home, name):
                found |= _described(f"{module}.{name}", getattr(home, name))
    # Programs do not construct these types, and their fields are recorded with the calls that return them.
    found |= dict.fromkeys(f"raftcluster.types.{name}" for name in raftcluster.types.__all__)
    found |= _commands()
    # The default `product` has the running version, but members compare only its name.
    return dict(json.loads(re.sub(r"product='raftcluster/[^']+'", "product='raftcluster'", json.dumps(found))))


def recorded() -> Surface:
    """Return the surface of the newest release."""
    return dict(json.loads(recorded_file(NEWEST, "surface.json").read_text()))


def write(file: Path, present: Surface) -> None:
    """Write a surface with one entry a line, so that two releases can be compared with `diff`."""
    lines = (f"\n{json.dumps(name)}: {json.dumps(about)}" for name, about in sorted(present.items()))
    file.write_text("{" + ",".join(lines) + "\n}\n")


def _running(folder: Path) -> Iterator[tuple[str, Any]]:
    """The parts of a node, of a worker and of a client of the control socket."""
    raftcluster.init(folder / "data", cluster="surface", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    with Node.open(folder / "data") as node, Worker(folder / "workers.sock") as worker:
        eventually(lambda: node.status().keys() >= LATE_KEYS, 60, "the status is complete")
        status = node.status()
        yield "node.status() keys", {"members": sorted(status)}
        yield "node.status() keys of a member", {"members": sorted(status["members"][0])}
        tops = {"node": node, "worker": worker, "client": Client(folder / "control.sock")}
        for top, parts in PARTS.items():
            for path in ("", *parts.split()):
                part: Any = tops[top]
                if path:
                    for step in path.split("."):
                        part = getattr(part, step)
                name = f"{top}.{path}".rstrip(".")
                yield name, {"bases": _bases(type(part))}
                yield from _members(name, type(part))
                yield from ((f"{name}.{each}", None) for each in vars(part) if not each.startswith("_"))


def _described(name: str, thing: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(thing, type) and thing.__module__.startswith("raftcluster"):
        yield name, {"bases": _bases(thing)}
        if thing.__name__ not in MADE_BY_NODES and not (
            getattr(thing, "_is_protocol", False) or typing.is_typeddict(thing) or issubclass(thing, Enum)
        ):
            yield f"{name}.__init__", {"call": _parameters(thing)}
        if thing.__name__ not in SEEN_AS_PARTS:
            yield from _members(name, thing)
    elif inspect.isroutine(thing):
        yield name, {"await" if inspect.iscoroutinefunction(thing) else "call": _parameters(thing)}
        yield from _result(f"{name}()", type_hints(thing).get("return"), ())
    elif isinstance(thing, ModuleType | click.Command) or callable(thing):
        yield name, None
    else:
        yield name, {"value": thing} if isinstance(thing, str | int) and name not in OF_THE_HOST else None


def _bases(kind: type) -> list[str]:
    """The class itself and those that it inherits from, as far as they are public or Python's own."""
    public = {*raftcluster.__all__, *dir(builtins)} - {"object"}
    return [each.__name__ for each in kind.__mro__ if each.__name__ in public]


def _members(name: str, kind: type) -> Iterator[tuple[str, Any]]:
    ours = [each for each in kind.__mro__ if each.__module__.startswith("raftcluster")]
    yield from ((f"{name}.{each}", None) for each in OPERATORS if any(vars(base).get(each) for base in ours))
    if any("__call__" in vars(base) for base in ours):
        yield from _described(f"{name}.__call__", kind.__call__)
    for each in public_members(kind):
        static = inspect.getattr_static(kind, each, None)
        if isinstance(static, property):
            yield f"{name}.{each}", None
            yield from _result(f"{name}.{each}", type_hints(static.fget).get("return"), ())
        elif static is None or hasattr(static, "__objclass__"):
            yield f"{name}.{each}", None
        elif inspect.isfunction(getattr(static, "function", None)):  # It is a command or a read of an object.
            yield from _described(f"{name}.{each}", static.function)
        elif inspect.ismethoddescriptor(static) and not callable(getattr(kind, each)):  # It is a table of an object.
            yield f"{name}.{each}", None
        else:
            yield from _described(f"{name}.{each}", getattr(kind, each))


def public_members(kind: type) -> list[str]:
    """Members and fields, without those of Python's own classes, and those that a proxy leaves to the node."""
    ours = [each for each in kind.__mro__ if each.__module__.startswith("raftcluster")]
    fields = [name for each in ours for name in inspect.get_annotations(each, format=Format.FORWARDREF)]
    names = {name for name in (*fields, *(name for each in ours for name in vars(each))) if name[0] != "_"}
    # The class is recognized by its name, because this module also runs under releases that lack it.
    return sorted(name for name in names if type(inspect.getattr_static(kind, name, None)).__name__ != "NodeOnly")


def _parameters(call: Any) -> list[str]:
    """As they are written: `name`, `name=default`, `/`, `*`, `*names`, `**names`."""
    words: list[str] = []
    before: Any = inspect.Parameter.POSITIONAL_OR_KEYWORD
    for each in inspect.signature(call, annotation_format=Format.FORWARDREF).parameters.values():
        if each.name.startswith("_") and each.kind == each.KEYWORD_ONLY and each.default is not each.empty:
            continue  # It is private, and no caller has to give it.
        if before == each.POSITIONAL_ONLY and each.kind != before:
            words.append("/")
        if each.kind == each.KEYWORD_ONLY and before not in (each.KEYWORD_ONLY, each.VAR_POSITIONAL):
            words.append("*")
        stars = "*" if each.kind == each.VAR_POSITIONAL else "**" if each.kind == each.VAR_KEYWORD else ""
        plain = isinstance(each.default, str | int | float | None)
        default = "" if each.default is each.empty else f"={each.default!r}" if plain else "=..."
        if each.name != "self":
            words.append(f"{stars}{each.name}{default}")
        before = each.kind
    return words


def _result(name: str, hint: Any, above: tuple[type, ...]) -> Iterator[tuple[str, Any]]:
    """Yield the fields of what a call returns, also inside a list or beside None, and the fields of those fields.

    For a class without fields, yield its methods.
    """
    for each in typing.get_args(hint):
        yield from _result(name, each, above)
    hint = typing.get_origin(hint) or hint
    if getattr(hint, "__name__", None) in SEEN_AS_PARTS:
        return
    if isinstance(hint, type) and hint.__module__.startswith("raftcluster") and hint not in above:
        members = public_members(hint)
        fields = [each for each in members if not inspect.isroutine(inspect.getattr_static(hint, each, None))]
        yield name, {"members": fields or members}
        for field, inner in type_hints(hint).items():
            if not field.startswith("_"):
                yield from _result(f"{name}.{field}", inner, (*above, hint))


def type_hints(thing: Any) -> dict[str, Any]:
    """Return the annotations of `thing` as types.

    Names that a module imports only for type checkers are looked up among all of the library's classes.
    """
    unwrapped = inspect.unwrap(thing)
    home = vars(sys.modules[unwrapped.__module__])
    classes = _classes(len(sys.modules))
    names: dict[str, Any] = {name: classes[name] for name in classes.keys() - home.keys()}
    owner = home.get(unwrapped.__qualname__.partition(".")[0])  # Python does not look up a method's class.
    names |= {each.__name__: each for each in getattr(owner, "__type_params__", ())}
    return typing.get_type_hints(unwrapped, localns=names)


@cache
def _classes(modules: int) -> dict[str, type]:
    """The library's classes while so many `modules` are imported."""
    loaded = [vars(module) for name, module in sys.modules.items() if name.startswith("raftcluster.")]
    return {name: value for each in loaded for name, value in each.items() if isinstance(value, type)}


def _contexts(command: click.Command, path: str) -> Iterator[tuple[click.Context, str]]:
    """Generate the contexts of `command` and of all its subcommands, each with its full name."""
    context = click.Context(command)
    yield context, path
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from _contexts(command.get_command(context, name), f"{path} {name}")


def _commands() -> Iterator[tuple[str, Any]]:
    from raftcluster.cli.main import main

    for context, path in _contexts(main, "raftcluster"):
        yield path, {"arguments": [each.name for each in context.command.params if isinstance(each, click.Argument)]}
        for each in context.command.params:
            names = [*each.opts, *each.secondary_opts] if isinstance(each, click.Option) else [str(each.name).upper()]
            use = ["required"] * each.required + ["flag"] * getattr(each, "is_flag", False)
            use += ["repeatable"] * (each.nargs == -1 or each.multiple)
            choices = {"choices": list(each.type.choices)} if isinstance(each.type, click.Choice) else {}
            yield from ((f"{path} {name}", {"use": use, **choices}) for name in names)


if __name__ == "__main__":
    write(Path(sys.argv[1]), surface())
