"""Generates the Python reference from the docstrings.

docs/reference/python.md lists the areas and their names, and docs/reference/python/ has one page for each area.

mkdocstrings works only within the site, whereas the Debian package has the manual as Markdown. It also shows no
signature for a wrapped function such as `join`, and cannot tell which calls a `Worker` or a `Client` may make.
"""

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import raftcluster
from docs.generators.anchors import Anchors
from docs.generators.python_callers import callers, is_for_workers
from docs.generators.python_docstring import argument_names, to_line, to_markdown
from docs.generators.python_source import Definition, Function, find
from raftcluster.calls.call_table import ApiPart
from tests.support.checkout import ROOT

INDEX = ROOT / "docs" / "reference" / "python.md"
FOLDER = INDEX.with_suffix("")
HEADER = """# Python reference

Look up a class or a function of the library here. If you are new to the library, start with
[the tutorial](../python/tutorial.md)."""
FIRST_NAMES = dict(re.findall(r"^    (\S+)  +(.+)$", raftcluster.__doc__ or "", re.MULTILINE))
"""The names that most programs need, and their uses, from the table that opens `help(raftcluster)`."""
NOTATION = """## Notation

* Names are relative to the package `raftcluster`: `objects.Queue` is `raftcluster.objects.Queue`.
* A name that begins with `node.` is an attribute of a `Node`.
* A `Worker` and a `Client` have the calls of a `Node`. "Callers" says who may make each of them.
  A `Client` of root or of the node's user may make all. That of another user needs one of the groups that are named.
* Times are in seconds, unless the text gives another unit.
* A lower-case name after "see" is a module. The docstring of that module has the details.
* A method that is listed under "For asyncio" is the awaitable form of the method without the first `a`.

These pages are generated from the docstrings by `./run docs`."""


@dataclass(frozen=True)
class Area:
    """One page of the reference."""

    page: str
    """The name of the file in `FOLDER`, without its suffix."""
    title: str
    purpose: str
    guide: str
    """A link to the page of the manual that introduces the area."""
    names: str
    """The names that the page describes, separated by white space."""


AREAS = (
    Area(
        page="objects",
        title="Replicated objects",
        purpose="Use these names to write a class whose state is the same on every node.",
        guide="[the tutorial](../../python/tutorial.md)",
        names="""
            objects.Replicated objects.command objects.read objects.BoundMethod objects.CallBatch objects.Table
            objects.BoundTable objects.StoredAs objects.Random objects.Watch objects.AsyncWatch objects.Change
            objects.NoSuchKey objects.FellBehind objects.merges once Migration
        """,
    ),
    Area(
        page="ready-made",
        title="Ready-made objects",
        purpose="These are replicated objects that you can use without writing a class.",
        guide="[the guide to ready-made objects](../../python/ready-made.md)",
        names="""
            objects.Dict objects.Set objects.Counter objects.Queue objects.Delivery objects.DeadLetter objects.QueueFull
            objects.RateLimit objects.RateExceeded objects.named
        """,
    ),
    Area(
        page="testing",
        title="Tests",
        purpose="Use these names to run a cluster inside a test.",
        guide="[the guide to testing](../../python/testing.md)",
        names="testing.Cluster testing.ReplicasDiffer testing.NotReplayed",
    ),
    Area(
        page="nodes",
        title="Nodes and workers",
        purpose="Use these names to run a node in your program, or to reach a node from another process.",
        guide="[the guide to embedding](../../python/embed.md)",
        names="""
            init join Node NodeSettings Service ServiceProcess Roster Standalone Worker WorkerServer Client
            Consistency set_interpreter node.leaders
        """,
    ),
    Area(
        page="errors",
        title="Errors",
        purpose="These are the exceptions that many calls have in common.",
        guide="[the guide to errors](../../python/errors.md)",
        names="""
            RaftclusterError Unavailable InProgress OutcomeUnknown Rejected TryAgain
            Refusal AddressInUse MissingPrivilege NotRunning
            LinkRefused OtherCluster Removed Excluded DataVersion Damaged StorageRefusal StorageFailed StorageFull
            BackupDamaged BackupForeign Incomplete BackupIncomplete
        """,
    ),
    Area(
        page="state-machines",
        title="State machines",
        purpose="Use these names to write a state machine, the layer below replicated objects.",
        guide="[the guide to state machines](../../python/extensions.md#state-machines)",
        names="StateMachine ReadTables Tables Host",
    ),
    Area(
        page="extensions",
        title="Extensions",
        purpose="Use these names to add your own calls, status and alarms to a node.",
        guide="[the guide to extensions](../../python/extensions.md)",
        names="""
            extension.Extension extension.NodeContext extension.NodeContext.local extension.ExtendedNode
            extension.TickHost extension.MemberLinks extension.RecordedFiles extension.Call extension.StreamService
            extension.Stream extension.Route extension.Metric extension.Histogram extension.CheckCounts
            extension.AuditTrail extension.Audited extension.TrailStep extension.EventKind extension.GatedMachine
            extension.GatedMachine.gate extension.FeatureTable extension.PagePart
        """,
    ),
    Area(
        page="configuration",
        title="Configuration, leases and notifications",
        purpose="Use these names to share settings, to hold leases and to notify other nodes.",
        guide="the guides to [configuration](../../python/configuration.md) and [leases](../../python/leases.md)",
        names="""
            Config RevisionMismatch config.rules.InvalidValue config.rules.ValueTooLarge config.rules.CyclicValue
            config.rules.NodeLocal config.rules.Forgotten config.rules.BlobMissing
            Leases Lease LeaseHeld LeaseLost Notifications Notification node.config.local
        """,
    ),
    Area(
        page="greylisting",
        title="Greylisting",
        purpose="Use these names to check mail against the greylist and to manage its lists.",
        guide="[the guide to mail in Python](../../python/mail.md)",
        names="""
            Greylist Mail Verdict node.greylist.lists node.greylist.records node.greylist.correspondents list_warning
            move_in
        """,
    ),
    Area(
        page="quarantine",
        title="Quarantine",
        purpose="Use these names to hold, find and release mail.",
        guide="[the guide to the quarantine](../../mail/quarantine.md)",
        names="Quarantine Envelope SmtpDelivery UnknownMessage AlreadyDelivered Claimed DeliveryFailed Tampered",
    ),
    Area(
        page="postfix",
        title="Postfix",
        purpose="Use these names to print and to check the lines that Postfix needs.",
        guide="[the guide to Postfix](../../mail/postfix.md)",
        names="PostfixUse postfix_lines check_postfix Finding",
    ),
    Area(
        page="shared-tables",
        title="Shared tables",
        purpose="Use `node.files` to keep the same files on every host.",
        guide="[the guide to shared tables](../../mail/shared-tables.md)",
        names="node.files",
    ),
    Area(
        page="logs",
        title="Logs and reports",
        purpose="Use these names to read the mail log and the events, and to make reports.",
        guide="[the guide to the mail log](../../mail/mail-log.md)",
        names="""
            node.maillog read_logs select_logs read_events postgrey_lines greylist_report GreylistReport report_tables
            report_html postgreyreport_lines
        """,
    ),
    Area(
        page="members",
        title="Members and certificates",
        purpose="Use these names to add and remove members, and to manage their certificates.",
        guide="[the guide to members](../../cluster/members.md)",
        names="""
            client.cluster node.members node.tokens node.certs rejoin readdress set_firewall bury destroy_host
            request_certificate write_bundle import_bundle
            verify_certificates node.teardown
        """,
    ),
    Area(
        page="backups",
        title="Backups and verification",
        purpose="Use these names to save, check and restore the data of a cluster.",
        guide="[the guide to backups](../../cluster/backup.md)",
        names="""
            node.backups backup.save backup.verify backup.Summary restore backup.Restored backup.preview backup.Preview
            backup.Survivor backup.recover backup.Recovered backup.FileCounts scrub verify_config
        """,
    ),
    Area(
        page="repeatable-changes",
        title="Repeatable changes",
        purpose="Use these functions to find out whether a change has already been made.",
        guide="[the guide to Ansible](../../../examples/ansible/README.md)",
        names="existing_node has_settings has_value listed_patterns missing_patterns",
    ),
    Area(
        page="status",
        title="Status",
        purpose="These names describe the state of a node and of its cluster.",
        guide="[the guide to monitoring](../../cluster/monitoring.md)",
        names="""
            NodeStatus status.MemberRow status.AlarmRow status.QuarantineStatus status.NextStep status.AlternativeRow
            status.ConditionRow status.ConditionCode status.CommandRow status.StepAction status.LossRow
            ClusterOverview status.OverviewRow status.Rates status.WaitingRow
            NodeHealth MetricsCollector alert_rules dashboard ENGINE_VERSION EXTENSION_STATE
        """,
    ),
    Area(
        page="installation",
        title="Installation over SSH",
        purpose="Use these names to install, upgrade and remove raftcluster or your product on other hosts.",
        guide="[the guide to setting up hosts](../../cluster/forming.md#over-ssh)",
        names="""
            setup install upgrade uninstall artefact installed_artefact Artefact Way Pushed PushFailed Login HostKey
            Report ChecksFailed ssh
        """,
    ),
    Area(
        page="discovery",
        title="Discovery of hosts",
        purpose="Use these names to find hosts that could become members.",
        guide="[the guide to forming a cluster](../../cluster/forming.md)",
        names="discover browse known_hosts examine Wanted Candidate Survey Checked MixedRealms",
    ),
    Area(
        page="types",
        title="Types of results",
        purpose="Use these names to annotate what calls return. Only the library creates their instances.",
        guide="[the guide to embedding](../../python/embed.md)",
        names=" ".join(f"types.{name}" for name in dir(raftcluster.types) if name[0].isupper()),
    ),
)
"""The pages in their order. A test checks that no exported name is missing."""
PARTS = {
    "NodeSettings": "assembly.node.NodeSettings",
    "client.cluster": "assembly.remote_cluster.ClusterHost",
    "node.greylist.lists": "mail.greylist.lists.api.GreylistLists",
    "node.greylist.records": "mail.greylist.records.api.Records",
    "node.greylist.correspondents": "mail.greylist.records.correspondents.Correspondents",
    "extension.NodeContext.local": "storage.local.LocalStore",
    "extension.GatedMachine.gate": "internal.machines.feature_gate.FeatureGate",
    "node.config.local": "config.local_keys.LocalConfig",
    "node.backups": "lifecycle.backup.schedule.ScheduledBackups",
    "node.teardown": "node.teardown.Teardown",
    "node.leaders": "internal.waiting.leaders.Leaders",
    "node.members": "membership.api.Members",
    "node.tokens": "membership.api.Tokens",
    "node.certs": "membership.certs.Certs",
    "node.files": "mail.files.api.SharedFiles",
    "node.maillog": "mail.maillog.api.MailLog",
}
"""The definitions of those names that are not exported themselves."""
HANDLES = ("Worker", "Client")
METHODS_OF_TYPES = ("close", "aclose")
"""The methods that the entries of `raftcluster.types` show beside their fields and operators."""
TYPES_WITH_CALLS = ("types.SshConnection",)
"""The entries of `raftcluster.types` that show all their methods, because no other entry describes them."""
CONSTRUCTED = """
    objects.Replicated objects.Table testing.Cluster Migration Service ServiceProcess Worker WorkerServer Client
    Envelope SmtpDelivery RaftclusterError extension.FeatureTable
"""
"""The classes whose `__init__` programs call. Instances of the others come from the library."""
OPERATORS = {
    "__getitem__": "x[key]",
    "__setitem__": "x[key] = value",
    "__delitem__": "del x[key]",
    "__contains__": "key in x",
    "__len__": "len(x)",
    "__iter__": "for",
    "__aiter__": "async for",
    "__enter__": "with",
    "__aenter__": "async with",
}
SHOWN_DECORATORS = ("command", "read", "classmethod")
SIGNATURE_WIDTH = 80
"""A longer signature gets one line for each parameter."""


def names() -> list[str]:
    """Return all names of the reference."""
    return [name for area in AREAS for name in area.names.split()]


@cache
def definition(name: str) -> Definition:
    module, _, last = f"raftcluster.{PARTS.get(name, name)}".rpartition(".")
    found = find(module, last)
    assert found is not None, f"{name} is not defined"
    return found


def members(name: str) -> dict[str, Definition]:
    """The members of a class that programs use, with those of base classes that have no entry of their own."""
    listed = [definition(each).node for each in names()]

    def collect(owner: Definition) -> dict[str, Definition]:
        inherited = [collect(base) for base in owner.bases() if base.node not in listed]
        return {key: each for part in inherited for key, each in part.items()} | owner.members()

    shown = {"__call__", *OPERATORS, *(["__init__"] if name in CONSTRUCTED.split() else [])}
    found = collect(definition(name)) if isinstance(definition(name).node, ast.ClassDef) else {}
    if (
        name in HANDLES
    ):  # Each call is shown once: at the node if it has the call, and else at the first who may make it.
        shared = {*members("Node"), "alogs"} - {"close", "aclose"}
        own = {key: each for key, each in found.items() if key not in shared}
        found = {
            key: each for key, each in own.items() if key == "__init__" or is_for_workers(key) == (name == "Worker")
        }
    if name.startswith("types.") and name not in TYPES_WITH_CALLS:
        found = {key: each for key, each in found.items() if each.is_field or key in (*METHODS_OF_TYPES, *shown)}
    return {key: each for key, each in found.items() if key in shown or not key.startswith("_")}


def _generated_async_names(name: str) -> list[str]:
    """Return the asyncio methods of a client's proxy. Its source lacks them, because `CallTable.proxy` adds them."""
    kind = getattr(raftcluster.types, _last(name)) if name.startswith("types.") else None
    if not (isinstance(kind, type) and issubclass(kind, ApiPart)):
        return []
    return [key for key in vars(kind) if key[0] == "a" and hasattr(kind, key[1:])]


def async_names(found: dict[str, Definition]) -> list[str]:
    return [key for key in found if key[0] == "a" and (key[1:] in found or f"__{key[1:]}__" in found)]


def undocumented() -> Iterator[str]:
    """The names and methods of the reference that have no docstring."""
    for name in names():
        found = members(name)
        yield from [] if definition(name).doc else [name]
        plain = [key for key, each in found.items() if not (each.doc or each.is_field or key.startswith("_"))]
        yield from (f"{name}.{key}" for key in plain if key not in async_names(found))


def unknown_arguments() -> Iterator[str]:
    """Yield each argument that a docstring of the reference describes under `Args:`, and that its function lacks."""
    for name in names():
        for function in [definition(name), *members(name).values()]:
            if isinstance(function.node, Function):
                parameters = {each.arg for each in ast.walk(function.node.args) if isinstance(each, ast.arg)}
                unknown = [each for each in argument_names(function.doc) if each not in parameters]
                if function.node.args.kwarg is None:  # Otherwise it takes any keyword.
                    yield from (f"{name}: {function.name}({each})" for each in unknown)


def _signature(name: str, function: Definition) -> str:
    """Return a block of code that shows how the function is called."""
    parameters, result = function.signature()
    is_awaited = isinstance(function.node, ast.AsyncFunctionDef) and "steps.stepwise" not in function.decorators
    start = "async " * is_awaited + name
    end = "" if result in ("None", "") else f" -> {result}"
    call = f"{start}({', '.join(parameters)}){end}"
    if len(call) > SIGNATURE_WIDTH and parameters:
        call = "\n".join([f"{start}(", *(f"    {each}," for each in parameters), f"){end}"])
    decorators = [f"@{each}" for each in function.decorators if each in SHOWN_DECORATORS]
    return "\n".join(["```python", *decorators, call, "```"])


def _method(owner: str, key: str, method: Definition) -> Iterator[str]:
    if key == "__init__":
        yield _signature(_last(owner), method)
    else:
        yield f"### `{owner}.{key}`"
        yield _signature("x" if key == "__call__" else key, method)
    yield to_markdown(method.doc)
    yield callers(owner, key)


def _field(field: Definition) -> str:
    kind = "" if isinstance(field.node, ast.Assign) else f" (`{field.annotation}`)"
    return f"* `{field.name}`{kind}" + (f": {to_line(field.doc)}" if field.doc else "")


def _class(name: str, kind: Definition) -> Iterator[str]:
    found = members(name)
    asynchronous = _generated_async_names(name) or async_names(found)
    bases = [f"`{base.name}`" for base in kind.bases() if base.name in map(_last, names())]
    facts = [f"The class is derived from {' and '.join(bases)}."] if bases else []
    if (code := found.pop("code", None)) and isinstance(value := getattr(code.node, "value", None), ast.Constant):
        facts.append(f"Its code is `{value.value!s}`.")
    elif code:
        found["code"] = code
    if operators := [f"`{text}`" for key, text in OPERATORS.items() if key in found]:
        facts.append(f"An instance supports {', '.join(operators)}.")
    yield " ".join(facts)
    if constructor := found.pop("__init__", None):
        yield from _method(name, "__init__", constructor)
    rest = {key: each for key, each in found.items() if key not in OPERATORS and key not in asynchronous}
    is_enum = any(ast.unparse(base).endswith("Enum") for base in getattr(kind.node, "bases", ()))
    fields = [
        each
        for each in rest.values()
        if each.is_field
        and each.annotation != "NodeOnly"
        and (each.doc or is_enum or not isinstance(each.node, ast.Assign))
    ]
    if fields:
        yield "**Attributes:**"
        yield "\n".join(map(_field, fields))
    if asynchronous:
        yield f"**For asyncio:** {', '.join(f'`{each}`' for each in asynchronous)}."
    for key, each in rest.items():
        if not each.is_field:
            yield from _method(name, key, each)


def _last(name: str) -> str:
    return name.rpartition(".")[2]


def _link_to_part(kind: Definition) -> str | None:
    """Return a link to the entry that describes a class as one of the `PARTS`, if there is one."""
    for area in AREAS:
        for name in PARTS.keys() & area.names.split():
            if definition(name).node is kind.node:
                return f"[`{name}`]({area.page}.md#{Anchors().add(name)})"
    return None


def _entry(name: str) -> Iterator[str]:
    found = definition(name)
    yield f"## `{name}`"
    if name.startswith("types.") and (link := _link_to_part(found)):
        yield f"The class of {link}."
        return
    if isinstance(found.node, ast.FunctionDef):
        yield _signature(_last(name), found)
    elif isinstance(found.node, ast.Assign):
        yield f"`{found.annotation}`"
    yield to_markdown(found.doc)
    if isinstance(found.node, ast.ClassDef):
        yield from _class(name, found)


def _area_page(area: Area) -> str:
    opening = (
        f"{area.purpose}\nFor an introduction, read {area.guide}.\n"
        "The [overview of the reference](../python.md) lists all names and explains the notation."
    )
    entries = [part for name in area.names.split() for part in _entry(name)]
    return _joined([f"# Python reference: {area.title}", opening, *entries])


def _links(area: Area) -> dict[str, str]:
    """Return the link from the overview to each name of an area."""
    anchors = Anchors()
    return {name: f"[`{name}`]({FOLDER.name}/{area.page}.md#{anchors.add(name)})" for name in area.names.split()}


def _index() -> str:
    links = {name: link for area in AREAS for name, link in _links(area).items()}
    rows = [f"| {links[name]} | {purpose} |" for name, purpose in FIRST_NAMES.items()]
    parts = [HEADER, "## What most programs need", "\n".join(["| name | use |", "|---|---|", *rows]), NOTATION]
    for area in AREAS:
        parts += [f"## {area.title}", area.purpose, ",\n".join(_links(area).values())]
    return _joined(parts)


def _joined(parts: list[str]) -> str:
    return "\n\n".join(filter(None, parts)) + "\n"


def pages() -> dict[Path, str]:
    """Return the text of each file of the reference."""
    return {INDEX: _index()} | {FOLDER / f"{area.page}.md": _area_page(area) for area in AREAS}
