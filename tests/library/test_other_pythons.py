"""The package runs on a Python that was built against an old C library, as conda-forge's is.

If it cannot be imported, it says why.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

OLD_BUILD = """
import fcntl, os, sys
for module in (fcntl, os):
    for name in dir(module):
        if "SEAL" in name or name.startswith(("MFD_", "memfd_")):
            delattr(module, name)
"""

NODE = """
import raftcluster
for name in raftcluster.__all__:
    getattr(raftcluster, name)
raftcluster.init(sys.argv[1], cluster="mail", node="mx1", listen=("127.0.0.1", int(sys.argv[2])))
with raftcluster.Node.open(sys.argv[1]) as node:
    node.config.set("relay", "mx1")
    assert node.config.get("relay") == "mx1"
"""

MEMORY_FILE = """
from raftcluster.transport.memory_file import memory_file
with memory_file("key", b"secret") as descriptor:
    assert os.readlink(f"/proc/self/fd/{descriptor}").startswith("/memfd:key")
    assert os.pread(descriptor, 99, 0) == b"secret"
    assert os.fstat(descriptor).st_mode & 0o777 == 0o600 and not os.get_inheritable(descriptor)
    try:
        os.pwrite(descriptor, b"x", 0)
    except PermissionError:
        sys.exit(0)
sys.exit("not sealed")
"""


def run(program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", program, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


@pytest.mark.slow
def test_node_runs_on_a_python_built_without_memfd(tmp_path: Path) -> None:
    done = run(OLD_BUILD + NODE, tmp_path / "node", *free_ports(1))
    assert done.returncode == 0, done.stderr


def test_in_memory_key_file_is_sealed_even_if_python_lacks_memfd_create() -> None:
    done = run(OLD_BUILD + MEMORY_FILE)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["from raftcluster import Node", "from raftcluster import backup"])
def test_import_error_includes_its_cause(statement: str) -> None:
    last = run(f"import asyncio, queue, time; del time.monotonic; {statement}").stderr.splitlines()[-1]
    assert last.startswith("ImportError: raftcluster.")
    assert "cannot be imported: module 'time' has no attribute" in last
