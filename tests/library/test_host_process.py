"""Whatever the embedding process does, a call succeeds, ends by its deadline, or is rejected with a remedy.

The long run is:

    INTERRUPTS=20000 ./run test tests/library/test_host_process.py -k interrupts --timeout 1200
"""

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import raftcluster
from tests.library import host_programs
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.fork_server import ForkedChild
from tests.support.helpers import SEED, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

PROGRAMS = """fork chdir gevent_before_import gevent_after_import uvloop_policy cancellation full_executor
node_down node_paused busy_threads fork_in_c daemon signal_handlers destructors at_exit default_sigpipe
gevent_native_threads""".split()
# In Python 3.14, an interrupt can make `with lock:` keep its lock (CPython issue 148874), which no library survives.
if sys.version_info[:2] != (3, 14):
    PROGRAMS.append("interrupts")


@contextmanager
def running(folder: Path, program: str, kind: str, **variables: str) -> Iterator[Child]:
    """Start a program. Most of a node's cost is its imports, so it is forked unless they or its exit are the point."""
    arguments = [str(folder), program, kind]
    log = folder / f"{program}.log"
    env = {**os.environ, "PYTHONPATH": str(ROOT), **variables}
    if kind == "node" and not program.startswith(("gevent", "at_exit")):
        child = ForkedChild(program, ["tests.library.forked_host_programs", *arguments], log, env=env, pipes=True)
    else:
        child = Child(program, [sys.executable, "-m", host_programs.__name__, *arguments], log, env=env, pipes=True)
    try:
        yield child
    finally:
        child.kill()


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["node", "worker"])
@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.slow
def test_library_calls_do_not_hang_the_embedding_program(tmp_path: Path, program: str, kind: str) -> None:
    print(f"SEED={SEED}")
    raftcluster.init(tmp_path / "data", cluster="test", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    with ExitStack() as stack:
        variables = {}
        if kind == "worker":
            node = stack.enter_context(running(tmp_path, "serve", "node"))
            assert node.line(host_programs.LONGEST_SECONDS) == "ready"
            variables["NODE_PID"] = str(node.process.pid)
        child = stack.enter_context(running(tmp_path, program, kind, **variables))
        assert child.process.wait(host_programs.LONGEST_SECONDS + 20) == 0, child.log.read_text()
        if program == "at_exit":  # Python ignores the errors of code that runs so late.
            expected = ["atexit", "defer" if kind == "worker" else "degraded", "closed"]
            assert " ".join(child.rest()).split() == expected, child.log.read_text()
