"""Import rules: docs/contributing/architecture.md as a check over syntax trees.

`violations` takes the library's sources by path and returns one line per offence, so that the check itself can be
shown a tree that must not pass.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple

PURE_MODULES = (
    "raftcluster.errors",
    "raftcluster.internal.limits",
    "raftcluster.codec",
    "raftcluster.machine",
    "raftcluster.internal.feature_gate",
    "raftcluster.migration",
    "raftcluster.status",
    "raftcluster.internal.machine_parts",
    "raftcluster.mail.trail",
)
FAILPOINTS = "raftcluster.internal.failpoints"
"""It ends the process, so it is not pure; packages with IO and threads of their own may import it."""
NATIVE = "raftcluster.native"
"""The extension changes no result, so every module may import it."""
PURE_STDLIB = frozenset(
    "__future__ abc array base64 binascii bisect collections contextlib copy dataclasses decimal enum fnmatch "
    "fractions functools hashlib heapq hmac ipaddress itertools json keyword math operator re string struct textwrap "
    "types typing unicodedata zlib".split()
)

PACKAGES = {
    "internal": "",
    "native": "",
    "storage": "",
    "transport": "",
    "consensus": "storage transport",
    "calls": "",
    "events": "storage transport",
    "config": "calls events",
    "leases": "calls",
    "notifications": "calls",
    "objects": "",
    "verification": "consensus storage transport",
    "membership": "events storage transport",
    "hosts": "storage transport",
    "extension": "calls config events leases membership notifications objects storage transport",
    "lifecycle": (
        "config consensus events extension hosts leases membership notifications storage transport verification"
    ),
    "node": "config consensus events extension hosts leases lifecycle membership notifications objects storage"
    " transport verification",
    "server": "calls config extension leases lifecycle node notifications objects transport",
    "mail": "calls config events extension membership storage transport verification",
    "assembly": "calls config consensus events extension hosts lifecycle mail node server verification",
    "backup": "assembly lifecycle",
    "testing": "assembly consensus events extension lifecycle membership node objects server storage transport"
    " verification",
}
"""From the lowest to the highest. A package may import those named here, itself, `internal` and the pure modules.

Only `assembly` imports `mail`, and `mail` imports neither `node` nor `server`: it is joined to them by `extension`.
"""
MAIL_FEATURES = {
    "greylist": "",
    "policy": "greylist",
    "maillog": "greylist",
    "report": "greylist maillog",
    "quarantine": "greylist maillog",
    "files": "",
    "desk": "greylist maillog quarantine",
    "postfix": "files greylist policy quarantine",
}
"""The folders of `mail`, each with those others that it may import."""
CLI_IMPORTS = (
    "raftcluster",
    "raftcluster.assembly.client",
    "raftcluster.assembly.defaults",
    "raftcluster.calls.releases",
    "raftcluster.calls.results",
    "raftcluster.calls.without_mail",
    "raftcluster.config.limits",
    "raftcluster.errors",
    "raftcluster.extension",
    "raftcluster.internal.arguments",
    "raftcluster.internal.launcher",
    "raftcluster.internal.limits",
    "raftcluster.internal.progress",
    "raftcluster.internal.variables",
    "raftcluster.lifecycle.forming.known_clusters",
    "raftcluster.lifecycle.last_failure",
    "raftcluster.lifecycle.service_file",
    "raftcluster.lifecycle.stopped_host",
    "raftcluster.lifecycle.teardown_watch",
    "raftcluster.mail.files.limits",
    "raftcluster.mail.postfix.api",
    "raftcluster.mail.postfix.examination",
    "raftcluster.mail.quarantine.copies.intactness",
    "raftcluster.mail.quarantine.upkeep",
    "raftcluster.mail.text",
)
"""The command line uses the public API only, the limits of what it reads, and the escaping of what mail says.

It also asks the library why a node does not run and how it is started, and knows the types of a client's results and
errors. About Postfix it prints more than the public calls return. The library follows a teardown for it, and decides
which held mail an act on many messages takes, and whether a message is intact.
"""

STATE_MACHINES = {
    "raftcluster.config.machine": "raftcluster.config",
    "raftcluster.leases.machine": "raftcluster.leases",
    "raftcluster.mail.greylist.lists.machine": "raftcluster.mail.greylist",
    "raftcluster.mail.greylist.machine.": "raftcluster.mail.greylist",
    "raftcluster.mail.quarantine.machine": "raftcluster.mail.quarantine",
    "raftcluster.membership.machine": "raftcluster.membership",
    "raftcluster.notifications.machine": "raftcluster.notifications",
}
"""Each state machine, with its package. Its results must be equal on every node, so it is pure, and so is all that it
uses of its package."""

IMPORTERS = "raftcluster.mail.greylist.importers."
"""No check of mail uses them."""

OWNERS = {
    "aiosmtpd": "raftcluster.mail.quarantine.receiver",
    "click": "raftcluster.cli.",
    "dns": "raftcluster.hosts.discovery.dns_records",
    "cryptography": "raftcluster.transport.certificates",
    "lmdb": "raftcluster.storage.environment",
    "msgpack": "raftcluster.codec",
    "msgspec": "raftcluster.config.typed_settings",
    "prometheus_client": "raftcluster.server.web.metrics",
    "publicsuffixlist": "raftcluster.mail.greylist.client_names",
    "pydantic": "raftcluster.config.typed_settings",
    "PyInstaller": "raftcluster.internal.pyinstaller_hooks.hook-raftcluster",
    "pytest": "raftcluster.pytest_plugin",
    "re2": "raftcluster.mail.greylist.lists.expressions",
    "rich": "raftcluster.cli.",
    "socket": "raftcluster.transport.sockets raftcluster.events.system_log"
    " raftcluster.mail.policy.batch_io raftcluster.mail.policy.listeners raftcluster.mail.policy.poller"
    " raftcluster.mail.greylist.dns.resolver raftcluster.mail.postfix.probes"
    " raftcluster.mail.greylist.dns.spf",  # only to convert addresses
    "_socket": "raftcluster.mail.greylist.lists.networks raftcluster.mail.greylist.dns.wire"
    " raftcluster.mail.greylist.dns.nameservers raftcluster.calls.guarded_socket",
    "spftrace": "raftcluster.mail.greylist.dns.spf raftcluster.mail.greylist.dns.spf_compiler",
    "ssl": "raftcluster.transport.tls",
    "tornado": "raftcluster.server.web.routes raftcluster.server.web.server raftcluster.server.web.waiting",
}
ADAPTER = "raftcluster.consensus.pysyncobj_adapter"
BY_NAME = ("raftcluster.internal.former_names", "raftcluster.cli.app_module", "raftcluster.testing.recipes")
"""Modules that import others by their names: those in a table, or those of the program under test or of --app."""
UNPICKLERS = ("pickle", "_pickle", "marshal", "shelve", "dill", "cloudpickle")
ENGINE_PRIVATE = "_SyncObj" + "__"


class Import(NamedTuple):
    line: int
    module: str  # absolute; `from raftcluster.internal import limits` is raftcluster.internal.limits


def module_name(path: str) -> str:
    """The name that the file at `path` is installed under."""
    parts = path.removesuffix(".py").removesuffix("/__init__").split("/")
    return ".".join(parts if parts[0] == "raftcluster" else ["raftcluster", *parts])


def imports(tree: ast.Module, known: frozenset[str]) -> Iterator[Import]:
    """Every import of a module's syntax tree, in functions and under `if TYPE_CHECKING` as well."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield Import(node.lineno, alias.name)
        elif isinstance(node, ast.ImportFrom):
            base = "." * node.level + (node.module or "")
            for alias in node.names:
                deeper = f"{base}.{alias.name}"
                yield Import(node.lineno, deeper if deeper in known else base)


def violations(library: Mapping[str, str]) -> list[str]:
    """`path:line: what` for everything that the rules forbid."""
    trees = {module_name(path): ast.parse(text, path) for path, text in library.items()}
    paths = {module_name(path): path for path in library}
    known = frozenset(trees)
    used = {module: sorted(set(imports(tree, known))) for module, tree in trees.items()}
    deterministic = _deterministic(used)
    found = []
    for module in sorted(trees):
        for line, target in used[module]:
            found += [f"{paths[module]}:{line}: {what}" for what in _offences(module, target, module in deterministic)]
        for line, name in _forbidden_names(trees[module]) if module != ADAPTER else ():
            if name != "import_module" or module not in BY_NAME:
                found.append(f"{paths[module]}:{line}: {name} belongs to {ADAPTER}")
    try:
        TopologicalSorter({module: [each.module for each in used[module]] for module in used}).prepare()
    except CycleError as error:
        first, second, *others = reversed(error.args[1])
        line = next(each.line for each in used[first] if each.module == second)
        found.append(f"{paths[first]}:{line}: a circle of imports: {' -> '.join([first, second, *others])}")
    return found


def _offences(module: str, target: str, deterministic: bool) -> Iterator[str]:
    top = target.partition(".")[0]
    if target.startswith("."):
        yield f"relative import of {target}"
    elif top in ("storage", "transport", "cli"):
        yield f"{target} is installed as raftcluster.{target}"
    elif top == "raftcluster":
        yield from _package_offences(module, target, deterministic)
    elif top in OWNERS:
        if not any(_within(module, owner) for owner in OWNERS[top].split()):
            yield f"{top} belongs to {OWNERS[top]}"
    elif top in UNPICKLERS:
        yield f"{top} is used nowhere: nothing is unpickled"
    elif top not in sys.stdlib_module_names:
        yield f"{top} has no owner"
    elif top == "importlib" and target not in ("importlib.metadata", "importlib.resources"):
        if module not in (ADAPTER, *BY_NAME):
            yield f"{target}: imports are to be seen in the syntax tree"
    elif (module in PURE_MODULES or deterministic) and top not in PURE_STDLIB:
        yield f"{top} in a file that must be pure"


def _package_offences(module: str, target: str, deterministic: bool) -> Iterator[str]:
    package, other = _package(module), _package(target)
    if _within(target, f"{NATIVE}."):
        return
    if target in PURE_MODULES or (target == FAILPOINTS and module not in PURE_MODULES and not deterministic):
        return
    if module in PURE_MODULES:
        yield f"a pure module imports {target}"
    elif module == "raftcluster":
        if other == "cli":
            yield f"the library imports {target}"
    elif package == "cli":
        if other != "cli" and target not in CLI_IMPORTS:
            yield f"cli imports {target}"
    elif deterministic and _home_of_machine(module) != _home_of_machine(target):
        yield f"a state machine imports {target}"
    elif _within(target, IMPORTERS) and not _within(module, IMPORTERS):
        yield f"{package} imports the importer {target}"
    elif package == other == "mail":
        yield from _mail_offences(module, target)
    elif package is None:
        yield f"a module at the top imports {target}"
    elif other not in (package, "internal", *PACKAGES[package].split()):
        yield f"{package} imports {target}"


def _mail_offences(module: str, target: str) -> Iterator[str]:
    feature = module.removeprefix("raftcluster.mail.").partition(".")[0]
    other = target.removeprefix("raftcluster.mail.").partition(".")[0]
    if module.startswith(IMPORTERS) and target == "raftcluster.mail.postfix.moving_in":
        return  # There is one editor of Postfix's settings.
    if feature in MAIL_FEATURES and other in MAIL_FEATURES and other not in (feature, *MAIL_FEATURES[feature].split()):
        yield f"{feature} imports {target}"


def _package(module: str) -> str | None:
    """The package below raftcluster in which a module lies; None beside them."""
    name = module.partition(".")[2].partition(".")[0]
    name = "testing" if name == "pytest_plugin" else name  # It lies outside, so that pytest starts without the package.
    return name if name in PACKAGES or name == "cli" else None


def _home_of_machine(module: str) -> str | None:
    """The package with a state machine in which a module lies; None if it lies in no such package."""
    return next((package for package in STATE_MACHINES.values() if _within(module, f"{package}.")), None)


def _deterministic(used: Mapping[str, list[Import]]) -> set[str]:
    """The state machines, and what each uses of its own package, at any depth."""
    found: set[str] = set()
    queue = [module for module in used if any(_within(module, machine) for machine in STATE_MACHINES)]
    while queue:
        module = queue.pop()
        if module not in found:
            found.add(module)
            home = _home_of_machine(module)
            queue += [each.module for each in used[module] if _home_of_machine(each.module) == home]
    return found


def _forbidden_names(tree: ast.Module) -> Iterator[tuple[int, str]]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute):
            name = node.attr
        elif isinstance(node, ast.Name):
            name = node.id
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            name = node.value
        else:
            continue
        if ENGINE_PRIVATE in name or (name in ("__import__", "import_module") and not isinstance(node, ast.Constant)):
            yield node.lineno, name.strip()


def _within(module: str, allowed: str) -> bool:
    """`a.b` and `a.b.c` are within `a.b.`; only `a.b` is within `a.b`."""
    return module == allowed.removesuffix(".") or (allowed.endswith(".") and module.startswith(allowed))
