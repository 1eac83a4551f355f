"""The arithmetic of the benchmarks: the order of measurements, the best layout, medians and ratios.

The tests also cover which results may be published.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from benchmarks.support.latency import quantile
from benchmarks.support.load import Sample, Window
from benchmarks.support.paths import ROOT
from benchmarks.support.results import Results, Row
from benchmarks.throughput import publication, report, rounds
from benchmarks.throughput.cases import RATIOS, Ratio, groups
from benchmarks.throughput.publication import FULL_TABLE, SECTIONS, SUMMARY, SUSTAINED, Section


def sample(rate: float, p99_ms: float = 1.0, warm_up: float = 1, **more: Any) -> Sample:
    return Sample(checks=int(rate * 2), seconds=2.0, p99_ms=p99_ms, warm_up=warm_up, **more)


def row(*samples: Sample) -> Row:
    return Row("label", 64, 20, "2 of 3 disks", "rate", [*samples])


def whole_run(section: Section | None = None) -> Results:
    """Return a run of the cases of a section, or else of all sections. Each case has the same two samples."""
    samples = [sample(100, pause_seconds=pause, triplets=1000, table_bytes=500_000) for pause in (0.2, 0.4)]
    rows = {}
    for case in chain(*groups().values()):
        if any(case.name in each.names for each in ([section] if section else SECTIONS)):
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
    unequal = [objection for objection in publication.objections(results) if "the other side" in objection]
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
    assert publication.objections(results) == []
    results.rows["serve"].samples = [sample(1, warning="outdated")] * 2
    results.rows["reads"].seconds = 3
    results.rows["redis"].samples = [sample(1), sample(0)]
    del results.rows["etcd"]
    assert publication.objections(results) == [
        "serve: outdated",
        "the run lacks etcd",
        "--seconds has shortened reads",
        "a round of redis has no answers",
    ]


def test_results_table_flags_a_benchmark_that_stalled() -> None:
    results = whole_run()
    results.rows["valkey"].samples = [sample(8000), sample(1700, pause_seconds=4)]
    assert publication.objections(results) == []
    assert "**a caller stalled for 4.0 s**<br>**rounds from 1,700 to 8,000 a second** |" in report.table(results)


def test_results_table_shows_the_write_percentage_if_measured() -> None:
    results = whole_run()
    assert "write a record" not in report.table(results)
    results.rows["serve-moved"].samples = [sample(100, writing_share=share) for share in (0.79, 0.81)]
    assert "of `serve`<br>80 % of the checks write a record |" in report.table(results)


def split_page(root: Path, section: Section) -> tuple[str, str, str]:
    """Return the text before a section, within it, and after it."""
    before, rest = (root / section.page).read_text().split(section.begin)
    within, after = rest.split(publication.END, 1)
    return before, within, after


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A folder with copies of the pages that have measured sections."""
    for page in {section.page for section in SECTIONS}:
        (tmp_path / page).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / page).write_text((ROOT / page).read_text())
    return tmp_path


@pytest.mark.parametrize("section", SECTIONS, ids=lambda section: section.samples.stem)
def test_documented_benchmark_figures_match_the_saved_samples(section: Section) -> None:
    _, within, _ = split_page(ROOT, section)
    assert within.strip() == section.render(Results.load(ROOT / section.samples))


@pytest.mark.parametrize("section", [SUMMARY, SUSTAINED], ids=lambda section: section.samples.stem)
def test_publishing_one_section_leaves_the_others_unchanged(checkout: Path, section: Section) -> None:
    results = whole_run(section)
    assert publication.objections(results) == []
    publication.write(results, checkout)
    before, _, after = split_page(ROOT, section)
    assert split_page(checkout, section) == (before, f"\n{section.render(results)}\n\n", after)
    assert split_page(checkout, FULL_TABLE) == split_page(ROOT, FULL_TABLE)
    assert [*checkout.rglob("*.json")] == [checkout / section.samples]
    assert Results.load(checkout / section.samples) == results


def test_sustained_run_with_a_short_warm_up_is_not_published() -> None:
    results = whole_run(SUSTAINED)
    for each in results.rows.values():
        each.samples = [sample(100, warm_up=1)]
    assert publication.objections(results) == ["--warm-up has changed postgrey-sustained, serve-sustained"]


def test_summary_with_a_missing_point_is_not_published() -> None:
    results = whole_run(SUMMARY)
    del results.rows["postgrey-1"]
    assert publication.objections(results) == ["the run lacks postgrey-1"]


def test_summary_shows_both_disks_side_by_side() -> None:
    results = whole_run(SUMMARY)
    results.rows["serve-4"].samples = [sample(rate, 9, p50_ms=4) for rate in (400, 600)]
    results.rows["postgrey-4"].samples = [sample(2000, 5, p50_ms=2)] * 2
    results.rows["serve-slow-4"].samples = [sample(450, 12, p50_ms=8)] * 2
    results.rows["postgrey-slow-4"].samples = [sample(300, 15, p50_ms=13)] * 2
    results.rows["many-plain"].samples = [sample(40), sample(50)]
    text = report.summary(results)
    fast = "500<br>4 / 9 ms | 2,000<br>2 / 5 ms | 0.25 (0.20-0.30)"
    slow = "450<br>8 / 12 ms | 300<br>13 / 15 ms | 1.50 (1.50-1.50)"
    assert f"\n| 4 | {fast} | {slow} |\n" in text
    assert "a factor of 2.25 (2.00-2.50)." in text


@pytest.mark.parametrize("render", [report.summary, report.table, report.targets])
@pytest.mark.parametrize("failing", ["serve", "postgrey"])
def test_every_table_reports_failed_checks_at_the_ratio(render: Callable[[Results], str], failing: str) -> None:
    results = whole_run(SUMMARY)
    results.rows["serve"].samples = [sample(700), sample(700)]
    assert "failed" not in render(results)
    results.rows[failing].samples[0].errors = Counter(timeout=8)
    text = render(results).replace(") of `postgrey` ", ") ")
    assert f"7.00 (7.00-7.00) **(failed checks of `{failing}`: 8)**" in text


def test_published_table_shows_the_missed_targets() -> None:
    assert "| ≥ 3.5 **missed** | ≥ 5 **missed** |" in FULL_TABLE.render(whole_run(FULL_TABLE))


@pytest.mark.parametrize("section", SECTIONS, ids=lambda section: section.samples.stem)
def test_saved_samples_have_the_cases_of_their_section_and_agree_on_their_durability(section: Section) -> None:
    saved, expected = Results.load(ROOT / section.samples).rows, whole_run(section).rows
    assert {name: saved[name].stored for name in saved} == {name: expected[name].stored for name in expected}


def test_publishing_a_full_run_replaces_every_section(checkout: Path) -> None:
    publication.write(whole_run(), checkout)
    for section in SECTIONS:
        assert Results.load(checkout / section.samples) == whole_run(section)
        assert "commit: abc," in split_page(checkout, section)[1]
    before, table, after = split_page(checkout, FULL_TABLE)
    assert (before, after) == split_page(ROOT, FULL_TABLE)[::2]
    assert table.count("(`worker-check`)") == 1
    assert "| 1.00 (1.00-1.00) of `serve` |" in table
    assert "release 0.2" not in table
    assert "| a pause of 0.30 (0.20-0.40) s |" in table
    assert "500 bytes for each of 1,000 triplets" in table


def test_quantiles_are_computed_from_a_latency_histogram() -> None:
    latencies = {1000.0: 500, 2000.0: 490, 30_000.0: 9, 400_000.0: 1}
    assert [quantile(latencies, share) for share in (0.5, 0.99, 0.999, 1)] == [1, 2, 30, 400]
    assert quantile({}, 0.5) == math.inf
