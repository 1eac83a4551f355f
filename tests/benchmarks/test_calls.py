"""The benchmark of all calls has a case for each call and command, and forms its ratios correctly."""

import subprocess
import sys
from operator import attrgetter

import pytest

from benchmarks.calls import cases, report
from benchmarks.calls.application import OBJECTS
from benchmarks.calls.site import object_calls
from benchmarks.calls.timing import Timing
from benchmarks.support.paths import ROOT
from raftcluster.testing import Cluster
from tests.library.public_calls import calls_of


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_every_call_and_command_has_a_case_or_a_reason():
    with Cluster(1, *OBJECTS.values(), replay=False) as cluster:
        node = cluster[0]
        methods = {path: attrgetter(path)(node) for path in calls_of(node)}
        for path in object_calls():
            kind, name = path.split(".")
            methods[path] = getattr(OBJECTS[kind](node), name)
        assert [path for path in cases.public_calls(node) if cases.case_of(path, methods[path]) is None] == []
    assert cases.CALLS.keys() - {cases.LARGE_READ} <= methods.keys()
    assert set(cases.public_commands()) == cases.COMMANDS.keys()


def test_ratios_compare_each_call_with_its_reference():
    timings = {
        ("tasks", "config.set", 1): Timing(4, beside=1),
        ("worker", "config.set", 1): Timing(4, beside=2),
        ("worker", "config.set", 10): Timing(40),
        ("worker", "greylist.check_many", 1): Timing(cases.TRIPLETS_OF["greylist.check_many"]),
        ("cli", "greylist import", 1): Timing(5 * cases.IMPORTED_TRIPLETS),
        ("cli", "greylist export", 10): Timing(1, lines=4000),
        ("cli", "greylist list", 10): Timing(4, lines=2000),
        ("cli", "greylist export", 1): Timing(1, lines=400),
        ("cli", "greylist list", 1): Timing(1, lines=200),
        ("cli", "quarantine list", 1): Timing(1, lines=100),
        ("cli", "quarantine list", 10): Timing(1, lines=1000),
        ("node", "config.log", 1): Timing(report.READ_SECONDS / 2),
        ("worker", "config.log", 1): Timing(1),
        ("node", "config.log", 10): Timing(2),
        ("worker", "config.log", 10): Timing(5),
        ("node", "config.set", 1): Timing(1),
        ("node", "audit", 1): Timing(1),
        ("worker", "audit", 1): Timing(2),
        ("cli", "web dashboard", 1): Timing(1, lines=2000),
        ("cli", "web dashboard", 10): Timing(1, lines=2000),
    }
    assert {(each.target, each.name): each.value for each in report.ratios(timings)} == pytest.approx(
        {
            (report.ASYNCIO, "config.set"): 0.25,
            (report.WORKER, "config.set"): 0.5,
            (report.GROWTH, "config.set"): 0.1,
            (report.IMPORT, "greylist import"): 0.2,
            (report.LISTING, "greylist list"): 0.125,
            (report.HELD_MAIL, "quarantine list"): 0.25,
            (report.READ, "config.log"): 0.4,
        }
    )


@pytest.mark.nightly
def test_every_case_runs(tmp_path):
    arguments = ["--usual", "--seconds=0", f"--directory={tmp_path}", "--ways", "node", "worker", "cli"]
    command = [sys.executable, "-m", "benchmarks.calls", *arguments]
    done = subprocess.run(command, cwd=ROOT, text=True, capture_output=True, timeout=600)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
