"""`raftcluster setup` prompts for missing arguments on a terminal, and `push --check` changes nothing."""

import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.commands import run
from tests.support.helpers import eventually

COMMAND = [sys.executable, "-m", "raftcluster.cli"]


@pytest.mark.slow
def test_setup_prompts_for_hosts_on_a_terminal(tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    words = [*COMMAND, "-C", str(tmp_path), "setup", "--name", "mail"]
    process = subprocess.Popen(words, stdin=theirs, stdout=theirs, stderr=theirs)
    os.close(theirs)
    os.set_blocking(ours, False)
    output = bytearray()

    def has_printed(what: bytes) -> bool:
        try:
            output.extend(os.read(ours, 4096))
        except OSError:  # There is no output yet, or the process has exited.
            pass
        return what in output

    eventually(lambda: has_printed(b"empty: discover them"), what="it asks for hosts")
    os.write(ours, b"no|host\n")
    eventually(lambda: has_printed(b"error: "), what="it looks at what was typed")
    assert process.wait(60) == 4
    assert b"no|host" in output
    os.close(ours)


def test_setup_without_hosts_or_a_terminal_is_a_usage_error() -> None:
    done = subprocess.run([*COMMAND, "setup"], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 2
    assert "name a HOST" in done.stderr


def test_push_rejects_the_check_and_remove_flags_together(tmp_path: Path) -> None:
    done = run(tmp_path, "push", "--remove", "--check", "127.0.0.1:1")
    assert done.returncode == 2
    assert "--check cannot preview --remove" in done.stderr
