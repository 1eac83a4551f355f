"""Type checkers and programs find the same public names in `raftcluster`."""

from __future__ import annotations

import ast
from importlib import import_module
from pathlib import Path

import pytest

import raftcluster


@pytest.mark.slow
def test_type_checking_imports_match_the_runtime_exports() -> None:
    tree = ast.parse(Path(raftcluster.__file__).read_text())
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    homes = {alias.name: node.module for node in imports for alias in node.names if alias.asname == alias.name}
    assert sorted(homes) == sorted(raftcluster.__all__)
    assert raftcluster.backup.save is import_module(f"{homes.pop('backup')}.backup").save
    for name, module in homes.items():
        assert getattr(raftcluster, name) is getattr(import_module(str(module)), name), name
