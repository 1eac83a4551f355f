"""The public surface: names, parameters, fields of results, commands and options, as data that can be compared.
`service_surface` adds the sockets, web routes, metrics and keys of the status.

`record` runs this under a release, to say what programs written against it may use. The release's surface.json has the
entries that it has added or changed.
"""

from __future__ import annotations

import builtins
import importlib
import inspect
import json
import re
import sys
import tempfile
import typing
from collections.abc import Iterator
from enum import Enum
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

import click

import raftcluster
from raftcluster import Node, Worker
from tests.released.releases import PREVIOUS, before, recorded_file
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
    "raftcluster.cli.main": "main",
    "raftcluster.codec": "Value pack unpack",
    "raftcluster.config.rules": (
        "BlobMissing CyclicValue Forgotten InvalidValue NodeLocal RevisionMismatch ValueTooLarge"
    ),
    "raftcluster.control.client": "Client",
    "raftcluster.control.server": "ControlServer",
    "raftcluster.discovery.candidate": "Candidate Found Reach Sighting State Survey",
    "raftcluster.discovery.domain": "MailExchangers Services",
    "raftcluster.discovery.inquiry": "Inquiry Provider",
    "raftcluster.discovery.keepalived": "Keepalived",
    "raftcluster.discovery.pacemaker": "Pacemaker",
    "raftcluster.discovery.site": "Site",
    "raftcluster.errors": "RaftclusterError Refusal Rejected Unavailable OutcomeUnknown Forked Damaged NotRunning "
    "StorageRefusal DataVersion StorageFull StorageFailed Removed Excluded BackupDamaged BackupForeign AddressInUse "
    "MissingPrivilege LinkRefused OtherCluster ChecksFailed MixedRealms FrameError PushFailed",
    "raftcluster.extension": "AuditTrail Audited Call CheckCounts EventKind ExtendedNode Extension FeatureTable "
    "GatedMachine Histogram MemberLinks Metric NodeContext PagePart RecordedFiles Route Stream StreamService "
    "TickHost TrailStep",
    "raftcluster.failpoints": "arm",
    "raftcluster.heap": "lean rare_collections trim",
    "raftcluster.hosts.deployment": "artefact",
    "raftcluster.hosts.discovery.dns_records": "MailExchangers Services",
    "raftcluster.hosts.discovery.keepalived": "Keepalived",
    "raftcluster.hosts.discovery.pacemaker": "Pacemaker",
    "raftcluster.hosts.installation.artefact": "GLIBC SUMS WHEELS Artefact",
    "raftcluster.hosts.installation.paths": "DIRECTORY FILES KEEP_FILES OPTIONS USER unit",
    "raftcluster.iteration": "AsyncIteration Cursor Followers Idle Iteration",
    "raftcluster.limits": "RING_RESULTS",
    "raftcluster.machine": "ReadTables StateMachine Tables",
    "raftcluster.machines.config.rules": (
        "BlobMissing CyclicValue Forgotten InvalidValue NodeLocal RevisionMismatch ValueTooLarge"
    ),
    "raftcluster.objects": "AsyncWatch BoundMethod BoundTable CallBatch Change Counter DeadLetter Delivery Dict "
    "FellBehind NoSuchKey Queue QueueFull Random RateExceeded RateLimit Replicated Set StoredAs Table Watch "
    "command named read",
    "raftcluster.push.artefact": "SUMS WHEELS Artefact",
    "raftcluster.push.build": "EPOCH",
    "raftcluster.push.unit": "DIRECTORY OPTIONS USER unit",
    "raftcluster.pushing": "artefact",
    "raftcluster.pytest_plugin": "raft_cluster",
    "raftcluster.server.call_server": "ControlServer",
    "raftcluster.server.client": "Client",
    "raftcluster.status": "AlarmRow AlternativeRow CommandRow ConditionCode ConditionRow LossRow MemberRow NextStep "
    "OverviewRow QuarantineStatus Rates StepAction WaitingRow",
    "raftcluster.testing": "Cluster NotReplayed ReplicasDiffer",
    "raftcluster.version": "VERSION",
}
"""What the released documentation, examples, entry points and packaging import from elsewhere than `raftcluster`."""

PARTS = {
    "node": "backups config config.local files leaders greylist greylist.correspondents greylist.lists "
    "greylist.records notifications quarantine lease members tokens certs maillog",
    "worker": (
        "config greylist greylist.correspondents greylist.lists greylist.records notifications quarantine lease maillog"
    ),
    "client": "backups config files maillog greylist greylist.correspondents greylist.lists "
    "greylist.records notifications quarantine lease members tokens certs",
}
OF_THE_HOST = {"raftcluster.EXTENSION_STATE", "raftcluster.version.VERSION"}
"""Constants whose value depends on the installation."""
OPERATORS = [
    f"__{name}__" for name in "getitem setitem delitem contains len iter aiter next anext enter aenter".split()
]
UNDOCUMENTED = """
    node.disk node.keeper node.objects node.config.troubles node.files.start node.files.status
    node.greylist.decided_many node.greylist.preload node.greylist.troubles node.greylist.lists.index
    node.leaders.add node.leaders.close client.outgoing().call.shortcut.probe worker.outgoing().call.shortcut.probe
    client.outgoing().call.shortcut.list_of worker.outgoing().call.shortcut.list_of
    node.leaders.signal node.maillog.decided_many worker.objects worker.config.on_fork client.objects client.files.clean
    client.files.pack client.files.read raftcluster.objects.AsyncWatch.__init__ raftcluster.objects.BoundMethod.__init__
    raftcluster.objects.BoundTable.__init__ raftcluster.objects.Random.__init__ raftcluster.objects.Watch.__init__
    raftcluster.extension.Call.api raftcluster.extension.Call.resumption raftcluster.extension.Call.repeatable
    raftcluster.extension.Call.shortcut raftcluster.extension.Call.check_owner raftcluster.extension.Call.method
    raftcluster.extension.Call.is_open_to raftcluster.extension.Call.is_read_only raftcluster.extension.Call.seconds
    raftcluster.extension.Call.takes_deadline raftcluster.extension.FeatureTable.needed_for
    raftcluster.extension.MemberLinks.links().line_round_trip raftcluster.extension.TickHost.wait_for_lines
    raftcluster.extension.TickHost.has_data client.outgoing().max_seconds worker.outgoing().max_seconds
    client.outgoing().with_timeout worker.outgoing().with_timeout
    raftcluster.extension.NodeContext.__init__ raftcluster.extension.Stream.__init__
    raftcluster.extension.Stream.greeting raftcluster.extension.Stream.peer_certificate
    raftcluster.extension.Stream.certificate raftcluster.extension.Stream.member raftcluster.extension.Stream.ends
    raftcluster.extension.Stream.authenticated raftcluster.extension.Stream.handshake
    raftcluster.extension.Stream.take_unread raftcluster.extension.Stream.close_with
    raftcluster.objects.CallBatch.__init__ raftcluster.extension.Call.run_in_loop client.files.describe_doubts
    node.own_vote raftcluster.extension.Call.draws_id raftcluster.extension.Call.restrict node.config.worker_problems
    node.greylist.lists.use_delimiters node.quarantine.delivery_for node.supervision
    raftcluster.extension.Call.is_brief node.has_app raftcluster.browse().hosts.facts.missing_target
    node.teardown.destroy_this_host client.teardown.destroy_this_host
    raftcluster.browse().hosts.facts.architecture raftcluster.browse().hosts.facts.is_musl
""".split()
"""Names and fields of results that only the library itself uses. No release records them, so they may change."""
UNDOCUMENTED += [
    f"raftcluster.{call}().works.{name}"
    for call in ("install", "setup", "uninstall", "upgrade")
    for name in """
        is_founder keeps_program found.active_hash found.adopted found.other_directory found.unused found.version
        target.facts.missing_target target.facts.architecture target.facts.is_musl
    """.split()
]
OF_ENUMS = {"raftcluster.discovery.candidate.Reach.__init__", "raftcluster.discovery.candidate.State.__init__"}
"""Releases have recorded these constructors, but they are Python's own, and differ between its versions."""
FOR_PEERS = {"examine", "glance", "join", "recall", "snapshot"}
"""Methods of `Node` that serve other nodes."""
MADE_BY_NODES = {"Config", "Greylist", "Lease", "Leases", "NotReplayed", "Notifications", "Quarantine"}
"""Classes that no caller instantiates."""
SEEN_AS_PARTS = MADE_BY_NODES - {"Lease", "NotReplayed"} | {"Client", "Node", "Worker"}


def surface() -> Surface:
    """The surface of the code that is imported, as JSON has it."""
    found: Surface = {}
    # A node comes first, because it loads the mail features, whose classes the annotations of `Node` name.
    with tempfile.TemporaryDirectory(prefix="raftcluster-surface-") as folder:
        found |= _running(Path(folder))
        found |= service_surface(Path(folder))
    for module, names in {"raftcluster": " ".join(raftcluster.__all__), **MODULES}.items():
        home = importlib.import_module(module)
        for name in names.split():
            found |= _described(f"{module}.{name}", getattr(home, name))
    # Programs do not construct these types, and their fields are recorded with the calls that return them.
    if hasattr(raftcluster, "types"):  # It came with release 0.8.
        found |= dict.fromkeys(f"raftcluster.types.{name}" for name in raftcluster.types.__all__)
    found |= _commands()
    documented = {name: about for name, about in found.items() if name.partition("(")[0] not in UNDOCUMENTED}
    for name, about in documented.items():
        if about and "members" in about:
            about["members"] = [each for each in about["members"] if f"{name}.{each}" not in UNDOCUMENTED]
    # The default `product` has the running version, but members compare only its name.
    return dict(json.loads(re.sub(r"product='raftcluster/[^']+'", "product='raftcluster'", json.dumps(documented))))


def recorded(release: str) -> Surface:
    """Return the whole surface of a release."""
    found: Surface = {}
    for each in (*before(release), release):
        found |= json.loads(recorded_file(each, "surface.json").read_text())
    return {name: about for name, about in found.items() if name not in OF_ENUMS}


def write_changes(file: Path, earlier: Surface, present: Surface) -> None:
    """Write the entries that are new or have changed, one a line."""
    changed = {name: about for name, about in present.items() if name not in earlier or earlier[name] != about}
    lines = (f"\n{json.dumps(name)}: {json.dumps(about)}" for name, about in sorted(changed.items()))
    file.write_text("{" + ",".join(lines) + "\n}\n")


def _running(folder: Path) -> Iterator[tuple[str, Any]]:
    """The parts of a node, of a worker and of a client of the control socket."""
    from raftcluster.server.client import Client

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
        elif kind is not Node or each not in FOR_PEERS:
            yield from _described(f"{name}.{each}", getattr(kind, each))


def public_members(kind: type) -> list[str]:
    """Members and fields, without those of Python's own classes."""
    ours = [each for each in kind.__mro__ if each.__module__.startswith("raftcluster")]
    return sorted(
        {name for each in ours for name in (*vars(each), *inspect.get_annotations(each)) if not name.startswith("_")}
    )


def _parameters(call: Any) -> list[str]:
    """As they are written: `name`, `name=default`, `/`, `*`, `*names`, `**names`."""
    words: list[str] = []
    before: Any = inspect.Parameter.POSITIONAL_OR_KEYWORD
    for each in inspect.signature(call).parameters.values():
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
    return typing.get_type_hints(unwrapped, localns={name: classes[name] for name in classes.keys() - home.keys()})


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
    write_changes(Path(sys.argv[1]), recorded(PREVIOUS), surface())
