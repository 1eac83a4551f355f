"""Named cases check their prerequisites first, and the exit code says whether the run has failed."""

import os
import signal
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from benchmarks import prerequisites, suite
from benchmarks.prerequisites import Need
from benchmarks.support.load import Sample
from benchmarks.support.results import Row
from benchmarks.throughput import cases, publication, rounds, systems
from benchmarks.throughput.peers.ours import Embedded, Served

CASES = {case.name: case for group in cases.groups().values() for case in group}
RIVALS = ("postgrey", "hashicorp", "valkey", "redis", "postgres", "etcd", "pysyncobj")
GOOD = Sample(checks=10, seconds=1)
TIMEOUTS = Sample(checks=10, seconds=1, errors=Counter(timeout=2))
FAILED = Sample(seconds=1, errors=Counter(["the round failed"]))


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Run the suite in this process, and undo what it does to the PATH and to SIGTERM."""

    def run(*arguments):
        monkeypatch.setattr(sys, "argv", ["benchmarks", *arguments, f"--directory={tmp_path}"])
        return suite.main()

    monkeypatch.setenv("PATH", os.environ["PATH"])
    handler = signal.getsignal(signal.SIGTERM)
    yield run
    signal.signal(signal.SIGTERM, handler)


def test_every_case_is_ours_or_a_rival():
    assert {name for name, case in CASES.items() if not systems.is_ours(case)} == {
        name for name in CASES if name.startswith(RIVALS)
    }


@pytest.mark.parametrize(
    ("name", "samples", "fails"),
    [
        ("serve", [GOOD, GOOD], False),
        ("serve", [GOOD, TIMEOUTS], True),
        ("serve", [GOOD, FAILED], True),
        ("counter", [GOOD, Sample(seconds=1)], True),
        ("postgrey", [TIMEOUTS, TIMEOUTS], False),
        ("postgrey", [GOOD, FAILED], False),
        ("postgrey", [FAILED, FAILED], True),
        ("postgrey-slow-300", [Sample(seconds=0.3)], False),
        ("serve-slow-300", [Sample(seconds=0.3)], True),
    ],
)
def test_our_failures_and_unmeasured_rivals_fail_the_run(name, samples, fails):
    assert bool(systems.failure(CASES[name], Row("", 1, 1, "", "rate", samples))) == fails


@pytest.mark.nightly
def test_failed_round_gives_exit_code_1(run, monkeypatch, capsys):
    def start(self):
        raise OSError("the disk is full")

    monkeypatch.setattr(Embedded, "start", start)
    assert run("many", "--rounds=1") == 1
    assert "many could not be measured" in capsys.readouterr().err


@pytest.mark.parametrize("pages", [[], ["readme"], ["results"], ["readme", "performance"]])
def test_only_the_named_pages_are_measured_and_written(run, monkeypatch, pages):
    measured, written = set(), []

    def measure(chosen, count, *_):
        measured.update(case.name for case in chosen)
        return [(case, replace(GOOD, warm_up=case.warm_up, triplets=1)) for case in chosen * count]

    monkeypatch.setattr(prerequisites, "require", lambda _: None)
    monkeypatch.setattr(suite.mail, "write_origins", lambda *_: None)
    monkeypatch.setattr(rounds, "measure", measure)
    monkeypatch.setattr(suite, "subprocess", SimpleNamespace(check_output=lambda *_, **__: "a table"))
    monkeypatch.setattr(publication, "write_headline", lambda _: written.append("readme"))
    monkeypatch.setattr(publication, "write", lambda _, page: written.append(page))
    assert run("--write", *pages) == 0
    assert written == (pages or ["readme", "performance", "results"])
    assert measured == {name for page in written for name in publication.NAMES.get(page, ())}


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("many", ""),
        ("many-defaults", ""),
        ("base-serve", "go"),
        ("serve-11m", "go"),
        ("check-moved", "postgrey"),
        ("worker-check", ""),
        ("postgrey-moved", "go postgrey"),
        ("redis-py-get", "redis redis-cli redis-server"),
    ],
)
def test_case_needs_only_what_it_uses(name, expected):
    assert {each.name for each in systems.prerequisites_of(CASES[name])} == {"setpriv", *expected.split()}


def test_slower_syncs_need_a_compiler():
    case = rounds.Case("", "", 1, [partial(Served, sync_delay_ms=2)], 1)
    assert "gcc" in {each.name for each in systems.prerequisites_of(case)}


def test_missing_programs_are_named_before_anything_is_measured(run, monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(prerequisites, "SBIN", ())
    with pytest.raises(SystemExit, match="3"):
        run("many", "serve")
    assert "install --no-install-recommends golang-go util-linux\n" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_programs_are_also_found_in_sbin(monkeypatch, tmp_path):
    (tmp_path / "postgrey").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setattr(prerequisites, "SBIN", (str(tmp_path),))
    postgrey = Need("postgrey", "postgrey")
    assert not postgrey.is_present()
    prerequisites.search_sbin()
    assert postgrey.is_present()
