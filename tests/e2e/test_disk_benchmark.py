"""The benchmark of the disk, at a small size. Its loop device needs root."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.support.paths import ROOT


@pytest.mark.nightly
def test_disk_benchmark_reports_the_amount_of_data_written(tmp_path: Path) -> None:
    options = "--triplets 5000 --runs 0.01 --due-in 0 --settle 0 --rate 50 --seconds 2 --then crash"
    seed = os.environ.get("SEED", "1")
    command = [sys.executable, "-m", "benchmarks.disk", str(tmp_path), "--seed", seed, *options.split()]
    output = subprocess.check_output(command, cwd=ROOT, text=True, timeout=240)
    print(output)

    rows = {words[0]: words for words in map(str.split, output.splitlines())}
    total = dict(zip(rows["seconds"], rows["total"], strict=True))
    assert int(total["checks"]) > 0
    assert int(total["wrong"]) <= int(total["late"])  # A machine that stalls may cause degraded answers.
    assert float(total["write_kB"]) > 0
    assert "37 triplets fall due" in output
    assert "mx1 decides" in output
    assert str(tmp_path) not in Path("/proc/mounts").read_text()
