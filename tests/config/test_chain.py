"""The hash chain over all changes: altered, missing and inserted rows are found by their revisions."""

import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster import codec
from raftcluster.config import history
from raftcluster.config import machine as config_machine
from raftcluster.config.change_chain import ProofPosition, prove, read_proof
from raftcluster.config.machine import CHANGES, HEAD, HISTORY, KEPT, VALUES, ConfigMachine, digest_of
from raftcluster.internal.machines.machine_parts import NUMBER
from tests.support.builders import make_config
from tests.support.histories import shorten_histories
from tests.support.local_host import LocalHost, LocalTables, MemoryRows
from tests.support.parts import backend_of


class RevisedConfig:
    """A configuration with 14 revisions, among them transactions, a deletion and a large value."""

    def __init__(self) -> None:
        self.host = LocalHost([ConfigMachine()])
        self.config = make_config(self.host, MemoryRows())
        self.rows: LocalTables = self.host.tables["config"]
        for number in range(6):
            self.config.set("a", number, author="me", reason="why")
            self.config.transact([], [("set", "b", [number]), ("set", "c/d", {"n": number})])
        self.config.delete("b")
        self.config.set("c/d", random.Random(1).randbytes(100_000).hex())


@pytest.fixture
def cluster() -> Iterator[RevisedConfig]:
    cluster = RevisedConfig()
    yield cluster
    backend_of(cluster.config).close()


def test_unmodified_history_passes_verification(cluster: RevisedConfig) -> None:
    proof = cluster.config.verify()
    assert (proof.first, proof.last, proof.bad, proof.reason) == (1, 14, None, "")
    assert proof == RevisedConfig().config.verify()
    cluster.config.set("a", 9)
    assert cluster.config.verify().digest != proof.digest
    empty = make_config(LocalHost([ConfigMachine()]), MemoryRows()).verify()
    assert (empty.first, empty.last, empty.bad) == (1, 0, None)


def test_verify_tolerates_concurrent_config_changes(cluster: RevisedConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "ROWS", 1)
    shorten_histories(monkeypatch, 4)
    monkeypatch.setattr(config_machine, "CONFIG_CHANGES", 12)
    place, number = ProofPosition(), 0
    while not place.done:
        place = prove(cluster.rows, place, 1)
        number += 1
        if number % 2 and number < 60:
            cluster.config.set("a", number)
    assert number > 60
    assert read_proof(cluster.rows, place).bad is None
    assert read_proof(cluster.rows, place).first == read_proof(cluster.rows, place).last - 11
    assert cluster.config.verify().bad is None


def test_history_is_verified_in_small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """A step runs on the tick thread."""
    host = LocalHost([ConfigMachine()])
    config = make_config(host, MemoryRows())
    for number in range(10):
        config.transact([], [("set", f"k/{key}", number) for key in range(200)])
    rows, place, most = host.tables["config"], ProofPosition(), 0
    unpacked: list[bytes] = []
    unpack = codec.unpack

    def recording_unpack(data: bytes, **more: Any) -> Any:
        unpacked.append(data)
        return unpack(data, **more)

    monkeypatch.setattr(codec, "unpack", recording_unpack)
    while not place.done:
        place = prove(rows, place, 100)
        most = max(most, sum(map(len, unpacked)))
        unpacked.clear()
    assert place.bad is None
    assert most < 250_000, "ten changes of 200 keys are 80 kB, read once in a step"


def revision_of(table: str, key: bytes, rows: LocalTables) -> int:
    """The revision that wrote this row."""
    if table == HISTORY:
        return int(NUMBER.unpack(key[-NUMBER.size :])[0])
    if table == CHANGES:
        return int(NUMBER.unpack(key)[0])
    return int(codec.unpack(rows.rows[VALUES][key if table == VALUES else b"c/d"])[0])


@pytest.mark.slow
@pytest.mark.parametrize("table", [VALUES, HISTORY, CHANGES, "parts"])
def test_verify_reports_which_revision_is_corrupt(cluster: RevisedConfig, table: str) -> None:
    dice = random.Random(table)
    print(f"seed {table!r}")
    rows = cluster.rows.rows[table]
    for key, row in sorted(rows.items()):
        for _ in range(12):
            place, bit = dice.randrange(len(row)), 1 << dice.randrange(8)
            rows[key] = row[:place] + bytes([row[place] ^ bit]) + row[place + 1 :]
            proof = cluster.config.verify()
            assert proof.bad == revision_of(table, key, cluster.rows if table != VALUES else RevisedConfig().rows), (
                key,
                place,
            )
            rows[key] = row
    assert cluster.config.verify().bad is None


@pytest.mark.parametrize("table", [VALUES, HISTORY, CHANGES, "parts"])
def test_verify_reports_which_revision_is_missing_a_row(cluster: RevisedConfig, table: str) -> None:
    rows = cluster.rows.rows[table]
    for key, row in sorted(rows.items()):
        expected = revision_of(table, key, cluster.rows)
        del rows[key]
        assert cluster.config.verify().bad == expected
        rows[key] = row


def forged_version(cluster: RevisedConfig) -> None:
    """A version with another value."""
    rows, key = cluster.rows.rows, b"a\0" + NUMBER.pack(5)
    version = codec.unpack(rows[HISTORY][key])
    rows[HISTORY][key] = codec.pack([*version[:2], 99, *version[3:]])


def forged_change(cluster: RevisedConfig) -> None:
    """A version with another value, and a change with its digest."""
    forged_version(cluster)
    rows, stamp = cluster.rows.rows, NUMBER.pack(5)
    before, time, (changed,) = codec.unpack(rows[CHANGES][stamp])
    version = rows[HISTORY][b"a\0" + stamp]
    rows[CHANGES][stamp] = codec.pack([before, time, [[*changed[:2], digest_of(version)]]])


def planted_version(cluster: RevisedConfig) -> None:
    cluster.rows.rows[HISTORY][b"b\0" + NUMBER.pack(5)] = cluster.rows.rows[HISTORY][b"b\0" + NUMBER.pack(6)]


def planted_value(cluster: RevisedConfig) -> None:
    cluster.rows.rows[VALUES][b"z"] = codec.pack([5, 0, 1, "", "", "mx1", 1, 1])


def newest_taken_back(cluster: RevisedConfig) -> None:
    """The last change is removed from all tables; only the head of the chain is left."""
    rows = cluster.rows.rows
    del rows[CHANGES][NUMBER.pack(14)], rows[HISTORY][b"c/d\0" + NUMBER.pack(14)]
    rows[VALUES][b"c/d"] = rows[HISTORY][b"c/d\0" + NUMBER.pack(12)]
    changes, forgotten, size = codec.unpack(rows[KEPT][b"c/d"])
    rows[KEPT][b"c/d"] = codec.pack([changes - 1, forgotten, size])
    rows["state"][b"revision"] = NUMBER.pack(13)


def forgotten_by_hand(cluster: RevisedConfig) -> None:
    """Versions are counted as dropped that still exist."""
    changes, _, size = codec.unpack(cluster.rows.rows[KEPT][b"a"])
    cluster.rows.rows[KEPT][b"a"] = codec.pack([changes, 3, size])


@pytest.mark.parametrize(
    ("forge", "bad"),
    [
        (forged_version, 5),
        (forged_change, 5),
        (planted_version, 5),
        (planted_value, 5),
        (newest_taken_back, 13),
        (forgotten_by_hand, 1),
    ],
)
def test_verify_reports_the_revision_of_a_forged_row(
    cluster: RevisedConfig, forge: Callable[[RevisedConfig], None], bad: int
) -> None:
    forge(cluster)
    proof = cluster.config.verify()
    assert proof.bad == bad, proof.reason


def test_rewritten_history_has_a_different_digest(cluster: RevisedConfig) -> None:
    """The whole chain is recomputed: only a digest noted elsewhere reveals it."""
    before = cluster.config.verify().digest
    forger = LocalHost([ConfigMachine()])
    forged = make_config(forger, MemoryRows())
    for entry in reversed(cluster.config.log()):
        if entry.key == "a":
            forged.set("a", entry.value, author="somebody else", reason=entry.reason)
    assert forged.verify().bad is None
    assert forged.verify().digest != before
    assert forger.tables["config"].rows["state"][HEAD].hex() == forged.verify().digest


@pytest.mark.slow
@given(
    st.lists(st.tuples(st.sampled_from("abc"), st.none() | st.integers(0, 3)), min_size=1, max_size=40),
    st.integers(1, 5),
    st.integers(3, 12),
)
@settings(max_examples=60)
def test_hash_chain_verifies_after_history_is_pruned(
    changes: list[tuple[str, int | None]], versions: int, listed: int
) -> None:
    with pytest.MonkeyPatch.context() as patched:
        shorten_histories(patched, versions)
        patched.setattr(config_machine, "CONFIG_CHANGES", listed)
        patched.setattr(history, "ROWS", 2)
        host = LocalHost([ConfigMachine()])
        config = make_config(host, MemoryRows())
        for key, value in changes:
            before = config.get(key)
            if value is None and before is None:
                continue
            config.delete(key) if value is None else config.set(key, value)
        proof = config.verify()
        assert proof.bad is None, proof.reason
        assert proof.first == max(1, config.revision() - listed + 1)
        assert len(host.tables["config"].rows[CHANGES]) == min(listed, config.revision())
