"""A download without git has the same files as a clone, whatever has been built in it."""

import shutil

import pytest

from tests.support import checkout

BUILT = (
    ".venv/lib/site.py",
    "build/site/index.md",
    "dist/raftcluster.deb",
    "docs/reference/cli.md",
    "docs/reference/python/node.md",
    "raftcluster.egg-info/PKG-INFO",
    "raftcluster/native/extension.cpython-315-x86_64-linux-gnu.so",
    "tests/__pycache__/conftest.pyc",
)


@pytest.mark.slow
def test_built_files_are_not_listed_in_a_download_without_git(tmp_path):
    for name in [*checkout.files(), *BUILT]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    shutil.copy(checkout.ROOT / ".gitignore", tmp_path)
    assert checkout.files(tmp_path) == checkout.files()
