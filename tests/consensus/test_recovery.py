"""Recovery after a restart, and the cases in which a node must not continue."""

import pytest

from raftcluster.consensus.recovery import Anchor, check_stores, recover
from raftcluster.errors import StorageFailed
from raftcluster.storage.ports import Entry, LogImage
from tests.support.memory_storage import MemoryDisk, MemoryLog

ANCHOR = Anchor(3, 2, b"\x00c", 1, ("n1",), 7)
ENTRIES: list[Entry] = [(b"\x01", 1, 0), (b"\x01", 2, 1), (b"\x00c", 3, 2), (b"\x00d", 4, 2)]


def test_recovery_keeps_the_log_if_it_is_consistent_with_the_checkpoint() -> None:
    found = recover(LogImage(ENTRIES, 2, "n2", 3), ANCHOR)
    assert (found.entries, found.commit, found.term, found.vote, found.repair) == (ENTRIES, 3, 2, "n2", [])


@pytest.mark.parametrize("entries", [[], ENTRIES[:2], [*ENTRIES[:2], (b"\x00x", 3, 1)]])
def test_recovery_replaces_a_log_that_is_missing_the_checkpoint_entry(entries: list[Entry]) -> None:
    found = recover(LogImage(entries, 2, "n2", 2), ANCHOR)
    assert (found.entries, found.commit, found.vote) == (ANCHOR.entries(), 3, "n2")


def test_recovery_clamps_the_commit_index_to_the_last_log_entry() -> None:
    assert recover(LogImage(ENTRIES, 2, None, 99), None).commit == 4


def test_recovery_advances_the_term_to_the_checkpoint_term() -> None:
    found = recover(LogImage(ENTRIES[:1], 1, "n3", 1), ANCHOR)
    assert (found.term, found.vote) == (2, None)


@pytest.mark.parametrize("records", range(5))
def test_interrupted_log_repair_is_retried_after_a_restart(records: int) -> None:
    """Between the reset and the first append the log must not look as if it were gone."""
    disk = MemoryDisk()
    disk.entries = ENTRIES[:1]
    log = MemoryLog(disk)
    log.submit(recover(log.load(), ANCHOR).repair)
    disk.crash(records)
    again = MemoryLog(disk).load()
    check_stores(again, ANCHOR)
    assert recover(again, ANCHOR).entries == ANCHOR.entries()


def test_startup_fails_if_the_log_is_missing() -> None:
    with pytest.raises(StorageFailed, match="the log is gone"):
        check_stores(LogImage([], 0, None, 0), ANCHOR)


def test_startup_fails_if_the_tables_are_missing_and_the_log_is_compacted() -> None:
    with pytest.raises(StorageFailed, match="the tables are gone, and the log begins at entry 2"):
        check_stores(LogImage(ENTRIES[1:], 2, None, 3), None)
    check_stores(LogImage(ENTRIES, 2, None, 3), None)


def test_startup_fails_if_there_is_a_gap_between_the_tables_and_the_log() -> None:
    """Taking the older checkpoint's log would lose entries that the node has acknowledged."""
    for first in (2, 3):
        with pytest.raises(StorageFailed, match=f"they end at entry 3, and it begins at entry {first + 1}"):
            check_stores(LogImage(ENTRIES[first:], 2, None, 3), ANCHOR)
    check_stores(LogImage(ENTRIES[1:], 2, None, 3), ANCHOR)
