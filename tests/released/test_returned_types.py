"""Every type that a public call returns has a public import path."""

import ast
import inspect
import subprocess
import sys

import pytest

from raftcluster import types
from tests.released.returned_types import classes_of_parts, exported_elsewhere, reachable_types
from tests.released.surface import recorded

WITHOUT_MAIL = """
import sys
import raftcluster

packages = {f"raftcluster.{name}" for name in "config mail membership node notifications types".split()}
assert packages.isdisjoint(sys.modules)
before = set(sys.modules)
raftcluster.types
assert [name for name in set(sys.modules) - before if name.startswith("raftcluster")] == ["raftcluster.types"]
from raftcluster.types import ConfigVersion, Member
assert "raftcluster.mail" not in sys.modules
"""


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_types_module_exports_all_return_types_not_exported_elsewhere() -> None:
    elsewhere = exported_elsewhere()
    returned = reachable_types(classes_of_parts() | elsewhere)
    exported = [getattr(types, name) for name in types.__all__]
    missing = {kind: path for kind, path in returned.items() if kind not in [*exported, *elsewhere.values()]}
    assert missing == {}, "Add these to raftcluster/types.py, or make the members that lead to them private."
    released = recorded()
    new = [getattr(types, name) for name in types.__all__ if f"raftcluster.types.{name}" not in released]
    assert [kind for kind in new if kind not in returned] == [], "No public call returns these."


def test_static_type_exports_match_the_runtime_exports() -> None:
    imports = [node for node in ast.walk(ast.parse(inspect.getsource(types))) if isinstance(node, ast.ImportFrom)]
    declared = {alias.asname: node.module for node in imports for alias in node.names if alias.asname}
    assert declared == {name: getattr(types, name).__module__ for name in types.__all__}


def test_types_are_imported_on_first_use() -> None:
    done = subprocess.run([sys.executable, "-c", WITHOUT_MAIL], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
