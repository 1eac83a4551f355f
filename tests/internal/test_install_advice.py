"""The advice for missing libraries, which must never make an installer look for raftcluster in a package index."""

import re
import shlex
import sys
import tomllib

import pytest

from raftcluster.internal.system import install_advice
from tests.support import checkout

BY_NAME = re.compile(r"""\b(?:pip3?|pipx|uv tool|uv|poetry) (?:install|add)(?: -\S+)* ["']?raftcluster\b(?![^\n]*@)""")


@pytest.mark.parametrize("extra", install_advice.EXTRA_REQUIREMENTS)
def test_suggested_command_installs_the_optional_dependencies(extra):
    project = tomllib.loads((checkout.ROOT / "pyproject.toml").read_text())["project"]
    command = shlex.split(install_advice.extra_remedy(extra).partition(": ")[2])
    assert command == [sys.executable, "-m", "pip", "install", *project["optional-dependencies"][extra]]


@pytest.mark.parametrize(("has_uv", "expected"), [(True, "uv pip install --python"), (False, "-m ensurepip && ")])
def test_suggested_command_uses_uv_or_ensurepip_if_pip_is_missing(has_uv, expected, tmp_path, monkeypatch):
    monkeypatch.setattr(install_advice, "is_installed", lambda project: False)
    monkeypatch.setenv("PATH", str(tmp_path))
    if has_uv:
        (tmp_path / "uv").touch(0o755)
    assert expected in install_advice.extra_remedy("web")


@pytest.mark.slow
def test_code_and_docs_never_install_raftcluster_from_a_package_index():
    assert BY_NAME.search("python -m pip install -U 'raftcluster[web]'")
    paths = [each for each in checkout.files() if each.suffix in (".py", ".md", ".sh") and each.parts[0] != "tests"]
    assert [path for path in paths if BY_NAME.search((checkout.ROOT / path).read_text())] == []
