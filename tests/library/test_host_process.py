"""Whatever the program around a node or a worker does, a call works, ends by its deadline, or is refused with the cure.

`INTERRUPTS=20000 ./run test tests/library/test_host_process.py -k interrupts --timeout 1200` is the long run.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import raftcluster
from tests.library import host_programs
from tests.support.helpers import SEED, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

PROGRAMS = """interrupts fork chdir gevent_before_import gevent_after_import uvloop_policy cancellation full_executor
node_down node_paused busy_threads fork_in_c daemon signal_handlers destructors at_exit default_sigpipe
gevent_native_threads""".split()


@pytest.mark.parametrize("kind", ["node", "worker"])
@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.slow
def test_no_call_hangs(tmp_path: Path, program: str, kind: str) -> None:
    print(f"SEED={SEED}")
    raftcluster.init(tmp_path / "data", cluster="test", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    command = [sys.executable, host_programs.__file__, program, kind]
    done = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=host_programs.LONGEST_SECONDS + 20
    )
    assert done.returncode == 0, done.stderr
    if program == "at_exit":  # Python ignores the errors of code that runs so late.
        assert done.stdout.split() == ["atexit", "defer" if kind == "worker" else "degraded", "closed"], done.stderr
