"""Modules can be imported under every name that the released documentation, examples and entry points gave them."""

from __future__ import annotations

import importlib
import json
import subprocess
import sys

import pytest

from raftcluster.internal.former_names import FORMER, FORMER_WITHIN, RENAMED
from tests.released.surface import MODULES, public_members
from tests.support.checkout import LIBRARY, ROOT, module_name, sources

TYPE_PATHS = json.loads((ROOT / "tests/released/type_paths.json").read_text())
"""Where the releases without `raftcluster.types` defined the types that their calls return, and the fields of each."""

EVERY_WAY = """
import {module}
for name in {names}:
    getattr({module}, name)
from {module} import {first} as direct
from {package} import {last} as module
assert module.{first} is direct is {module}.{first}
"""

MOVED = """
import inspect, pickle, sys, warnings
import raftcluster
from raftcluster import former_names

before = set(sys.modules), list(sys.meta_path), list(sys.path_hooks), list(sys.path)
former_names.register({"raftcluster.jobs.errors": "raftcluster.leases.machine"})
import raftcluster.jobs.errors
inspect.getmodule(inspect.currentframe())  # it looks at every module of the process
after = set(sys.modules), list(sys.meta_path), list(sys.path_hooks), list(sys.path)
assert after[0] - before[0] == {"raftcluster.jobs", "raftcluster.jobs.errors"}, "loaded before it is used"
assert after[1:] == before[1:]

from raftcluster.jobs.errors import LeaseHeld
from raftcluster.leases import machine
assert LeaseHeld is machine.LeaseHeld is raftcluster.LeaseHeld is raftcluster.jobs.errors.LeaseHeld
assert pickle.loads(b"craftcluster.jobs.errors\\nLeaseHeld\\n.") is LeaseHeld
assert inspect.getmodule(LeaseHeld) is machine
assert dir(raftcluster.jobs.errors) == dir(machine)

names = {}
exec("from raftcluster.jobs.errors import *", names)
assert names["LeaseHeld"] is LeaseHeld
try:
    from raftcluster.jobs.errors import nonsense
except ImportError as error:
    assert "nonsense" in str(error)
else:
    raise AssertionError("a name that the module does not have was imported")
"""

LIMITS = """
import sys
import raftcluster.limits

assert raftcluster.limits.RING_RESULTS == 65_536
assert not hasattr(raftcluster.limits, "NONSENSE")
assert "raftcluster.mail" not in sys.modules, "mail is loaded before one of its limits is asked for"

released = open("tests/released/limits_of_0.2.txt").read().split()
names = {}
exec("from raftcluster.limits import *", names)
for name in released:
    assert name in names, f"{name} has moved or is gone: say so in raftcluster/assembly/former_limits.py"
"""


def run(program: str) -> None:
    """Run the code in a new process, in which nothing is imported yet."""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("module", MODULES)
def test_released_module_paths_remain_importable(module: str) -> None:
    names = MODULES[module].split()
    package, _, last = module.rpartition(".")
    run(EVERY_WAY.format(module=module, names=names, first=names[0], package=package, last=last))


def test_old_and_new_import_paths_resolve_to_the_same_module() -> None:
    run(MOVED)


@pytest.mark.slow
def test_limit_constants_from_release_0_2_keep_their_import_path() -> None:
    run(LIMITS)


def test_public_return_types_stay_backward_compatible() -> None:
    for path, fields in TYPE_PATHS.items():
        module, _, name = path.rpartition(".")
        kind = getattr(importlib.import_module(module), name)
        assert set(fields) <= set(public_members(kind)), path


def test_legacy_module_paths_are_importable_in_a_fresh_interpreter() -> None:
    run("\n".join(f"import {former}" for names in FORMER_WITHIN.values() for former in names))


def test_import_aliases_exist_only_for_previously_released_paths() -> None:
    parents = {path.rpartition(".")[0] for path in (*MODULES, *TYPE_PATHS)}
    assert FORMER.keys() <= MODULES.keys() | parents, "a line that no released program needs"
    assert RENAMED.keys() <= TYPE_PATHS.keys(), "a line that no released program needs"
    hidden = {former.rsplit(".", levels)[0] for former in FORMER for levels in range(former.count("."))}
    hidden = hidden.union(*FORMER_WITHIN.values()) - {"raftcluster.internal", "raftcluster.server"}
    assert hidden.isdisjoint(module_name(path) for path in sources(*LIBRARY)), "a module or package is still there"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("correspondents", "Correspondents"),
        ("explanation", "explain"),
        ("record_file", "shown"),
        ("records_api", "Records"),
        ("remote_lists", "RemoteLists"),
        ("remote_records", "RemoteRecords"),
    ],
)
def test_greylist_module_paths_from_release_0_5_remain_importable(module: str, name: str) -> None:
    package = "raftcluster.mail.greylist"
    run(EVERY_WAY.format(module=f"{package}.{module}", names=[name], first=name, package=package, last=module))
