"""A fixture for costly files that all workers of a run share."""

import fcntl
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

MakeOnce = Callable[[str, Callable[[Path], object]], Path]


@pytest.fixture(scope="session")
def make_once(tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> MakeOnce:
    """`make_once(name, fill)` returns a folder that the first worker to ask has filled. Tests must not change it."""
    own = tmp_path_factory.getbasetemp()
    shared = own.parent if hasattr(pytestconfig, "workerinput") else own

    def folder(name: str, fill: Callable[[Path], object]) -> Path:
        link = shared / name
        with (shared / f"{name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not link.exists():
                filled = Path(tempfile.mkdtemp(prefix=name, dir=shared))
                fill(filled)
                link.symlink_to(filled)
        return link.resolve()

    return folder
