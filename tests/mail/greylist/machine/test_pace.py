"""Expiry and `forget` are rate-limited by cluster time, and expiry keeps up with any traffic pattern."""

from itertools import count, islice

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from raftcluster.consensus.cluster_time import IDLE_STAMP_MS
from raftcluster.internal.machines.feature_gate import OPEN
from raftcluster.internal.machines.machine_parts import STATE
from raftcluster.mail.greylist.machine import expiry, pace, tombstones
from raftcluster.mail.greylist.machine.record import RECORDS
from raftcluster.mail.greylist.records.idle_expiry import IdleExpiry
from raftcluster.mail.greylist.records.rewind import rewind_greylist
from tests.mail.greylist.machine.greylist_host import DAY, HOUR, WINDOW, GreylistHost, change, check, key


class ExpiringHost(GreylistHost):
    """A greylist that also gets the entries of `IdleExpiry`, and the hourly one of an idle leader."""

    def __init__(self, window: int = WINDOW) -> None:
        super().__init__()
        self.propose("greylist", change({"delay": 60, "access_line_delay": 60, "window": window // 1000}))
        self.records = self.rows.rows[RECORDS]
        self._numbers = count()
        self._idle_expiry = IdleExpiry(self, OPEN)
        self._next_step = self.now

    def receive(self, triplets: int) -> int:
        """Apply one entry with new triplets, and return the number of records that it has deleted."""
        before = len(self.records)
        self.entry("greylist", [check(number, revision=1) for number in islice(self._numbers, triplets)])
        return before + triplets - len(self.records)

    def wait(self, milliseconds: int) -> None:
        end = self.now + milliseconds
        stamped_at = self.now
        while self._next_step <= end:
            self.now = self._next_step
            if self.now - stamped_at > IDLE_STAMP_MS:
                stamped_at = self.now
                self.idle()
            self._next_step += round(1000 * self._idle_expiry._step())
        self.now = end


@pytest.mark.slow
@settings(max_examples=25)
@given(st.lists(st.tuples(st.integers(0, 400) | st.integers(0, 400 * DAY), st.integers(0, 200)), max_size=20))
def test_deletion_of_expired_records_is_rate_limited(entries: list[tuple[int, int]]) -> None:
    site = ExpiringHost()
    site.receive(1_500)
    site.now += WINDOW + 2 * HOUR
    assert site.receive(0) == 64
    stepped_at = site.now
    for pause, triplets in entries:
        site.now += pause
        if deleted := site.receive(triplets):
            assert deleted <= min(64, (site.now - stepped_at) / 5)
            stepped_at = site.now
    assert sorted(site.indexed()) == sorted(site.records)


@pytest.mark.parametrize("entry_interval", [1, 20, 250])
@pytest.mark.parametrize(("indexed", "per_second"), [(0, 200), (16_500_000, 200), (86_400_000, 1_000)])
def test_expired_record_cleanup_rate_scales_with_table_size(entry_interval: int, indexed: int, per_second: int) -> None:
    site = ExpiringHost()
    site.receive(1_500)
    expiry.write_due(site.rows, {}, taken=-indexed)
    site.now += WINDOW + 2 * HOUR
    site.idle()
    deleted = 0
    for _ in range(1_000 // entry_interval):
        site.now += entry_interval
        deleted += site.receive(0)
    assert deleted == per_second


@pytest.mark.slow
@settings(max_examples=25)
@given(
    window=st.sampled_from([HOUR, 5 * HOUR, WINDOW]),
    entries=st.lists(st.tuples(st.integers(1, 1_000), st.integers(0, 500) | st.integers(0, DAY)), max_size=8),
)
@example(window=HOUR, entries=[(100, HOUR // 5)] * 60)
def test_expired_record_is_deleted_within_three_hours(window: int, entries: list[tuple[int, int]]) -> None:
    site = ExpiringHost(window)
    for triplets, pause in [*entries, (0, window + 3 * HOUR)]:
        site.receive(triplets)
        site.wait(pause)
        assert all(expiry.read_expiry(site.rows, each) > site.now - 3 * HOUR for each in site.records)
    assert not site.indexed()


def test_record_expiry_adds_no_raft_proposals_under_low_traffic() -> None:
    site = ExpiringHost()
    for _ in range(20):
        site.receive(30)
        site.wait(7 * HOUR)
        assert pace.EXPIRED_AT not in site.rows.rows[STATE]
    assert site.proposals == 1, "only the settings were proposed"


def test_background_deletion_is_rate_limited() -> None:
    site = ExpiringHost()
    site.receive(1_000)
    stone, _ = site.propose("greylist", ["forget", {"sender-domain": "example.net"}, "", "", ""])
    for _ in range(2 * pace.SHORTEST_STEP_MS):
        site.now += 1
        site.idle()
    found = tombstones.read_tombstone(site.rows, stone)
    assert found is not None
    assert found.place == [RECORDS, key(3 * tombstones.ENTRY_ROWS - 1) + b"\0"]


def test_expiry_continues_after_the_clock_is_set_back() -> None:
    site = ExpiringHost()
    true_time = site.now
    site.now += 400 * DAY
    site.receive(100)
    site.now += WINDOW + 2 * HOUR
    site.idle()
    site.now = true_time
    rewind_greylist(site.rows, true_time)
    site.receive(1)
    site.now += WINDOW + 2 * HOUR
    assert site.receive(0) == 1
