"""The benchmarks' emulation of a slower disk delays each kind of sync, and no other write."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.support import slow_syncs
from benchmarks.throughput import cases
from tests.support.helpers import NEVER_SECONDS, PATIENCE_SECONDS

pytestmark = pytest.mark.slow

DELAY_MS = 100
PROGRAM = """
import mmap, os, time
plain = os.open("file", os.O_RDWR | os.O_CREAT)
durable = os.open("file", os.O_RDWR | os.O_DSYNC)
os.ftruncate(plain, 4096)
began = time.monotonic()
{call}
print(time.monotonic() - began)
"""
WRITES = ["os.write({}, b'x')", "os.writev({}, [b'x'])", "os.pwrite({}, b'x', 0)", "os.pwritev({}, [b'x'], 0)"]
SYNCS = ["os.fsync(plain)", "os.fdatasync(plain)", "mmap.mmap(plain, 0).flush()"]


def seconds_of(call: str, delay_ms: int, directory: Path) -> float:
    command = [sys.executable, "-c", PROGRAM.format(call=call)]
    environment = {**os.environ, **slow_syncs.variables(delay_ms)}
    return float(subprocess.check_output(command, cwd=directory, env=environment, timeout=PATIENCE_SECONDS))


@pytest.mark.parametrize("call", [*SYNCS, *(write.format("durable") for write in WRITES)])
def test_call_that_waits_for_the_disk_is_delayed(call: str, tmp_path: Path) -> None:
    assert seconds_of(call, DELAY_MS, tmp_path) >= DELAY_MS / 1000


def test_buffered_writes_are_not_delayed(tmp_path: Path) -> None:
    calls = "; ".join(write.format("plain") for write in WRITES)
    assert seconds_of(calls, int(NEVER_SECONDS * 1000), tmp_path) < NEVER_SECONDS
    assert (tmp_path / "file").read_bytes().startswith(b"xx\0")


def test_both_programs_get_the_same_delay_in_every_slow_case() -> None:
    delays = {layout.keywords["sync_delay_ms"] for case in cases.groups()["slow"] for layout in case.layouts}
    assert delays == {cases.SYNC_DELAY_MS}
