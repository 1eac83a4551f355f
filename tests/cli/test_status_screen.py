"""`status --watch` in a terminal."""

import os
import pty
import subprocess
import termios
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import raftcluster
from tests.support.helpers import eventually, free_ports
from tests.support.served import program

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def test_status_watch_fits_the_terminal_and_survives_a_node_restart(tmp_path: Path) -> None:
    def shows(text: bytes) -> bool:
        with suppress(BlockingIOError):
            seen.extend(os.read(terminal, 65_536))
        return text in seen.rpartition(b"\x1b[H")[2]

    raftcluster.init(tmp_path, cluster="test", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    seen, (terminal, device) = bytearray(), pty.openpty()
    termios.tcsetwinsize(device, (8, 60))
    os.set_blocking(terminal, False)
    command = [*program(), "-C", tmp_path, "status", "--watch"]
    with ExitStack() as stack:
        stack.callback(os.close, terminal)
        stack.callback(os.close, device)
        with raftcluster.Service(tmp_path, policy="inet:127.0.0.1:0", ready_seconds=60):
            environment = {**os.environ, "LINES": "", "COLUMNS": ""}
            watch = stack.enter_context(subprocess.Popen(command, stdout=device, env=environment))
            stack.callback(watch.kill)
            eventually(lambda: shows(b"this node"))
        eventually(lambda: shows(b"CRITICAL"))
        with raftcluster.Service(tmp_path, policy="inet:127.0.0.1:0", ready_seconds=60):
            eventually(lambda: shows(b"this node"))
        watch.terminate()
        eventually(lambda: shows(b"\x1b[?1049l"))
        assert watch.wait(60) == 0
    assert max(screen.count(b"\n") for screen in seen.split(b"\x1b[H")) == 7
