"""Type checkers and programs find the same public names in `raftcluster`."""

from __future__ import annotations

import ast
import importlib.util
import py_compile
from importlib import import_module
from pathlib import Path

import pytest

import raftcluster
import raftcluster.testing


@pytest.mark.slow
def test_type_checking_imports_match_the_runtime_exports() -> None:
    tree = ast.parse(Path(raftcluster.__file__).read_text())
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    homes = {alias.name: node.module for node in imports for alias in node.names if alias.asname == alias.name}
    assert sorted(homes) == sorted(raftcluster.__all__)
    assert raftcluster.backup.save is import_module(f"{homes.pop('backup')}.backup").save
    for name, module in homes.items():
        assert getattr(raftcluster, name) is getattr(import_module(str(module)), name), name


def test_exports_are_found_without_the_source_file(tmp_path: Path) -> None:
    """A frozen application has only the compiled module."""
    compiled = py_compile.compile(raftcluster.testing.__file__, str(tmp_path / "testing.pyc"))
    spec = importlib.util.spec_from_file_location("frozen", compiled)
    frozen = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(frozen)
    assert frozen.__all__ == ["Cluster", "NotReplayed", "ReplicasDiffer"]
    assert frozen.Cluster is import_module("raftcluster.testing.cluster").Cluster
    assert not hasattr(frozen, "Clustre")
