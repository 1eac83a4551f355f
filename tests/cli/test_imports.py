"""A command imports only what it uses, because imports are most of its running time."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.builders import make_control_server
from tests.support.clusters import Cluster
from tests.support.commands import run

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LIST_MODULES = """
import sys
from raftcluster.cli.main import main
code = main(sys.argv[1:], standalone_mode=False)
print(code or 0, *sys.modules, file=sys.stderr)
"""
NODE = (
    "cryptography lmdb pysyncobj rich importlib.metadata raftcluster.assembly.node raftcluster.consensus "
    "raftcluster.lifecycle raftcluster.mail raftcluster.membership raftcluster.storage raftcluster.transport"
)
"""Packages that a command does not need in order to ask a running node about the cluster or its configuration."""
FEATURES = "raftcluster.config raftcluster.leases raftcluster.notifications raftcluster.objects"
CLIENT = "asyncio msgpack raftcluster.calls raftcluster.node raftcluster.assembly"
SHARED = {"main", "command_table", "common", "output"}
"""The modules of the command line that every command imports."""


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The data directory of a running node."""
    with (
        Cluster(tmp_path_factory.mktemp("imports"), 1) as cluster,
        closing(make_control_server(cluster.nodes[0], cluster.path(0) / "control.sock")) as server,
    ):
        server.start()
        assert run(cluster.path(0), "config", "set", "a/b", "1").returncode == 0
        yield cluster.path(0)


@pytest.mark.parametrize(
    ("command", "own_modules", "unused"),
    [
        ("--version", "", f"{NODE} {FEATURES} {CLIENT}"),
        ("--help", "", f"{NODE} {FEATURES} {CLIENT}"),
        ("health", "health no_answer", f"{NODE} {FEATURES}"),
        ("members", "members", f"{NODE} {FEATURES}"),
        ("status", "status no_answer status_screen step_lines", f"{NODE} {FEATURES}"),
        ("config get a/b", "config listing", NODE),
    ],
    ids=["version", "help", "health", "members", "status", "config"],
)
def test_cli_commands_do_not_import_unneeded_modules(
    directory: Path, command: str, own_modules: str, unused: str
) -> None:
    words = [sys.executable, "-c", LIST_MODULES, "-C", str(directory), *command.split()]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=True)
    code, *modules = done.stderr.split()
    assert code in ("0", "1"), done.stderr
    assert done.stdout, done.stderr  # `health` may warn about the test's host.
    assert [package for package in unused.split() if package in modules] == []
    prefix = "raftcluster.cli."
    assert {each.removeprefix(prefix) for each in modules if each.startswith(prefix)} == {*SHARED, *own_modules.split()}


def test_core_submodules_are_accessible_as_package_attributes() -> None:
    program = "import raftcluster as r; r.status.NodeStatus, r.codec.pack, r.machine.Tables, r.migration.Migration"
    subprocess.run([sys.executable, "-c", program], timeout=60, check=True)
