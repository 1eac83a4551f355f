"""PyInstaller freezes a node and a worker from the installed wheel, and needs no option for them."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.gateways import PROGRAMS
from tests.support import checkout
from tests.support.children import Child
from tests.support.helpers import free_ports
from tests.support.served import SECONDS
from tests.support.web_client import WebClient

pytestmark = pytest.mark.nightly(part="mail-hosts")

PYTHON = ("python=3.14", "libpython", "pip")


@pytest.fixture(scope="module")
def frozen(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of the frozen programs. The installation from which they were made is gone."""
    folder = tmp_path_factory.mktemp("frozen")
    for path in checkout.files():
        (folder / "source" / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout.ROOT / path, folder / "source" / path)
    shutil.copytree(checkout.ROOT / "tests/support", folder / "helpers/tests/support")
    variables = {"PYTHONPATH": str(folder / "helpers"), "CFLAGS": "-O0"}
    run = partial(subprocess.run, cwd=folder, env=os.environ | variables, check=True)
    # PyInstaller bundles libpython, which conda-forge does not have for 3.15.
    run(["micromamba", "create", "--yes", "--quiet", "--prefix=./python", "--channel=conda-forge", *PYTHON])
    python = folder / "python/bin/python"
    run([python, "-m", "pip", "install", "-qq", "--constraint=source/constraints.txt", "./source[web]", "pyinstaller"])
    for program, layout in (("frozen_node.py", "--onedir"), ("every_way.py", "--onefile")):
        run([python, "-m", "PyInstaller", "--log-level=WARN", layout, PROGRAMS / program])
    shutil.rmtree(folder / "python")
    return folder / "dist"


@pytest.fixture
def node_command(frozen: Path, tmp_path: Path) -> list[str]:
    return ["env", "-C", str(tmp_path), str(frozen / "frozen_node/frozen_node"), *map(str, free_ports(2))]


@pytest.fixture
def node(node_command: list[str], tmp_path: Path) -> Iterator[Child]:
    child = Child("the node", [*node_command, sys.executable], tmp_path / "node.log", pipes=True)
    yield child
    child.kill()


def test_pyinstaller_build_answers_web_and_worker_requests(frozen: Path, node: Child, tmp_path: Path) -> None:
    assert node.line(SECONDS) == "the extension is in use"
    command = [frozen / "every_way", tmp_path / "workers.sock", tmp_path / "data/control.sock"]
    worker = subprocess.run(command, input="frozen\n", capture_output=True, text=True, timeout=SECONDS)
    assert (worker.returncode, worker.stdout, worker.stderr) == (0, "frozen\n", "")
    web = WebClient(tmp_path / "data")
    for path in ("/", "/metrics", "/overview", "/report/1d"):
        assert web.get(path, web.token)[0] == 200, path
    assert "Traceback" not in node.log.read_text()


def test_bundled_node_requires_an_external_python_to_sign_certificates(node_command: list[str], tmp_path: Path) -> None:
    def refusal(*python: Path) -> str:
        done = subprocess.run([*node_command, *python], input="", capture_output=True, text=True, timeout=SECONDS)
        assert done.returncode == 1
        assert (
            "specify a Python interpreter that can import raftcluster: raftcluster.set_interpreter(PATH)" in done.stderr
        )
        return done.stderr

    assert "a node signs certificates in a separate Python process" in refusal()
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "empty"], check=True)
    assert "No module named 'raftcluster'" in refusal(tmp_path / "empty/bin/python")
