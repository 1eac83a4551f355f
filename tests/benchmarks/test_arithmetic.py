"""The arithmetic of the benchmarks: order of measurements, medians, the best layout, ratios."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from benchmarks import targets
from benchmarks.load import Cell, Row, Sample, Window, quantiles, sender_word
from benchmarks.report import ratios
from benchmarks.rounds import Plan, Rounds
from raftcluster.greylist.addresses import service_of
from raftcluster.machines.greylist.rules import normal_sender


def sample(rate: float, p50_ms: float = 1.0, **more: object) -> Sample:
    times = {"p50_ms": p50_ms, "p99_ms": 2 * p50_ms, "p999_ms": 8.0, "max_ms": 9.0}
    return Sample(checks=int(rate * 2), seconds=2.0, **times, **more)  # type: ignore[arg-type]


class Recorder:
    """A peer with one layout per rate, which notes its calls in `events`."""

    def __init__(self, name: str, events: list[str], **rates: float) -> None:
        self.name, self._events, self._rates = name, events, rates
        self.windows: list[str] = []

    def start(self) -> None:
        self._events.append("(")

    def stop(self) -> None:
        self._events.append(")")

    def rows(self) -> list[Row]:
        return [Row(self.name, label, [1, 8, 64], partial(self._measure, label)) for label in self._rates]

    def _measure(self, label: str, window: Window) -> Sample:
        self._events.append(f"{label}{window.in_flight}")
        self.windows.append(window.name)
        return sample(self._rates[label])


def test_layouts_are_chosen_once_and_systems_run_alone_in_alternating_order(tmp_path: Path) -> None:
    events: list[str] = []
    peers = [Recorder("ours", events, a=1), Recorder("theirs", events, b=1, c=2)]
    cells = Rounds(Plan(2, 1, 0, [8, 1]), tmp_path / "data", lambda *_: None).measure(peers)
    assert "".join(events) == "(b1c1b8c8)(a1a8)(c1c8)(c1c8)(a1a8)"
    assert [(cell.label, len(cell.samples)) for cell in cells] == [("a", 2), ("a", 2), ("c", 2), ("c", 2)]
    assert len(set(peers[1].windows)) == 8


def test_the_greylist_takes_all_senders_for_different_ones() -> None:
    numbers = (1, 2, 9_999_999)
    senders = [f"{sender_word(f'w{window}')}{n}@sender.example".encode() for window in range(500) for n in numbers]
    assert len(set(senders)) == len(senders)
    assert [service_of(normal_sender(sender)) for sender in senders] == senders


def test_targets_are_judged_by_the_ratios_of_the_rounds() -> None:
    ours = Cell(targets.OURS, "", 256, [sample(80, 2), sample(90, 2), sample(900, 2)])
    native = Cell(targets.NATIVE, "", 256, [sample(100), sample(900), sample(1000)])
    rate, p99 = targets.judge([ours, native])
    assert (rate["ratio"], rate["range"], rate["met"], rate["aim_met"]) == (0.8, [0.1, 0.9], True, False)
    assert (p99["ratio"], p99["met"]) == (2, False)


def test_no_target_is_met_against_a_rival_that_fails() -> None:
    for failing in (sample(1, errors=1), sample(0)):
        (result,) = targets.judge([Cell(targets.OURS, "", 1, [sample(100)]), Cell(targets.ETCD, "", 1, [failing])])
        assert not result["met"]


def test_a_cell_is_the_median_of_its_rounds_with_their_range() -> None:
    cell = Cell("g", "l", 8, [sample(100), sample(900), sample(200)])
    assert cell.median("rate") == 200
    assert cell.span("rate") == (100, 900)


def test_costs_are_per_check_over_all_rounds() -> None:
    rounds = [
        sample(100, cpu_seconds={"a": 1.0, "b": 1.0}, written_bytes=400),
        sample(300, cpu_seconds={"a": 2.0}, written_bytes=400),
    ]
    cell = Cell("g", "l", 8, rounds)
    assert cell.cpu_seconds_per_check == 4.0 / 800
    assert cell.written_bytes_per_check == 1.0
    assert Cell("g", "l", 8, [*rounds, sample(1)]).written_bytes_per_check is None, "not counted in every round"


def test_ratios_compare_cells_of_one_level() -> None:
    cells = [
        Cell("etcd rmw", "4 conn.", 8, [sample(200, 2.0)]),
        Cell("etcd rmw", "4 conn.", 64, [sample(500)]),
        Cell("ours", "embedded", 8, [sample(1000, 0.5)]),
    ]
    assert ratios(cells) == [{"in_flight": 8, "against": "etcd rmw", "rate": 5.0, "p50": 0.25, "p99": 0.25}]


def test_quantiles_are_the_latency_that_so_many_had_at_most() -> None:
    assert quantiles({1000.0: 500, 2000.0: 490, 30_000.0: 9, 400_000.0: 1}) == {
        "p50_ms": 1.0,
        "p99_ms": 2.0,
        "p999_ms": 30.0,
        "max_ms": 400.0,
    }
    assert all(value != value for value in quantiles({}).values())
