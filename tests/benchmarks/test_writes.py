"""`python -m benchmarks` measures greylist writes with only the library, and leaves nothing behind."""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

import raftcluster
from benchmarks import writes
from benchmarks.__main__ import build_parser
from benchmarks.support.paths import ROOT
from raftcluster import Verdict
from tests.support.helpers import NEVER_SECONDS, eventually

ABSENT = ("psutil", "pytest", "trustme", "hypothesis", "rich", "tests")


@pytest.fixture
def download(tmp_path):
    """A folder with the benchmarks, in which the libraries of the tests cannot be imported."""
    folder = tmp_path / "download"
    shutil.copytree(ROOT / "benchmarks", folder / "benchmarks", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "pyproject.toml", folder)
    (tmp_path / "sitecustomize.py").write_text(f"import sys\nsys.modules.update(dict.fromkeys({ABSENT}))\n")
    return folder


@contextmanager
def started(download, *arguments):
    environment = {**os.environ, "PYTHONPATH": str(download.parent), "PATH": os.defpath}
    command = [sys.executable, "-m", "benchmarks", *arguments]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, cwd=download, env=environment, text=True, process_group=0, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def run(download, *arguments):
    with started(download, *arguments) as process:
        output, errors = process.communicate(timeout=240)
    assert "Traceback" not in errors
    return process.returncode, output, errors


@pytest.mark.slow
def test_table_is_measured_with_only_the_library(download, tmp_path):
    data = tmp_path / "new" / ("too long for a socket " * 5)
    code, output, errors = run(download, "--seconds", "0.1", "--directory", data)
    assert code == 0, errors
    head, _, *rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in re.findall(r"(?m)^\|.*", output)]
    assert head == ["Call", "Caller", "Concurrency", "Writes/s", "Median", "p99"]
    calls = ["`check`", "`acheck`", "`check_many`"]
    assert [row[:2] for row in rows] == [[call, caller] for caller in ("in a worker", "on the node") for call in calls]
    for row in rows:
        _, median, p99 = (float(cell.removesuffix(" ms").replace(",", "")) for cell in row[3:])
        assert 0 < median <= p99
    assert "3,000 sender domains, 2,000 recipients" in output
    assert re.search(r"all [1-9][\d,]* checks", output)
    assert re.findall(r"(`\w+`) \d+\.\d\d \(", output) == calls
    assert re.search(r" [1-9][\d,]* lookups", output)
    assert re.search(r"Disk: .*\d ms for a sync", output)
    assert re.search(rf"C extension: \**{re.escape(raftcluster.EXTENSION_STATE)}", output)
    assert list(data.iterdir()) == []


@pytest.mark.nightly
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_leaves_no_process_or_data(download, tmp_path, number):
    data = tmp_path / "data"
    with started(download, "--seconds", str(NEVER_SECONDS), "--directory", data) as process:
        eventually(lambda: list(data.glob("*/mx3/control.sock")), what="the third node runs")
        children = psutil.Process(process.pid).children(recursive=True)
        os.killpg(process.pid, number)  # A terminal also signals the whole group.
        _, errors = process.communicate(timeout=120)
    assert process.returncode == 128 + number, errors
    assert "Traceback" not in errors
    assert len(children) >= 2
    assert not [child for child in children if child.is_running()]
    assert list(data.iterdir()) == []


@pytest.mark.slow
def test_installed_library_is_preferred_to_the_sources_in_the_download(download):
    # After `pip install .`, the sources have no C extension, and the installed package is in a folder of `sys.path`.
    (download / "raftcluster").mkdir()
    (download / "raftcluster/__init__.py").write_text("raise SystemExit('the sources were imported')")
    (download.parent / "raftcluster").symlink_to(Path(raftcluster.__file__).parent)
    _, _, errors = run(download, "--directory", "benchmarks/README.md")
    assert errors.startswith("The benchmark failed")


@pytest.mark.slow
def test_suite_prefers_the_checkout_to_an_installed_package_named_tests(tmp_path):
    # Some distributions install their own tests under this name.
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/__init__.py").touch()
    command = [
        sys.executable,
        "-m",
        "benchmarks",
        "--from",
        "benchmarks/samples/performance.json",
        "--directory",
        tmp_path,
    ]
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stderr
    assert "`serve`" in done.stdout


@pytest.mark.slow
def test_named_case_says_how_to_install_missing_modules(download):
    code, _, errors = run(download, "serve", "--rounds", "1")
    assert code == 3
    assert "psutil" in errors
    (command,) = (line for line in errors.splitlines() if f"pip install -e {download} " in line)
    assert "psutil" in command
    assert "./run bench serve --rounds 1" in errors


@pytest.mark.slow
def test_file_in_place_of_the_directory_is_an_error(download):
    code, _, errors = run(download, "--directory", "benchmarks/README.md")
    assert code == 1
    assert "--directory must be" in errors


@pytest.mark.parametrize("seconds", ["0", "-1", "nan", "inf", "soon"])
def test_seconds_must_be_a_positive_number(seconds, capsys):
    with pytest.raises(SystemExit, match="2"):
        build_parser().parse_args([f"--seconds={seconds}"])
    assert "must be a positive number" in capsys.readouterr().err


def test_directory_in_memory_is_pointed_out():
    assert "**The directory is on tmpfs" in writes.describe_disk(Path("/dev/shm"))


def stats(records=3, deferred=4):
    return {"records": records, "nodes": {"mx3": {"deferred": deferred, "passed": 1}}}


@pytest.mark.parametrize(
    ("failed", "last", "message"),
    [
        (1, stats(), "1 of 6 checks"),
        (0, stats(records=2), "5 checks and 2 records"),
        (0, stats(records=4), "5 checks and 4 records"),
        (0, stats(deferred=3), "4 checks and 3 records"),
    ],
)
def test_failed_checks_and_wrong_counts_at_one_node_fail_the_run(failed, last, message):
    writes.verify(Counter({"defer": 4, "pass": 1}), [stats()] * 3)
    with pytest.raises(writes.Failure, match=message):
        writes.verify(Counter({"defer": 4, "pass": 1, "failed": failed}), [stats(), stats(), last])


def test_verdict_that_the_cluster_has_not_decided_is_no_write():
    tally = writes.Tally(seconds=1)
    tally.record(0, Verdict("defer", "new"), Verdict("pass", "waited"), Verdict("defer", "new", degraded=True))
    assert (tally.rate, tally.outcomes["failed"]) == (2, 1)


def test_making_the_mail_is_not_measured(monkeypatch):
    """Here each mail takes a second to make, and each list a second to check. The prepared mail runs out twice."""
    clock = SimpleNamespace(now=0)

    def take(count):
        clock.now += count
        return [("192.0.2.7", None, "anna@example.net", "ben@example.org")] * count

    def check_many(mails):
        clock.now += 1
        return [Verdict("defer", "new")] * len(mails)

    monkeypatch.setattr(writes, "time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr(writes, "gc", SimpleNamespace(freeze=lambda: None))
    monkeypatch.setattr(writes, "PREPARED_MAILS", 2 * writes.LIST_SIZE)
    caller = SimpleNamespace(greylist=SimpleNamespace(check_many=check_many))
    load = writes.Load(caller, SimpleNamespace(take=take), SimpleNamespace(signal=0, check=lambda: None))
    tally = load.measure(writes.Load.in_lists, 5)
    assert (tally.seconds, tally.rate) == (5, writes.LIST_SIZE)
