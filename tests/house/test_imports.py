"""The import rules of docs/contributing/architecture.md, checked over the syntax trees; and that the check can fail."""

from __future__ import annotations

import pytest

from tests.support import checkout
from tests.support.import_rules import (
    CLI_IMPORTS,
    OWNERS,
    PACKAGES,
    PURE_MODULES,
    STATE_MACHINES,
    module_name,
    violations,
)

FORBIDDEN = [
    ("raftcluster/internal/limits.py", "import os", "os in a file that must be pure"),
    (
        "raftcluster/errors.py",
        "from raftcluster.internal.host import Host",
        "a pure module imports raftcluster.internal.host",
    ),
    (
        "raftcluster/internal/host.py",
        "from raftcluster.node.node import Node",
        "internal imports raftcluster.node.node",
    ),
    ("raftcluster/__init__.py", "from raftcluster.cli.main import main", "the library imports raftcluster.cli.main"),
    ("raftcluster/node/node.py", "from raftcluster.cli.main import main", "node imports raftcluster.cli.main"),
    ("raftcluster/node/node.py", "import requests", "requests has no owner"),
    ("raftcluster/node/node.py", "from .status import node_status", "relative import"),
    ("raftcluster/node/node.py", "def load():\n    import pickle", "pickle is used nowhere"),
    ("raftcluster/node/node.py", "import importlib", "importlib: imports are to be seen"),
    ("raftcluster/node/node.py", "lmdb = __import__('lmdb')", "__import__ belongs to"),
    ("raftcluster/internal/former_names.py", "lmdb = __import__('lmdb')", "__import__ belongs to"),
    ("raftcluster/node/node.py", "import storage.log", "storage.log is installed as raftcluster.storage.log"),
    ("raftcluster/node/node.py", "x = engine._SyncObj__raftCurrentTerm", "_SyncObj__raftCurrentTerm belongs to"),
    ("raftcluster/node/node.py", "x = getattr(engine, '_SyncObj__quorum')", "_SyncObj__quorum belongs to"),
    ("raftcluster/consensus/guard.py", "import pysyncobj.node", "pysyncobj has no owner"),
    ("raftcluster/consensus/replica.py", "from raftcluster import Node", "consensus imports raftcluster"),
    (
        "raftcluster/consensus/replica.py",
        "from raftcluster.config.api import Config",
        "consensus imports raftcluster.config.api",
    ),
    (
        "raftcluster/mail/greylist/api.py",
        "from raftcluster.mail.quarantine.api import Quarantine",
        "greylist imports raftcluster.mail.quarantine.api",
    ),
    ("raftcluster/mail/greylist/api.py", "import raftcluster.mail.greylist.importers.move", "imports the importer"),
    ("raftcluster/leases/api.py", "import raftcluster.config.rules", "leases imports"),
    ("raftcluster/mail/greylist/machine/files.py", "import os", "os in a file that must be pure"),
    (
        "raftcluster/mail/greylist/machine/machine.py",
        "from raftcluster.config.rules import override",
        "a state machine imports",
    ),
    (
        "raftcluster/mail/greylist/machine/machine.py",
        "from raftcluster.internal.host import Host",
        "a state machine imports raftcluster.internal.host",
    ),
    (
        "raftcluster/codec.py",
        "from raftcluster.internal import failpoints",
        "a pure module imports raftcluster.internal.failpoints",
    ),
    (
        "raftcluster/membership/machine.py",
        "from raftcluster.internal import failpoints",
        "imports raftcluster.internal.failpoints",
    ),
    (
        "raftcluster/internal/failpoints.py",
        "from raftcluster.node.node import Node",
        "internal imports raftcluster.node.node",
    ),
    ("raftcluster/mail/greylist/machine/rules.py", "import random", "random in a file that must be pure"),
    ("raftcluster/config/machine.py", "from time import time", "time in a file that must be pure"),
    ("raftcluster/membership/machine.py", "import uuid", "uuid in a file that must be pure"),
    (
        "raftcluster/membership/joining/join.py",
        "from raftcluster.hosts.search import discover",
        "membership imports raftcluster.hosts.search",
    ),
    (
        "storage/log.py",
        "from raftcluster.transport.frames import Frame",
        "storage imports raftcluster.transport.frames",
    ),
    ("storage/tables.py", "import lmdb", "lmdb belongs to raftcluster.storage.environment"),
    ("transport/mesh.py", "import socket", "socket belongs to raftcluster.transport.sockets"),
    ("transport/mesh.py", "from raftcluster.storage.ports import Entry", "transport imports raftcluster.storage.ports"),
    ("cli/status.py", "from raftcluster.storage.directory import DataDirectory", "cli imports raftcluster.storage"),
    ("cli/status.py", "import cryptography", "cryptography belongs to"),
]

ALLOWED = [
    ("raftcluster/codec.py", "import msgpack\nfrom raftcluster.internal import limits"),
    ("raftcluster/node/node.py", "import threading\nfrom raftcluster.consensus.replica import Replica"),
    (
        "raftcluster/consensus/pysyncobj_adapter.py",
        "import importlib.util\nx = '_SyncObj__quorum'",
    ),
    ("raftcluster/consensus/replica.py", "from raftcluster.storage.overlay import Overlay\nimport time"),
    (
        "raftcluster/internal/former_names.py",
        "from importlib import import_module\nrules = import_module('raftcluster.internal.limits')",
    ),
    ("raftcluster/mail/greylist/api.py", "import os\nfrom raftcluster.internal.host import Host"),
    ("raftcluster/mail/greylist/machine/machine.py", "from raftcluster.mail import trail"),
    ("raftcluster/membership/joining/join.py", "from raftcluster.transport.certificates import Token"),
    ("storage/log.py", "from raftcluster.internal import failpoints"),
    ("storage/environment.py", "import lmdb\nimport os"),
    ("transport/tls.py", "import ssl\nfrom raftcluster.transport.certificates import Token"),
    ("cli/main.py", "import click\nfrom raftcluster import Node\nfrom raftcluster.assembly.client import Client"),
]


def test_the_library_obeys_its_import_rules() -> None:
    library = checkout.sources(*checkout.LIBRARY)
    assert len(library) > 10
    assert violations(library) == []


@pytest.mark.parametrize(("path", "source", "offence"), FORBIDDEN)
def test_a_forbidden_import_is_found(path: str, source: str, offence: str) -> None:
    (found,) = violations(_modules() | {path: source})
    assert found.startswith(f"{path}:")
    assert offence in found


@pytest.mark.parametrize(("path", "source"), ALLOWED)
def test_an_allowed_import_is_not(path: str, source: str) -> None:
    assert violations(_modules() | {path: source}) == []


def test_modules_used_by_a_state_machine_must_be_pure_too() -> None:
    tree = {
        "raftcluster/membership/machine.py": "from raftcluster.membership.tables import put",
        "raftcluster/membership/tables.py": "from raftcluster.membership import records",
        "raftcluster/membership/records.py": "import secrets",
        "raftcluster/membership/reconciler.py": "import secrets",
    }
    assert violations(tree) == ["raftcluster/membership/records.py:1: secrets in a file that must be pure"]


def test_every_rule_names_something_that_exists() -> None:
    modules = {module_name(path) for path in checkout.sources(*checkout.LIBRARY)}
    owners = {owner.removesuffix(".") for each in OWNERS.values() for owner in each.split()}
    packages = {f"raftcluster.{name}" for package, below in PACKAGES.items() for name in (package, *below.split())}
    assert {
        *owners,
        *packages,
        *CLI_IMPORTS,
        *(each.removesuffix(".") for each in STATE_MACHINES),
        *PURE_MODULES,
    } - modules == set()


def _modules() -> dict[str, str]:
    """An empty file for each file of the library: imports of its modules are found, and offend in nothing."""
    return dict.fromkeys(checkout.sources(*checkout.LIBRARY), "")


def test_packages_form_no_cycle() -> None:
    """Each package imports only packages that stand above it in the table."""
    order = list(PACKAGES)
    for position, package in enumerate(order):
        assert set(PACKAGES[package].split()) <= set(order[:position]), package


@pytest.mark.parametrize("package", list(PACKAGES)[: list(PACKAGES).index("mail")])
@pytest.mark.parametrize("place", ["", "if TYPE_CHECKING:\n    ", "def late():\n    "])
def test_nothing_below_mail_may_import_it(package: str, place: str) -> None:
    path = "raftcluster/extension.py" if package == "extension" else f"raftcluster/{package}/new.py"
    (found,) = violations({path: f"{place}from raftcluster.mail.greylist.api import Greylist"})
    assert found.endswith(f"{package} imports raftcluster.mail.greylist.api")


@pytest.mark.parametrize("place", ["", "if TYPE_CHECKING:\n    ", "def late():\n    "])
def test_a_circle_of_imports_is_found(place: str) -> None:
    tree = {
        "raftcluster/node/a.py": "from raftcluster.node import b",
        "raftcluster/node/b.py": "from raftcluster.node.c import C",
        "raftcluster/node/c.py": f"{place}import raftcluster.node.a",
    }
    (found,) = violations(tree)
    assert "a circle of imports" in found and "raftcluster.node.c -> raftcluster.node.a" in found
