"""The import rules that import-linter and Ruff cannot express, and proof that each check can fail."""

import ast
import sys
import tomllib
from collections.abc import Callable, Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

from tests.support import checkout

PURE_MODULES = (
    "raftcluster.errors",
    "raftcluster.internal.limits",
    "raftcluster.internal.utf8",
    "raftcluster.internal.retries.issuers",
    "raftcluster.codec",
    "raftcluster.internal.machines.all_rows",
    "raftcluster.machine",
    "raftcluster.internal.machines.feature_gate",
    "raftcluster.migration",
    "raftcluster.status",
    "raftcluster.internal.machines.machine_parts",
    "raftcluster.internal.machines.backward_scan",
    "raftcluster.internal.machines.history_limits",
    "raftcluster.internal.error_classes",
    "raftcluster.mail.trail",
)
PURE_STDLIB = frozenset(
    "__future__ abc array base64 binascii bisect collections contextlib copy dataclasses decimal enum fnmatch "
    "fractions functools hashlib heapq hmac ipaddress itertools json keyword math operator re string struct textwrap "
    "types typing unicodedata zlib".split()
)
STATE_MACHINES = {
    "raftcluster.config.machine": "raftcluster.config",
    "raftcluster.leases.machine": "raftcluster.leases",
    "raftcluster.mail.greylist.lists.machine": "raftcluster.mail.greylist",
    "raftcluster.mail.greylist.machine": "raftcluster.mail.greylist",
    "raftcluster.mail.quarantine.machine": "raftcluster.mail.quarantine",
    "raftcluster.membership.state.machine": "raftcluster.membership",
    "raftcluster.notifications.machine": "raftcluster.notifications",
}
"""Each state machine, with its package. Its results must be equal on every node, so it is pure, and so is all that it
uses of its package."""

CONTRACTS = tomllib.loads((checkout.ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
(OWNED,) = (each["forbidden_modules"] for each in CONTRACTS if each.get("source_modules") == ["raftcluster"])
"""The packages that pyproject.toml gives an owner."""
HOOKS = {f"raftcluster.internal.pyinstaller_hooks.hook-{package}" for package in ("raftcluster", "raftcluster.cli")}
"""PyInstaller reads these files. They are not in a package, so import-linter does not see them."""
ADAPTER = "raftcluster.consensus.pysyncobj_adapter"
BY_NAME = (
    "raftcluster.internal.lazy",
    "raftcluster.native",
    "raftcluster.lifecycle.app_module",
    "raftcluster.cli.command_table",
    "raftcluster.hosts.installation.own_wheel",
    "raftcluster.testing.recipes",
)
"""Modules that find others by their names: those in a table, those of the program under test or of --app, or the
engine's files for its wheel."""


class Library:
    """For each module, all that it imports, also in functions and for type checkers, and its names and strings."""

    def __init__(self, sources: Mapping[str, str]) -> None:
        self.imports: dict[str, set[str]] = {checkout.module_name(path): set() for path in sources}
        self.names: dict[str, set[str]] = {module: set() for module in self.imports}
        self.strings: dict[str, set[str]] = {module: set() for module in self.imports}
        for path, text in sources.items():
            self._read(checkout.module_name(path), ast.parse(text, path))

    def _read(self, module: str, tree: ast.Module) -> None:
        for node in ast.walk(tree):
            if isinstance(node, ast.Name):
                self.names[module].add(node.id)
            elif isinstance(node, ast.Attribute):
                self.names[module].add(node.attr)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                self.strings[module].add(node.value)
            elif isinstance(node, ast.Import):
                self.imports[module].update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                for alias in node.names:
                    deeper = f"{node.module}.{alias.name}"
                    self.imports[module].add(deeper if deeper in self.imports else str(node.module))


def is_within(module: str, package: str) -> bool:
    return f"{module}.".startswith(f"{package}.")


def impure_imports(library: Library) -> Iterator[str]:
    """Find where a pure module or a state machine could reach a clock, a random number or the world."""
    queue = [(module, module) for module in PURE_MODULES if module in library.imports]
    for machine, package in STATE_MACHINES.items():
        queue += [(module, package) for module in library.imports if is_within(module, machine)]
    seen = set(queue)
    while queue:
        module, package = queue.pop()
        for target in library.imports.get(module, ()):
            if target in PURE_MODULES or is_within(target, "raftcluster.native"):
                continue  # The C extension changes no result.
            if target == "raftcluster.internal.machines.confinement":
                continue  # It uses a thread-local value to pass on `has_safe_defaults`, which the log decides.
            if not is_within(target, package):
                if target.partition(".")[0] not in PURE_STDLIB and (module, target) != ("raftcluster.codec", "msgpack"):
                    yield f"{module} must be pure, but imports {target}"
            elif (target, package) not in seen:
                seen.add((target, package))
                queue.append((target, package))


def packages_without_owner(library: Library) -> Iterator[str]:
    """Find the foreign packages that no contract knows of."""
    for module, targets in library.imports.items():
        known = {"__future__", "PyInstaller"} if module in HOOKS else {"raftcluster", *OWNED, *sys.stdlib_module_names}
        for package in {target.partition(".")[0] for target in targets} - known:
            yield f"{module} imports {package}, which has no owner in pyproject.toml"


def hidden_imports(library: Library) -> Iterator[str]:
    """Find the imports by name, which no checker can follow, and the private names of the engine."""
    for module, names in library.names.items():
        if module == ADAPTER:
            continue
        for target in library.imports[module] - {"importlib.metadata", "importlib.resources"}:
            if is_within(target, "importlib") and module not in BY_NAME:
                yield f"{module} imports {target}, which belongs to {ADAPTER}"
        importers = {"__import__"} if module in BY_NAME else {"__import__", "import_module"}
        private = {name for name in names | library.strings[module] if "_SyncObj__" in name}
        for name in (names & importers) | private:
            yield f"{module} uses {name}, which belongs to {ADAPTER}"


def circles(library: Library) -> Iterator[str]:
    """Find a circle of modules. The contracts see only circles of whole packages."""
    try:
        TopologicalSorter(library.imports).prepare()
    except CycleError as error:
        yield f"these imports form a circle: {' -> '.join(reversed(error.args[1]))}"


Check = Callable[[Library], Iterator[str]]


@pytest.mark.slow
def test_library_has_no_forbidden_or_circular_imports() -> None:
    library = Library(checkout.sources(*checkout.LIBRARY))
    assert {*PURE_MODULES, *STATE_MACHINES, *BY_NAME, ADAPTER, *HOOKS} <= set(library.imports)
    checks = (impure_imports, packages_without_owner, hidden_imports, circles)
    assert [offence for check in checks for offence in check(library)] == []


@pytest.mark.slow
def test_import_linter_sees_every_folder() -> None:
    """It passes over a folder that has no `__init__.py`."""
    paths = [Path(path) for path in checkout.sources(*checkout.LIBRARY)]
    unseen = [path for path in paths if not (checkout.ROOT / path.with_name("__init__.py")).exists()]
    assert {checkout.module_name(str(path)) for path in unseen} == HOOKS


@pytest.mark.parametrize(
    ("check", "path", "source"),
    [
        (impure_imports, "raftcluster/internal/limits.py", "import os"),
        (impure_imports, "raftcluster/errors.py", "from raftcluster.internal.host import Host"),
        (impure_imports, "raftcluster/codec.py", "import raftcluster.internal.failpoints"),
        (impure_imports, "raftcluster/config/machine.py", "from time import time"),
        (impure_imports, "raftcluster/mail/greylist/machine/new.py", "import random"),
        (impure_imports, "raftcluster/mail/greylist/machine/new.py", "from raftcluster.config.rules import override"),
        (packages_without_owner, "raftcluster/node/node.py", "import requests"),
        (packages_without_owner, "raftcluster/consensus/guard.py", "import pysyncobj.node"),
        (packages_without_owner, "raftcluster/internal/pyinstaller_hooks/hook-raftcluster.py", "import lmdb"),
        (hidden_imports, "raftcluster/node/node.py", "import importlib"),
        (hidden_imports, "raftcluster/internal/lazy.py", "lmdb = __import__('lmdb')"),
        (hidden_imports, "raftcluster/node/node.py", "x = engine._SyncObj__raftCurrentTerm"),
        (hidden_imports, "raftcluster/node/node.py", "x = getattr(engine, '_SyncObj__quorum')"),
    ],
)
def test_import_checks_detect_forbidden_imports(check: Check, path: str, source: str) -> None:
    (offence,) = check(Library({path: source}))
    assert offence.startswith(checkout.module_name(path))


def test_indirect_impure_import_in_a_state_machine_is_detected() -> None:
    sources = {
        "raftcluster/membership/state/machine.py": "from raftcluster.membership.state.tables import put",
        "raftcluster/membership/state/tables.py": "from raftcluster.membership.state import records",
        "raftcluster/membership/state/records.py": "import secrets",
        "raftcluster/membership/reconciliation/reconciler.py": "import secrets",
    }
    assert list(impure_imports(Library(sources))) == [
        "raftcluster.membership.state.records must be pure, but imports secrets"
    ]


@pytest.mark.parametrize("place", ["", "if TYPE_CHECKING:\n    ", "def late():\n    "])
def test_import_cycle_is_detected(place: str) -> None:
    sources = {
        "raftcluster/node/a.py": "from raftcluster.node import b",
        "raftcluster/node/b.py": "from raftcluster.node.c import C",
        "raftcluster/node/c.py": f"{place}import raftcluster.node.a",
    }
    (offence,) = circles(Library(sources))
    assert "raftcluster.node.c -> raftcluster.node.a" in offence
