"""Type checkers and programs find the same public names in `raftcluster`."""

import ast
from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest

import raftcluster
import raftcluster.testing


@pytest.mark.slow
@pytest.mark.parametrize("package", [raftcluster, raftcluster.testing])
def test_type_checking_imports_match_the_runtime_exports(package: ModuleType) -> None:
    tree = ast.parse(Path(package.__file__).read_text())
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    homes = {alias.name: node.module for node in imports for alias in node.names if alias.asname == alias.name}
    submodules = {name for name, module in homes.items() if module == package.__name__}
    assert homes.keys() - submodules == set(package.__all__) - {"backup"}
    for name, module in homes.items():
        expected = import_module(f"{module}.{name}") if name in submodules else getattr(import_module(module), name)
        assert getattr(package, name) is expected, name
