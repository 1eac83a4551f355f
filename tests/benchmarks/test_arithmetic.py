"""The arithmetic of the benchmarks: the order of measurements, the best layout, medians and ratios.

The tests also cover which results may be published.
"""

import math
import re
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
from benchmarks.throughput import publication, report, rounds, summaries
from benchmarks.throughput.cases import RATIOS, Ratio, groups
from benchmarks.throughput.publication import NAMES, PAGES, ROUNDS, SAMPLES, SECTIONS, Section


def sample(rate: float, p99_ms: float = 1.0, warm_up: float = 1, **more: Any) -> Sample:
    return Sample(checks=int(rate * 2), seconds=2.0, p99_ms=p99_ms, warm_up=warm_up, **more)


def row(*samples: Sample) -> Row:
    return Row("label", 64, 20, "2 of 3 disks", "rate", [*samples])


def whole_run() -> Results:
    """Return a run of all cases. Each case has the same three samples."""
    samples = [sample(100, pause_seconds=pause, triplets=1000, table_bytes=500_000) for pause in (0.2, 0.3, 0.4)]
    rows = {}
    for case in chain(*groups().values()):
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
    for name, (warm_up, seconds, count) in {"many": ours, "hashicorp": theirs}.items():
        samples = [sample(100, warm_up=warm_up, triplets=1)] * count
        results.rows[name] = replace(results.rows[name], seconds=seconds, samples=samples)
    is_alike = ours == theirs
    assert ("of `hashicorp`" in report.table(results)) == is_alike
    unequal = [objection for objection in publication.objections(results, "results") if "the other side" in objection]
    assert any("of many differ" in objection for objection in unequal) != is_alike
    with nullcontext() if is_alike else pytest.raises(ValueError, match="differ in their warm-up, seconds or rounds"):
        results.rows["many"].ratios(results.rows["hashicorp"], "rate")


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
    assert ours.startswith(
        "| label (`serve`) | 2 of 3 disks | 64 | 20 | 2,000 | inf | 1 | 4.99 | 2.00 | 2.00 (0.10-8.98) of"
    )


def test_incomplete_benchmark_results_cannot_be_published() -> None:
    results = whole_run()
    assert [publication.objections(results, page) for page in SAMPLES] == [[], []]
    results.rows["serve"].samples = [sample(1, warning="outdated")] * 3
    results.rows["failover"].seconds = 3
    results.rows["redis"].samples = [sample(1), sample(0), sample(1)]
    del results.rows["etcd"]
    assert publication.objections(results, "performance") == ["serve: outdated", "--seconds has shortened failover"]
    assert publication.objections(results, "results") == ["the run lacks etcd", "a round of redis has no answers"]


def test_results_table_flags_a_benchmark_that_stalled() -> None:
    results = whole_run()
    results.rows["valkey"].samples = [sample(8000), sample(8000), sample(1700, pause_seconds=4)]
    assert publication.objections(results, "results") == []
    assert "**a caller stalled for 4.0 s**<br>**rounds from 1,700 to 8,000 a second** |" in report.table(results)


def test_results_table_shows_the_write_percentage_if_measured() -> None:
    results = whole_run()
    assert "write a record" not in report.table(results)
    results.rows["serve-moved"].samples = [sample(100, writing_share=share) for share in (0.79, 0.8, 0.81)]
    assert "<br>80 % of the checks write a record |" in report.table(results)


def split_page(root: Path, section: Section) -> tuple[str, str, str]:
    """Return the text before a section, within it, and after it."""
    before, rest = (root / PAGES[section.page]).read_text().split(publication.begin(section.title))
    within, after = rest.split(publication.END, 1)
    return before, within, after


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A folder with copies of the pages that have measured sections."""
    for page in PAGES.values():
        (tmp_path / page).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / page).write_text((ROOT / page).read_text())
    (tmp_path / "benchmarks/samples").mkdir()
    return tmp_path


@pytest.mark.parametrize("section", SECTIONS, ids=lambda section: section.title)
def test_documented_benchmark_figures_match_the_saved_samples(section: Section) -> None:
    saved = Results.load(ROOT / SAMPLES[section.page])
    assert saved.rows.keys() == NAMES[section.page], f"run: ./run bench --write {section.page}"
    assert split_page(ROOT, section)[1].strip() == section.text(saved)
    assert all(each.stored == whole_run().rows[name].stored for name, each in saved.rows.items())


def test_each_case_is_published_in_one_section() -> None:
    names = [name for section in SECTIONS for name in section.names]
    assert len(names) == len(set(names))


def test_run_with_too_few_rounds_is_not_published() -> None:
    results = whole_run()
    for each in results.rows.values():
        del each.samples[ROUNDS - 1 :]
    assert publication.objections(results, "results") == ["the run has fewer than 3 rounds"]


def test_run_with_a_short_warm_up_is_not_published() -> None:
    results = whole_run()
    results.rows["failover"].samples = [sample(100, warm_up=0.1)] * 3
    assert publication.objections(results, "performance") == ["--warm-up has changed failover"]


def test_serve_and_postgrey_are_shown_side_by_side() -> None:
    results = whole_run()
    results.rows["serve-16"].samples = [sample(rate, 9, p50_ms=4) for rate in (400, 500, 600)]
    results.rows["postgrey-16"].samples = [sample(2000, 5, p50_ms=2)] * 3
    line = "| three nodes | 16 | 500<br>4 ms / 9 ms | 2,000<br>2 ms / 5 ms | 0.25 (0.20-0.30) |"
    assert line in summaries.beside_postgrey(results).splitlines()


@pytest.mark.parametrize("render", [summaries.beside_postgrey, report.table])
@pytest.mark.parametrize("failing", ["serve", "postgrey"])
def test_every_table_reports_failed_checks_at_the_ratio(render: Callable[[Results], str], failing: str) -> None:
    results = whole_run()
    results.rows["serve"].samples = [sample(700) for _ in range(ROUNDS)]
    assert "failed" not in render(results)
    results.rows[failing].samples[0].errors = Counter(timeout=8)
    text = render(results).replace(") of `postgrey` ", ") ")
    assert f"7.00 (7.00-7.00) **(failed checks of `{failing}`: 8)**" in text


@pytest.mark.parametrize("section", [each for each in SECTIONS if each.names], ids=lambda section: section.title)
def test_every_section_shows_the_failed_checks_of_each_of_its_cases(section: Section) -> None:
    for name in section.names:
        results = whole_run().only(section.names)
        assert "failed" not in section.text(results)
        results.rows[name].samples[0].errors = Counter(timeout=8)
        assert "failed" in section.text(results)


def test_publishing_replaces_every_section_and_nothing_else(checkout: Path) -> None:
    def prose(root: Path, page: Path) -> list[str]:
        return re.split(r"(?s)<!-- `./run bench --write`.*?measured part. -->", (root / page).read_text())

    results = whole_run()
    publication.write_headline("a table of writes\n", checkout)
    for name, file in SAMPLES.items():
        publication.write(results, name, checkout)
        assert Results.load(checkout / file) == results.only(NAMES[name])
    for section in SECTIONS:
        assert split_page(checkout, section)[1].strip() == section.text(results)
    assert all(prose(checkout, file) == prose(ROOT, file) for file in PAGES.values())
    assert f"-->\n\na table of writes\n\n{publication.END}" in (checkout / "README.md").read_text()
    page = (checkout / PAGES["performance"]).read_text()
    assert "commit: abc," in page
    assert "paused for 0.30 (0.20-0.40) seconds" in page
    assert "500 bytes for each of 1,000 triplets" in (checkout / "benchmarks/RESULTS.md").read_text()


def test_publishing_one_page_leaves_the_others(checkout: Path) -> None:
    publication.write(whole_run(), "results", checkout)
    changed = [name for name, file in PAGES.items() if (checkout / file).read_text() != (ROOT / file).read_text()]
    assert changed == ["results"]


def test_gain_of_the_extension_is_formed_within_each_round() -> None:
    results = whole_run()
    results.rows["many-defaults"].samples = [sample(rate) for rate in (150, 280, 330)]
    results.rows["many-plain"].samples = [sample(rate) for rate in (100, 200, 220)]
    assert "`check_many` by 1.50 (1.40-1.50)." in summaries.calls(results)


def test_quantiles_are_computed_from_a_latency_histogram() -> None:
    latencies = {1000.0: 500, 2000.0: 490, 30_000.0: 9, 400_000.0: 1}
    assert [quantile(latencies, share) for share in (0.5, 0.99, 0.999, 1)] == [1, 2, 30, 400]
    assert quantile({}, 0.5) == math.inf
