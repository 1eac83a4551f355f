"""Generates docs/reference/python.md from the docstrings: `python -m docs.generators.python_page --write`."""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from functools import cache

from docs.generators.python_docstring import argument_names, to_markdown, to_table_cell
from docs.generators.python_source import Definition, Function, find
from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "python.md"
HEADER = """# Python reference

Generated from the docstrings by `python -m docs.generators.python_page --write`. Guides: [objects](../python/tutorial.md),
[embed](../python/embed.md), [state machines](../python/state-machines.md), [extensions](../python/extensions.md).
Names are relative to `raftcluster`; those that begin with
`node.` are attributes of a `Node`. A lower-case name after "see" is a module, whose docstring has the details. Times
are in seconds unless stated otherwise. A method listed under *asyncio* is the awaitable twin of the one without its
first `a`.

"""
GROUPS = {
    "Replicated objects": """
        objects.Replicated objects.command objects.read objects.BoundMethod objects.CallBatch objects.Table
        objects.BoundTable objects.StoredAs
        objects.Random objects.Watch objects.AsyncWatch objects.Change objects.NoSuchKey objects.FellBehind once
        Migration
    """,
    "Ready-made objects": """
        objects.Dict objects.Set objects.Counter objects.Queue objects.Delivery objects.DeadLetter objects.QueueFull
        objects.RateLimit objects.RateExceeded objects.named
    """,
    "Tests": "testing.Cluster testing.ReplicasDiffer testing.NotReplayed",
    "Nodes and workers": (
        "init join Node NodeSettings Service Roster Worker WorkerServer Client Consistency set_interpreter"
    ),
    "Errors": """
        RaftclusterError Unavailable OutcomeUnknown Rejected Refusal AddressInUse MissingPrivilege NotRunning
        LinkRefused OtherCluster Removed Excluded DataVersion Damaged StorageRefusal StorageFailed StorageFull
        BackupDamaged BackupForeign BackupIncomplete
    """,
    "State machines": "StateMachine ReadTables Tables Host",
    "Extensions": """
        extension.Extension extension.NodeContext extension.NodeContext.local extension.ExtendedNode
        extension.TickHost extension.MemberLinks extension.RecordedFiles
        extension.Call extension.StreamService extension.Stream extension.Route extension.Metric extension.Histogram
        extension.CheckCounts extension.AuditTrail extension.Audited extension.TrailStep extension.EventKind
        extension.GatedMachine extension.GatedMachine.gate extension.FeatureTable extension.PagePart
    """,
    "Greylisting": """
        Greylist Mail Verdict node.greylist.lists node.greylist.records node.greylist.correspondents list_warning
        move_in
    """,
    "Configuration, leases, notifications": "Config Leases Lease LeaseHeld LeaseLost Notifications Notification",
    "Quarantine": "Quarantine Envelope SmtpDelivery",
    "Postfix": "PostfixUse postfix_lines check_postfix Finding",
    "Shared files": "node.files",
    "Members and certificates": """
        node.members node.tokens node.certs rejoin readdress bury request_certificate write_bundle import_bundle
        verify_certificates
    """,
    "Backups and verification": """
        backup.save backup.verify backup.Summary restore backup.Restored backup.preview backup.Preview backup.Survivor
        backup.recover backup.Recovered backup.FileCounts scrub verify_config
    """,
    "Repeatable changes": "existing_node has_settings has_value listed_patterns missing_patterns",
    "Status": "NodeStatus ClusterOverview NodeHealth alert_rules dashboard ENGINE_VERSION EXTENSION_STATE",
    "Logs and reports": """
        node.maillog read_logs select_logs read_events postgrey_lines greylist_report GreylistReport report_tables
        report_html postgreyreport_lines
    """,
    "Installation over SSH": """
        setup install upgrade uninstall artefact installed_artefact Artefact Way Pushed PushFailed Login HostKey
        Report ChecksFailed
    """,
    "Discovery of hosts": "discover browse known_hosts examine Wanted Candidate Survey Checked MixedRealms",
}
"""Heading -> the names below it. A test holds that no exported name is missing."""
PARTS = {
    "NodeSettings": "assembly.node.NodeSettings",
    "node.greylist.lists": "mail.greylist.lists.api.GreylistLists",
    "node.greylist.records": "mail.greylist.records_api.Records",
    "node.greylist.correspondents": "mail.greylist.correspondents.Correspondents",
    "extension.NodeContext.local": "storage.local.LocalStore",
    "extension.GatedMachine.gate": "internal.feature_gate.FeatureGate",
    "node.members": "membership.api.Members",
    "node.tokens": "membership.api.Tokens",
    "node.certs": "membership.certs.Certs",
    "node.files": "mail.files.api.SharedFiles",
    "node.maillog": "mail.maillog.api.MailLog",
}
"""The definitions of those names that are not exported themselves."""
INTERNAL = {
    "objects.Replicated": "apply tick",
    "Migration": "latest name feature",
    "Node": "facts objects mesh backups verification backup_content bury",
    "Worker": "connection release patience result error outgoing know request stream greylist config",
    "Client": "connection release patience result error outgoing know request stream",
    "WorkerServer": "speaks_first streams threads about facts author opened refusal closed asked trouble",
    "NodeSettings": "timing bounds outlet nft",
    "Artefact": "file",
    "extension.Call": "api resumption repeatable shortcut check_owner method is_open_to is_read_only takes_deadline "
    "run_in_loop seconds",
    "extension.Stream": "greeting peer_certificate certificate member ends authenticated handshake take_unread "
    "close_with",
    "extension.NodeContext.local": "begun close",
    "extension.FeatureTable": "needed_for",
    "Greylist": "troubles known_settings decided_many close",
    "node.greylist.lists": "part put_part put_file ruling rule due refresh speak",
    "node.greylist.records": "page header put put_clients acts",
    "Config": "troubles close",
    "Leases": "close",
    "Lease": "signal close",
    "Notifications": "close",
    "Quarantine": "close",
    "Envelope": "values of",
    "node.files": "start status",
    "node.maillog": "decided decided_many page troubles durable close",
}
"""Name -> its members that only the library uses."""
CONSTRUCTED = """
    objects.Replicated objects.Table testing.Cluster Migration Service Worker WorkerServer Client Envelope SmtpDelivery
    RaftclusterError extension.FeatureTable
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
WIDTH = 120


def names() -> list[str]:
    """All names of the page."""
    return " ".join(GROUPS.values()).split()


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
        return {key: each for part in [*inherited, owner.members()] for key, each in part.items()}

    shown = {"__call__", *OPERATORS, *(["__init__"] if name in CONSTRUCTED.split() else [])}
    found = collect(definition(name)) if isinstance(definition(name).node, ast.ClassDef) else {}
    hidden = INTERNAL.get(name, "").split()
    assert set(hidden) <= set(found), f"{name} lacks {set(hidden) - set(found)}"
    hidden += [f"a{each}" for each in hidden]
    return {key: each for key, each in found.items() if key in shown or not (key.startswith("_") or key in hidden)}


def twins(found: dict[str, Definition]) -> list[str]:
    return [key for key in found if key[0] == "a" and (key[1:] in found or f"__{key[1:]}__" in found)]


def undocumented() -> Iterator[str]:
    """The names and methods of the page that have no docstring."""
    for name in names():
        found = members(name)
        yield from [] if definition(name).doc else [name]
        plain = [key for key, each in found.items() if not (each.doc or each.is_field or key.startswith("_"))]
        yield from (f"{name}.{key}" for key in plain if key not in twins(found))


def unknown_arguments() -> Iterator[str]:
    """Yield each argument that a docstring of the page describes under `Args:`, and that its function lacks."""
    for name in names():
        for function in [definition(name), *members(name).values()]:
            if isinstance(function.node, Function):
                parameters = {each.arg for each in ast.walk(function.node.args) if isinstance(each, ast.arg)}
                unknown = [each for each in argument_names(function.doc) if each not in parameters]
                if function.node.args.kwarg is None:  # Otherwise it takes any keyword.
                    yield from (f"{name}: {function.name}({each})" for each in unknown)


def _call(name: str, function: Definition) -> str:
    parameters, result = function.signature()
    start = "async " * isinstance(function.node, ast.AsyncFunctionDef) + name
    end = "" if result in ("None", "") else f" -> {result}"
    lines = [f"{start}("]
    for parameter in parameters:
        if len(lines[-1]) + len(parameter) > WIDTH:
            lines.append("    ")
        lines[-1] += f"{parameter}, "
    return "\n".join(line.rstrip() for line in lines).removesuffix(",") + f"){end}"


def _method(name: str, method: Definition) -> str:
    """Return the method as an item of a list. MkDocs keeps further paragraphs in an item only under four spaces."""
    marks = "".join(f"*{each}* " for each in method.decorators if each in ("command", "read", "classmethod"))
    call = re.sub(r"\n +", " ", _call(name, method)).replace("( ", "(")
    text = f"{marks}`{call}`" + (f"<br>\n{to_markdown(method.doc)}" if method.doc else "")
    return "* " + re.sub(r"\n(?=.)", "\n    ", text)


def _class(name: str, kind: Definition) -> Iterator[str]:
    found = members(name)
    asynchronous = twins(found)
    bases = [f"`{base.name}`" for base in kind.bases() if base.name in map(_last, names())]
    facts = [f"Derived from {' and '.join(bases)}."] if bases else []
    if (code := found.pop("code", None)) and isinstance(value := getattr(code.node, "value", None), ast.Constant):
        facts.append(f"Code `{value.value!s}`.")
    elif code:
        found["code"] = code
    if operators := [f"`{text}`" for key, text in OPERATORS.items() if key in found]:
        facts.append(f"Supports {', '.join(operators)}.")
    yield " ".join(facts)
    rest = {key: each for key, each in found.items() if key not in OPERATORS and key not in asynchronous}
    fields = [each for each in rest.values() if each.is_field and (each.doc or not isinstance(each.node, ast.Assign))]
    if fields:
        rows = [(each.name, _type(each), to_table_cell(each.doc)) for each in fields]
        cells = [" | ".join(cell.replace("|", "\\|") for cell in (f"`{key}`", *others)) for key, *others in rows]
        yield "| field | type | |\n|---|---|---|\n" + "\n".join(f"| {row.rstrip()} |" for row in cells)
    called = {"__init__": _last(name), "__call__": "x"}
    yield "\n\n".join(_method(called.get(key, key), each) for key, each in rest.items() if not each.is_field)
    if asynchronous:
        yield f"*asyncio:* {', '.join(f'`{each}`' for each in asynchronous)}."


def _type(field: Definition) -> str:
    return "" if isinstance(field.node, ast.Assign) else f"`{field.annotation}`"


def _last(name: str) -> str:
    return name.rpartition(".")[2]


def _entry(name: str) -> Iterator[str]:
    found = definition(name)
    yield f"### `{name}`"
    if isinstance(found.node, ast.FunctionDef):
        yield f"```\n{_call(_last(name), found)}\n```"
    elif isinstance(found.node, ast.Assign):
        yield f"`{found.annotation}`"
    yield to_markdown(found.doc)
    if isinstance(found.node, ast.ClassDef):
        yield from _class(name, found)


def _link(heading: str, text: str) -> str:
    return f"[{text}](#{re.sub(r'[^a-z0-9_ -]', '', heading.lower()).replace(' ', '-')})"


def page() -> str:
    """The text of docs/reference/python.md."""
    parts = ["\n".join(f"* {_link(title, title)}" for title in GROUPS)]
    for title, group in GROUPS.items():
        parts += [f"## {title}", *(part for name in group.split() for part in _entry(name))]
    return HEADER + "\n\n".join(filter(None, parts)) + "\n"


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        PAGE.write_text(page())
    else:
        sys.exit("usage: python -m docs.generators.python_page --write")
