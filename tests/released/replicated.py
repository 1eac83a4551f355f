"""Inventory of all that nodes must agree on, compared with the `replicated.json` of the newest release.

    names      commands, settings, kinds, tables, features, messages and their fields, and versions of files, each with
               its form
    constants  those that the code of `apply` and `tick` uses; they are found by their names, in whichever module
    branches   for each function of that code, the branches that no recorded log reaches
    texts      the texts of the rejections in these branches

The recorded logs vouch for the code that they execute. The inventory finds changes in the rest. Branches follow the
code when it moves, so they are kept only once, in `branches.json`.

When you move code of `apply`, keep its new module within `MODULES`, and run this module with `--branches`. Only the
functions' names and the wording of their lines may then differ in `branches.json`. A constant may move, too. If you
rename it, say so in `RENAMED`. `NEVER_STORED` lists the constants that may go.

    python -m tests.released.replicated --compare
    python -m tests.released.replicated --branches       after code was moved, and nothing is decided differently
    python -m tests.released.replicated --release FILE   as `record` runs it under a release
"""

import ast
import builtins
import inspect
import json
import logging
import os
import re
import sys
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path
from struct import Struct
from types import ModuleType
from typing import Any, Literal, NamedTuple, get_args, get_origin, get_type_hints

from raftcluster import native
from raftcluster.consensus import messages
from raftcluster.lifecycle.backup import file as backup
from raftcluster.mail.desk import recent
from raftcluster.mail.greylist.lists import rules
from raftcluster.mail.greylist.machine import selection
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.maillog import cluster_logs
from raftcluster.mail.quarantine.copies import copies, second_copy
from raftcluster.membership.joining import join_protocol
from raftcluster.membership.state import machine as cluster
from raftcluster.storage import directory
from raftcluster.transport import handshake
from tests.long.fuzz.commands import Node
from tests.released.releases import NEWEST, features, file_in_force, having
from tests.released.replay import FIRST_INDEX, Recording, load, traced
from tests.support import checkout
from tests.support.program import ADDITIONS, FEATURE_OF, all_machines

BRANCHES = Path(__file__).with_name("branches.json")
MODULES = (
    "raftcluster.config.",
    "raftcluster.consensus.operations",
    "raftcluster.internal.machines.history_limits",
    "raftcluster.internal.machines.machine_parts",
    "raftcluster.leases.",
    "raftcluster.mail.",
    "raftcluster.membership.",
    "raftcluster.notifications.",
)
LISTS_OF_NAMES = {"COMMANDS", "ACTIONS", "KINDS", "EFFECTS", "NAMES", "_VALIDATED", "_TYPES"}
"""Collections that grow with the names."""
ON_STREAMS = {
    "stream kind quarantine-confirmed-copy": "It does not announce the kind, and so gets the kind `quarantine-copy`.",
    "stream field compares": "A joiner ignores it in the opening.",
    "stream field compare": "It is not sent to a member whose opening lacks `compares`.",
}
"""Additions to streams that need no feature -> what a released node does with each."""
RENAMED = {
    "membership.state.audit_trail.MAX_ENTRIES": "HISTORY_REVISIONS",
    "membership.trust.generations.MAX_ASLEEP_MS": "MAX_OUTDATED_MS",
    "quarantine.machine.SINGLE_ACTS": "SINGLE_ENTRIES",
}
"""A constant as a release has recorded it -> its present name, without module and leading underscore."""
NEVER_STORED = {
    "greylist.machine.batch._TABLES",
    "greylist.machine.machine.DEFER",
    "greylist.machine.rules.DEFER",
    "greylist.machine.rules.PASS",
}
"""Constants of a release that `apply` no longer uses, and whose values never reached a row or a result."""
DECLARE = "under a feature to the `features` of its state machine"


class Inventory(NamedTuple):
    names: dict[str, str]
    constants: dict[str, str]
    texts: list[str]


Branches = dict[str, list[str]]
"""Function -> the first line of each."""


def names() -> dict[str, str]:
    found: dict[str, str] = {}

    def add(category: str, words: Iterable[str]) -> None:
        found.update({f"{category} {word}": "" for word in words})

    for machine in all_machines():
        found[f"{machine.name} schema"] = str(machine.schema)
        add(f"{machine.name} table", machine.tables)
        add(f"{machine.name} command", _verbs(ast.parse(textwrap.dedent(inspect.getsource(machine.apply)))))
    for verb, (_, kinds) in cluster.COMMANDS.items():
        found[f"cluster command {verb}"] = " ".join(kind.__name__ for kind in kinds)
    for feature, additions in ADDITIONS.items():
        found[f"feature {feature}"] = ", ".join(sorted(additions))
    add("cluster fact", map(bytes.decode, cluster._FACTS))
    for name, kind in get_type_hints(Settings).items():
        found[f"greylist setting {name}"] = repr(getattr(Settings(), name))
        add(f"greylist choice {name}", get_args(kind) if get_origin(kind) is Literal else ())
    add("greylist selection", selection.KINDS)
    add("lists kind", rules.KINDS)
    add("lists effect", rules.EFFECTS)
    for message, fields in messages._KNOWN.items():
        required = messages._REQUIRED[message]
        found[f"message {message}"] = " ".join(f if f in required else f"[{f}]" for f in sorted({*fields} - {"type"}))
    add("stream kind", (*handshake.KINDS, cluster_logs.STREAM, copies.STREAM, recent.STREAM))
    add("stream kind", (second_copy.COPY_STREAM, second_copy.UNCONFIRMED_STREAM))
    for path, source in checkout.sources("raftcluster").items():
        add(
            "stream field",
            () if path.startswith(("raftcluster/calls/", "raftcluster/server/")) else _sent_fields(source),
        )
    found["join request"] = " ".join(sorted(join_protocol.JOIN))
    add("stream field", join_protocol.JOIN_OPTIONAL)
    found["readmission request"] = " ".join(sorted(join_protocol.READMISSION))
    found["oldest protocol"] = str(handshake.PROTOCOL_OLDEST)
    found["directory format"], found["backup format"] = directory.VERSION, str(backup.FORMAT)
    return found


def take(unreleased: set[str], *, all_texts: bool) -> tuple[Inventory, Branches]:
    """The inventory of this version, without the branches behind `unreleased` additions.

    `all_texts` includes the rejections that a log reaches, which an earlier release may have had no log for.
    """
    loaded = [module for name, module in sys.modules.copy().items() if name.startswith(MODULES)]
    modules = {str(module.__file__): module for module in loaded}
    for module in modules.values():
        for cached in vars(module).values():
            if hasattr(cached, "cache_clear"):
                cached.cache_clear()
    with traced(set(modules)) as arcs:
        for release in having("logs.msgpack.xz"):
            for each in load(release):
                _apply(each)
    found = Inventory(names(), {}, [])
    branches: Branches = {}
    for file, module in modules.items():
        lines = {line for name, _, line in arcs if name == file}
        place = module.__name__.removeprefix("raftcluster.").removeprefix("mail.")
        if lines:
            for function in ast.walk(ast.parse(Path(file).read_text())):
                if isinstance(function, ast.FunctionDef) and any(_is_reached(each, lines) for each in function.body):
                    found.constants.update(_constants(function, module, place))
                    found.texts.extend(_texts(function, set() if all_texts else lines))
                    for branch in unreached(function, lines, _declared_in(place, unreleased)):
                        branches.setdefault(f"{place}.{function.name}", []).append(branch)
    return found._replace(texts=sorted(set(found.texts))), branches


def _apply(recording: Recording) -> None:
    """Without checksums and without the ticks of idle machines, since tracing is slow."""
    node = Node(lambda: [each for each in all_machines() if each.name in ("cluster", recording.machine)])
    for index, entry in enumerate(recording.entries, FIRST_INDEX):
        node.applier.apply((entry, index, 1))


def differences(released: Inventory, present: Inventory) -> Iterator[str]:
    """Each undeclared change, with its remedy."""
    for name in sorted(present.names.keys() - released.names.keys()):
        if name.startswith("message "):
            if name.removeprefix("message ") not in messages.ADDED:
                yield (
                    f"{name} is new: add it to ADDED in raftcluster/consensus/messages.py, "
                    "and send it only to peers that announce it"
                )
        elif name.startswith("stream ") and name not in FEATURE_OF:
            if name not in ON_STREAMS:
                yield (
                    f"{name} is new: say in ON_STREAMS of {__name__} what a released node does with it, "
                    f'or add "{name}" {DECLARE}'
                )
        elif name not in FEATURE_OF and not name.startswith("feature "):
            yield f'{name} is new: add "{name}" {DECLARE}'
    for name, form in released.names.items():
        if name.startswith("stream field "):
            continue  # It may be sent from a variable now.
        if name not in present.names:
            yield f"{name} is gone, but released nodes use it: keep it"
        elif present.names[name] != form:
            yield (
                f"{name} was <{form}> and is <{present.names[name]}>: keep the released one, "
                "and add a new one beside it"
            )
    yield from _changed_constants(released.constants, present.constants)
    for text in sorted({*released.texts} - {*present.texts}):
        yield f"the rejection {text!r} is gone or reworded, but nodes store and compare results: keep its text"


def _changed_constants(released: dict[str, str], present: dict[str, str]) -> Iterator[str]:
    """Yield each released constant that has another value or is gone. One that has moved is found by its name."""
    anywhere = {(_bare(label), value) for label, value in present.items()}
    for label, value in released.items():
        if present.get(label, value) != value:
            yield (
                f"{label} was {value} and is {present[label]}: "
                "keep it, and use another constant once a feature is enabled"
            )
        elif label not in NEVER_STORED and (RENAMED.get(label, _bare(label)), value) not in anywhere:
            yield (
                f"{label} was {value}, and `apply` uses no constant of that name and value now: keep it. "
                "If it has another name, say so in RENAMED of tests/released/replicated.py; "
                "if its code has moved, see that MODULES there includes the new place"
            )


def _bare(label: str) -> str:
    """Return a constant's name without its module, and without the underscore of a private one."""
    return label.rpartition(".")[2].lstrip("_")


def new_branches(before: Branches, present: Branches) -> Iterator[str]:
    """Report each function that has gained a branch, with the remedy."""
    for function, branches in present.items():
        known = before.get(function, [])
        if len(branches) > len(known):
            yield (
                f"{function} has a new branch that no released log reaches: "
                f"{[each for each in branches if each not in known]}. "
                "Make its condition name an addition that is not released yet; for a rule, "
                f'add "MACHINE rule NAME" {DECLARE} and ask the gate. '
                "If code was only moved: python -m tests.released.replicated --branches"
            )


def unreached(node: ast.AST, lines: set[int], declared: set[str]) -> Iterator[str]:
    """Yield the first statement of each branch that was not executed.

    A branch whose condition names one of the `declared` additions is left out.
    """
    if _is_guard(node, declared):
        return
    for block in (getattr(node, name, []) for name in ("body", "orelse", "finalbody")):
        for statement in filter(_is_code, block):
            if not _is_reached(statement, lines):
                yield ast.unparse(statement).partition("\n")[0][:80]
                break
            yield from unreached(statement, lines, declared)
            if _is_guard(statement, declared) and _is_left(statement, block, lines):
                break
    for clause in (*getattr(node, "cases", ()), *getattr(node, "handlers", ())):
        yield from unreached(clause, lines, declared)


def _is_left(statement: ast.stmt, block: list[ast.stmt], lines: set[int]) -> bool:
    """True if the block was always left at this statement, as by an early return."""
    return not any(_is_reached(each, lines) for each in block[block.index(statement) + 1 :])


def _is_guard(node: ast.AST, declared: set[str]) -> bool:
    conditions = [ast.unparse(each) for name in ("test", "pattern", "guard") if (each := getattr(node, name, None))]
    return not declared.isdisjoint(re.findall(r"\w+", " ".join(conditions).lower().replace("-", "_")))


def _declared_in(place: str, additions: set[str]) -> set[str]:
    """The names of those `additions` that are to the machines of this module's package, or to all machines."""
    packages = {each.name: type(each).__module__.split(".") for each in all_machines()}
    own = [each.split() for each in additions if place.partition(".")[0] in packages.get(each.split()[0], ())]
    names = {words[-1].replace("-", "_") for words in own}
    return names | {"has_strict_guarantees"} if "engine rule strict-guarantees" in additions else names


def _is_code(statement: ast.stmt) -> bool:
    docstring = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
    annotation = isinstance(statement, ast.AnnAssign) and statement.value is None
    return not (docstring or annotation or isinstance(statement, ast.Pass | ast.Nonlocal | ast.FunctionDef))


def _is_reached(statement: ast.stmt, lines: set[int]) -> bool:
    return not lines.isdisjoint(range(statement.lineno, (statement.end_lineno or 0) + 1))


def _verbs(apply: ast.AST) -> Iterator[str]:
    for case in ast.walk(apply):
        if isinstance(case, ast.match_case):
            head = case.pattern.patterns[0] if isinstance(case.pattern, ast.MatchSequence) else case.pattern
            yield from (str(each.value) for each in ast.walk(head) if isinstance(each, ast.Constant))


def _texts(function: ast.AST, lines: set[int]) -> Iterator[str]:
    for node in ast.walk(function):
        match node:
            case ast.Raise(ast.Call(error)) if node.lineno not in lines and not hasattr(builtins, ast.unparse(error)):
                parts = [each.value for each in ast.walk(node) if isinstance(each, ast.Constant)]
                yield from (each for each in parts if isinstance(each, str) and " " in each.strip())


def _sent_fields(source: str) -> Iterator[str]:
    """The keys in each `stream.send({...})` and `public_query(stream, {...})`."""
    if ".send(" in source or "public_query(" in source:
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.Call(ast.Attribute(attr="send"), [ast.Dict(keys)]) | ast.Call(
                    ast.Name("public_query"), [_, ast.Dict(keys)]
                ):
                    yield from (str(key.value) for key in keys if isinstance(key, ast.Constant))


def _constants(function: ast.AST, module: ModuleType, place: str) -> Iterator[tuple[str, str]]:
    for node in ast.walk(function):
        owner: Any
        match node:
            case ast.Name(name):
                owner, label = module, f"{place}.{name}"
            case ast.Attribute(ast.Name(imported), name):
                owner, label = getattr(module, imported, None), f"{imported}.{name}"
            case _:
                continue
        match getattr(owner, name, None) if name.isupper() else None:
            case int() | float() | str() | bytes() as value:
                yield label, repr(value)
            case Struct(format=text) | re.Pattern(pattern=text):
                yield label, str(text)
            case tuple() | frozenset() | set() | dict() as items if name not in LISTS_OF_NAMES:
                if all(isinstance(each, int | str | bytes) for each in items):
                    yield label, " ".join(sorted(map(repr, items)))


def read(release: str) -> Inventory:
    return Inventory(**json.loads(file_in_force(release, "replicated.json").read_text()))


def write(file: Path, content: dict[str, Any]) -> None:
    file.write_text(json.dumps(content, indent=1, sort_keys=True) + "\n")


def unreleased() -> set[str]:
    """The additions whose code may still change."""
    return {addition for feature in ADDITIONS.keys() - features(NEWEST) for addition in ADDITIONS[feature]}


def compare() -> Iterator[str]:
    present, branches = take(unreleased(), all_texts=True)
    yield from (f"since {NEWEST}: {each}" for each in differences(read(NEWEST), present))
    yield from new_branches(json.loads(BRANCHES.read_text()), branches)


if __name__ == "__main__":
    if native.EXTENSION is not None:  # Only Python can be traced.
        os.execve(sys.executable, sys.orig_argv, {**os.environ, native.VARIABLE: "off"})
    logging.disable()  # Some recorded nonsense makes a machine fail, which is a result, too.
    match sys.argv[1:]:
        case ["--compare"]:
            sys.stdout.writelines(f"{each}\n" for each in compare())
        case ["--branches"]:
            write(BRANCHES, take(unreleased(), all_texts=False)[1])
        case ["--release", file]:
            write(Path(file), take(set(), all_texts=False)[0]._asdict())
        case _:
            sys.exit(__doc__)
