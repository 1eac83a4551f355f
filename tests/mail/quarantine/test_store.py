"""The packed sets and the store behave like plain sets and folders, in a fraction of the memory."""

import math
import random
import sys
import tracemalloc
from pathlib import Path

import pytest

from raftcluster.mail.quarantine import id_set
from raftcluster.mail.quarantine import store as quarantine_store
from raftcluster.mail.quarantine.file_sizes import GROUPS, FileSizes, equal_groups, group_of
from raftcluster.mail.quarantine.id_set import IdSet
from raftcluster.mail.quarantine.store import MessageStore
from tests.support.helpers import SEED


def any_ids(rng: random.Random, count: int) -> list[str]:
    """Return ids of few different bytes, so that one is often found across the border of two others."""
    return [bytes(rng.choices([0, 0, 0, 0, 0, 0, 1, 255], k=16)).hex() for _ in range(count)]


def test_id_set_behaves_like_a_sorted_set(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(id_set, "_PAGE_IDS", 2)
    rng = random.Random(SEED)
    pool = any_ids(rng, 80)
    packed = IdSet()
    plain: set[str] = set()
    for _ in range(300):
        ids = rng.sample(pool, rng.choice([0, 1, 5, 60]))
        assert packed.among(ids) == sorted(plain.intersection(ids))
        if rng.random() < 0.5:
            packed.add(ids)
            plain.update(ids)
        else:
            packed.remove(ids)
            plain.difference_update(ids)
        border = rng.choice(pool)
        assert len(packed) == len(plain)
        assert {message_id for message_id in pool if message_id in packed} == plain
        assert packed.after(border, 7) == sorted(message_id for message_id in plain if message_id > border)[:7]
        assert [message_id for batch in packed.batches(3) for message_id in batch] == sorted(plain, reverse=True)


def memory_of_messages(count: int) -> int:
    rng = random.Random(SEED)
    ids = [rng.randbytes(16).hex() for _ in range(count)]
    sizes = FileSizes()
    tracemalloc.start()
    try:
        packed = IdSet(ids)
        for message_id in ids:
            sizes.add(message_id, 1)
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(packed) == count
    return used


@pytest.mark.slow
def test_memory_per_message_is_below_50_bytes() -> None:
    """The difference leaves out the fixed cost of the groups, which depends on the version of Python."""
    assert memory_of_messages(30_000) - memory_of_messages(10_000) < 50 * 20_000
    if sys.version_info < (3, 15):
        assert memory_of_messages(10_000) < 50 * 10_000


def test_rescan_detects_externally_added_and_deleted_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quarantine_store, "_NAMES_PER_STEP", 3)
    added, deleted, *kept = sorted({*any_ids(random.Random(SEED), 20)})
    for name in (deleted, *kept, f".{added}.new", "notes.txt"):
        (tmp_path / name).write_bytes(b"four")
    store = MessageStore(tmp_path, 1_000)
    assert store.size <= 3 * 4, "the start does not wait for the whole folder"
    assert store.ids() == [deleted, *kept]
    assert store.size == 4 * (1 + len(kept))
    assert not (tmp_path / f".{added}.new").exists()

    (tmp_path / deleted).unlink()
    (tmp_path / added).write_bytes(b"1")
    assert sorted(message_id for ids in store.walk() for message_id in ids) == [added, *kept]
    assert store.ids() == [added, *kept]
    assert store.size == 1 + 4 * len(kept)


def test_checksums_show_where_two_stores_differ(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    extra, removed, *common = (rng.randbytes(16).hex() for _ in range(10))
    one = MessageStore(tmp_path / "one", 1_000)
    other = MessageStore(tmp_path / "other", 1_000)
    for message_id in (*common, extra):
        one.put(message_id, b"x")
    for message_id in (removed, *reversed(common), *common):
        other.put(message_id, b"x")
    other.remove(removed, written_before=math.inf)
    assert {*range(GROUPS)} - {*equal_groups(one.checksums(), other.checksums())} == {group_of(extra)}
    assert other.find(common[0][-20:]) == common[0]
    assert other.find(removed[-20:]) is None
