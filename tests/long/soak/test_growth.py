"""The measurements of the soak test, and its criteria for resource growth."""

import os
from collections.abc import Sequence
from pathlib import Path

import lmdb
import pytest

from tests.long.soak import growth
from tests.long.soak.growth import BOUNDS, MIB, Sample, changes, content, measured, rates, table

LEVELS = {
    "anonymous": 40 * MIB,
    "private": 44 * MIB,
    "descriptors": 25,
    "threads": 11,
    "tables map": 65536 * MIB,
    "log files": MIB / 2,
    "tables content": 3 * MIB,
    "tables file": 4 * MIB,
    "log entries": 265,
    "records": 5000,
}
SAMPLES = 720


def grew(samples: Sequence[Sample]) -> list[str]:
    return [change.quantity for change in changes({"mx1": samples}) if not change.good]


def test_increase_during_warm_up_is_not_reported_as_growth() -> None:
    assert set(LEVELS) == set(BOUNDS)
    rows = [{name: value * min(1.0, n / 180) for name, value in LEVELS.items()} for n in range(SAMPLES)]
    assert grew(rows) == []


@pytest.mark.parametrize(
    ("quantity", "per_sample"),
    [
        ("anonymous", 10 * 50 * 20.0),  # 20 bytes a check, at 50 checks a second and a sample every 10 s
        ("private", 10 * 50 * 20.0),
        ("descriptors", 1 / 60),  # one per certificate rotation
        ("threads", 1 / 60),
        ("log files", 8000.0),
        ("tables content", 3000.0),
        ("tables file", 60_000.0),
        ("log entries", 1.0),
        ("records", 5.0),
    ],
)
def test_steady_resource_leak_is_detected(quantity: str, per_sample: float) -> None:
    rows = [{**LEVELS, quantity: LEVELS[quantity] + int(n * per_sample)} for n in range(SAMPLES)]
    assert grew(rows) == [quantity]


@pytest.mark.parametrize(
    ("quantity", "low", "high"),
    [("anonymous", 40 * MIB, 45 * MIB), ("private", 40 * MIB, 45 * MIB), ("log entries", 280, 1200)],
)
def test_oscillation_is_not_reported_as_growth(quantity: str, low: int, high: int) -> None:
    def level(sample: int) -> int:
        samples_on_higher_step = 44 if sample < SAMPLES // 2 else 46
        return high if sample % 90 < samples_on_higher_step else low

    assert grew([{**LEVELS, quantity: level(n)} for n in range(SAMPLES)]) == []


def test_late_spike_in_open_file_descriptors_is_reported() -> None:
    rows = [{**LEVELS, "descriptors": 25 + 12 * (n == 700)} for n in range(SAMPLES)]
    assert grew(rows) == ["descriptors"]


def test_brief_spike_in_open_files_is_not_reported_as_a_leak():
    rows = [{**LEVELS, "descriptors": 25 + 7 * (n == 700)} for n in range(SAMPLES)]
    assert grew(rows) == []


def test_single_leaked_file_descriptor_is_detected():
    rows = [{**LEVELS, "descriptors": 25 + (n >= 500)} for n in range(SAMPLES)]
    assert grew(rows) == ["descriptors"]


def test_samples_with_a_missing_metric_are_tolerated() -> None:
    rows: list[Sample] = [dict(LEVELS) for _ in range(SAMPLES)]
    rows[3] = {name: value for name, value in LEVELS.items() if name != "records"}
    assert grew(rows) == []
    assert all("GREW" not in line for line in table(changes({"mx1": rows})))


def test_request_rate_is_measured_early_and_late_in_a_soak_run() -> None:
    rows = [{"at": 10.0 * n, "asked": 100.0 * n if n < 20 else 2000.0 + 50 * (n - 20)} for n in range(40)]
    assert rates(rows, "asked") == pytest.approx((10.0, 5.0))


def test_growth_analysis_requires_a_minimum_number_of_samples() -> None:
    with pytest.raises(AssertionError, match="show nothing"):
        changes({"mx1": [LEVELS] * 8})


@pytest.mark.slow
def test_measurement_reports_process_memory_descriptors_and_file_sizes(tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "1.segment").write_bytes(bytes(8192))
    with lmdb.open(str(tmp_path / "tables"), max_dbs=2) as env, env.begin(write=True) as transaction:
        transaction.put(b"key", b"", db=env.open_db(b"one", transaction))
    before = measured(os.getpid(), tmp_path)
    held, opened = bytearray(b"x" * (64 * MIB)), (tmp_path / "file").open("wb")
    after = measured(os.getpid(), tmp_path)
    opened.close()
    assert after["anonymous"] - before["anonymous"] > 0.9 * len(held)
    assert after["private"] - before["private"] > 0.9 * len(held)
    assert after["descriptors"] == before["descriptors"] + 1
    assert before["threads"] >= 1
    assert before["log files"] == 8192
    assert before["tables content"] == content(tmp_path / "tables") == len(b"key")


def test_memory_mapped_database_pages_do_not_count_as_private_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(growth, "content", lambda environment: 0)  # LMDB opens nothing twice in a process
    (tmp_path / "log").mkdir()
    with lmdb.open(str(tmp_path / "tables"), map_size=64 * MIB) as env:
        with env.begin(write=True) as transaction:
            transaction.put(b"key", bytes(16 * MIB))
        before = measured(os.getpid(), tmp_path)
        with env.begin(buffers=True) as transaction:
            value = transaction.get(b"key")
            assert value is not None
            assert not any(value[:: os.sysconf("SC_PAGESIZE")])
            after = measured(os.getpid(), tmp_path)
    assert after["tables map"] == 64 * MIB
    assert after["private"] - before["private"] < 4 * MIB


def test_total_size_skips_files_deleted_after_listing(tmp_path):
    (tmp_path / "kept").write_bytes(b"123")
    (tmp_path / "next").write_bytes(b"45")
    listed = list(tmp_path.iterdir())
    (tmp_path / "next").unlink()
    assert growth.total_size(listed) == 3


def load_samples(per_second_later=50, entries_later=65_000):
    """Return the samples of a run whose first half has 50 checks a second, and 65,000 entries in the ring."""
    first_half = [{"at": n, "asked": 50 * n, "ring entries": 65_000} for n in range(20)]
    second_half = [
        {"at": 20 + n, "asked": 1000 + per_second_later * n, "ring entries": entries_later} for n in range(20)
    ]
    return first_half + second_half


def test_small_throughput_variation_counts_as_steady_load():
    assert growth.unsteadiness(load_samples(per_second_later=48, entries_later=62_000)) == []


def test_drop_in_throughput_is_detected():
    (problem,) = growth.unsteadiness(load_samples(per_second_later=40))
    assert "50 checks a second in the second quarter, 40 in the last" in problem


def test_drop_in_load_during_a_soak_run_is_detected():
    (problem,) = growth.unsteadiness(load_samples(entries_later=30_000))
    assert "65,000 entries in the ring in the second quarter, 30,000 in the last" in problem
