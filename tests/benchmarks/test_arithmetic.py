"""The arithmetic of the benchmarks: the order of measurements, the best layout, medians and ratios.

The tests also cover which results may be published.
"""

from __future__ import annotations

import math
from collections import Counter
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from benchmarks.support.latency import quantile
from benchmarks.support.load import Sample, Window
from benchmarks.support.paths import ROOT
from benchmarks.support.results import Results, Row
from benchmarks.throughput import report, rounds
from benchmarks.throughput.cases import RATIOS, Ratio, groups


def sample(rate: float, p99_ms: float = 1.0, warm_up: float = 1, **more: Any) -> Sample:
    return Sample(checks=int(rate * 2), seconds=2.0, p99_ms=p99_ms, warm_up=warm_up, **more)


def row(*samples: Sample) -> Row:
    return Row("label", 64, 20, "2 of 3 disks", "rate", [*samples])


def whole_run(section: report.Section = report.THROUGHPUT) -> Results:
    """Return a run of all cases of a section, each with the same two samples."""
    samples = [sample(100, pause_seconds=pause, triplets=1000, table_bytes=500_000) for pause in (0.2, 0.4)]
    rows = {}
    for group in section.groups:
        for case in groups()[group]:
            own = [replace(each, warm_up=case.warm_up) for each in samples]
            rows[case.name] = Row(case.label, case.in_flight, case.seconds, case.stored, case.figure, own)
    return Results("abc", "two cores", 1, "release 0.2", rows)


@dataclass
class Recorder:
    """A peer with a fixed rate, which notes its calls in `events`."""

    name: str
    rate: float
    events: list[str]
    directory: Path

    def start(self) -> None:
        self.events.append("(")

    def stop(self) -> None:
        self.events.append(")")

    def measure(self, window: Window) -> Sample:
        self.events.append(f"{self.name}{window.in_flight}")
        assert self.rate, "the server has ended"
        return Sample(checks=int(self.rate * window.seconds), seconds=window.seconds, warm_up=window.warm_up)


def test_systems_are_benchmarked_in_alternating_order(tmp_path: Path) -> None:
    events: list[str] = []
    a, b, c = (partial(Recorder, name, rate, events) for name, rate in {"a": 1, "b": 1, "c": 2}.items())
    cases = [rounds.Case("ours", "", 1, [a], 1), rounds.Case("theirs", "", 8, [b, c], 1)]
    taken = rounds.measure(cases, 2, Window(0, 1, 0, tmp_path), tmp_path / "data")
    assert [case.name for case, _ in taken] == ["ours", "theirs", "theirs", "ours"]
    assert "".join(events) == "(b8)(c8)(a1)(c8)(c8)(a1)"


def test_benchmark_run_continues_after_one_system_crashes(tmp_path: Path) -> None:
    cases = [rounds.Case("", "", 1, [partial(Recorder, "", rate, [])], 1) for rate in (0, 5)]
    taken = rounds.measure(cases, 1, Window(0, 1, 0, tmp_path), tmp_path / "data")
    assert [(each.rate, each.errors.total()) for _, each in taken] == [(0, 1), (5, 0)]


def test_each_benchmark_uses_its_own_duration_and_warm_up(tmp_path: Path) -> None:
    layouts = [partial(Recorder, "", 1, [])]
    cases = [rounds.Case("short", "", 1, layouts, 5), rounds.Case("long", "", 1, layouts, 60, warm_up=45)]
    taken = rounds.measure(cases, 2, Window(0, 0, 0, tmp_path), tmp_path / "data")
    assert [(each.warm_up, each.seconds) for _, each in taken] == [(1, 5), (45, 60), (45, 60), (1, 5)]


def test_benchmark_names_are_unique() -> None:
    names = [case.name for group in groups().values() for case in group]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize("ratio", RATIOS, ids=lambda ratio: ratio.case)
def test_compared_benchmarks_have_the_same_duration_and_warm_up(ratio: Ratio) -> None:
    seconds = {case.name: (case.warm_up, case.seconds) for group in groups().values() for case in group}
    assert seconds[ratio.case] == seconds[ratio.against]


timings = st.tuples(st.sampled_from([1, 120]), st.sampled_from([20, 60]), st.sampled_from([1, 3]))


@pytest.mark.slow
@given(ours=timings, theirs=timings)
def test_results_are_compared_only_if_measured_the_same_way(
    ours: tuple[int, int, int], theirs: tuple[int, int, int]
) -> None:
    results = whole_run()
    for name, (warm_up, seconds, count) in {"many-11m": ours, "many": theirs}.items():
        samples = [sample(100, warm_up=warm_up, triplets=1)] * count
        results.rows[name] = replace(results.rows[name], seconds=seconds, samples=samples)
    is_alike = ours == theirs
    assert ("of `many`" in report.table(results)) == is_alike
    unequal = [objection for objection in report.objections(results) if "the other side" in objection]
    assert any("many-11m" in objection for objection in unequal) != is_alike
    with nullcontext() if is_alike else pytest.raises(ValueError, match="differ in their warm-up, seconds or rounds"):
        results.rows["many-11m"].ratios(results.rows["many"], "rate")


def test_full_benchmark_run_covers_every_performance_target() -> None:
    verdicts = report.targets(whole_run()).splitlines()[2:]
    assert len(verdicts) == len([ratio for ratio in RATIOS if ratio.reach])


def test_report_marks_each_performance_target_as_met_or_missed() -> None:
    rows = {
        "serve": row(sample(400, 2), sample(90, 2), sample(9000, 2)),
        "postgrey": row(sample(100, 5), sample(900, 5), sample(1000, 5)),
    }
    assert report.targets(Results("", "", 1, "", rows)).splitlines()[2:] == [
        "| `serve` | rate, times `postgrey` | 4.00 (0.10-9.00) | ≥ 3.5 met | ≥ 5 **missed** |",
        "| `serve` | p99, times `postgrey` | 0.40 (0.40-0.40) | ≤ 0.5 met | ≤ 0.3 **missed** |",
    ]


@pytest.mark.parametrize("failing", [sample(1, errors=Counter(["timeout"])), sample(0)])
def test_target_is_reported_as_missed_if_the_baseline_fails(failing: Sample) -> None:
    rows = {"a": row(sample(100)), "b": row(failing)}
    assert report.verdict(Ratio("a", "b"), 2, rows) == "≥ 2 **missed**"


def test_report_for_an_interrupted_run_is_built_from_saved_results(tmp_path: Path) -> None:
    rows = {
        "postgrey": row(sample(1002, errors=Counter(["timeout"])), sample(1002), sample(1002)),
        "serve": row(*(sample(rate, server_seconds=0.02, written_bytes=8_016_000) for rate in (100, 9000, 2004))),
        "many": row(sample(0, errors=Counter(["the round failed"]))),
    }
    results = Results("abc", "a machine", 1, "", rows)
    results.save(tmp_path / "results.json")
    assert Results.load(tmp_path / "results.json") == results
    theirs, ours = report.table(results).splitlines()[3:5]
    assert theirs.endswith("| **1 failed** |")
    assert ours.startswith("| label (`serve`) | 2 of 3 disks | 64 | 20 | 2,000 | 1 | 4.99 | 2.00 | 2.00 (0.10-8.98) of")


def test_incomplete_benchmark_results_cannot_be_published() -> None:
    results = whole_run()
    assert report.objections(results) == []
    results.rows["serve"].samples = [sample(1, warning="outdated")] * 2
    results.rows["reads"].seconds = 3
    results.rows["redis"].samples = [sample(1), sample(0)]
    del results.rows["etcd"]
    assert report.objections(results) == [
        "serve: outdated",
        "the run lacks etcd",
        "--seconds has shortened reads",
        "a round of redis has no answers",
    ]


def test_results_table_flags_a_benchmark_that_stalled() -> None:
    results = whole_run()
    results.rows["valkey"].samples = [sample(8000), sample(1700, pause_seconds=4)]
    assert report.objections(results) == []
    assert "**a caller stalled for 4.0 s**<br>**rounds from 1,700 to 8,000 a second** |" in report.table(results)


def test_results_table_shows_the_write_percentage_if_measured() -> None:
    results = whole_run()
    assert "write a record" not in report.table(results)
    results.rows["serve-moved"].samples = [sample(100, writing_share=share) for share in (0.79, 0.81)]
    assert "of `serve`<br>80 % of the checks write a record |" in report.table(results)


def split_page(root: Path, section: report.Section) -> tuple[str, str, str]:
    """Return the text before a section, within it, and after it."""
    before, rest = (root / report.PAGE).read_text().split(section.begin)
    within, after = rest.split(report.END, 1)
    return before, within, after


@pytest.mark.parametrize("section", [report.THROUGHPUT, report.SUSTAINED], ids=["throughput", "sustained"])
def test_documented_benchmark_figures_match_the_saved_samples(section: report.Section) -> None:
    file = ROOT / section.samples
    table = report.table(Results.load(file)) if file.exists() else "No run is published."
    _, within, _ = split_page(ROOT, section)
    assert within.replace(section.picture, "").strip() == table


def test_publishing_sustained_load_results_leaves_other_results_unchanged(tmp_path: Path) -> None:
    (tmp_path / report.PAGE).parent.mkdir(parents=True)
    (tmp_path / "benchmarks").mkdir()
    (tmp_path / report.PAGE).write_text((ROOT / report.PAGE).read_text())
    results = whole_run(report.SUSTAINED)
    assert report.objections(results) == []
    report.write(results, tmp_path)
    before, _, after = split_page(ROOT, report.SUSTAINED)
    assert split_page(tmp_path, report.SUSTAINED) == (before, f"\n{report.table(results)}\n\n", after)
    assert "of `postgrey-sustained`" in report.table(results)
    assert Results.load(tmp_path / report.SUSTAINED.samples) == results
    assert not (tmp_path / report.THROUGHPUT.samples).exists()


def test_sustained_run_with_a_short_warm_up_is_not_published() -> None:
    results = whole_run(report.SUSTAINED)
    for each in results.rows.values():
        each.samples = [sample(100, warm_up=1)]
    assert report.objections(results) == ["--warm-up has changed postgrey-sustained, serve-sustained"]


def test_writing_results_to_the_docs_preserves_surrounding_text(tmp_path: Path) -> None:
    (tmp_path / report.PAGE).parent.mkdir(parents=True)
    (tmp_path / "benchmarks").mkdir()
    before = (ROOT / report.PAGE).read_text()
    (tmp_path / report.PAGE).write_text(before)
    report.write(whole_run(), tmp_path)
    page = (tmp_path / report.PAGE).read_text()
    assert page.startswith(before[: before.index(report.THROUGHPUT.begin)])
    assert page.endswith(before[before.index(report.END) :])
    assert page.count("(`worker-check`)") == 1
    assert "| 1.00 (1.00-1.00) of `serve` |" in page
    assert "release 0.2" not in page
    assert "| a pause of 0.30 (0.20-0.40) s |" in page
    assert "500 bytes for each of 1,000 triplets" in page
    assert Results.load(tmp_path / report.THROUGHPUT.samples) == whole_run()


def test_quantiles_are_computed_from_a_latency_histogram() -> None:
    latencies = {1000.0: 500, 2000.0: 490, 30_000.0: 9, 400_000.0: 1}
    assert [quantile(latencies, share) for share in (0.5, 0.99, 0.999, 1)] == [1, 2, 30, 400]
    assert quantile({}, 0.5) == math.inf
