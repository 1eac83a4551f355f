"""At any steady rate of units, a sweep keeps up with them and takes about the same share of each second."""

from collections import Counter

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from raftcluster.storage.sweep_pace import MIN_KEYS_PER_SECOND, SweepPace

LARGEST_SLICE = 4_096
UNITS = 30


@pytest.mark.slow
@settings(max_examples=40)
@example(interval=0.1, keys=1_110)
@given(interval=st.floats(0.1, 60), keys=st.integers(1, 12_000))
def test_background_merge_keeps_up_with_a_steady_write_rate(interval, keys):
    pace = SweepPace(LARGEST_SLICE, 0.0)
    for number in range(-20, 0):  # The generation fills before it is swept.
        pace.on_unit(keys, (number + 21) * interval)
        pace.on_no_slice((number + 21) * interval)
    swept_by_second, largest_slice = Counter(), 0
    for number in range(21, 21 + UNITS):
        now = number * interval
        pace.on_unit(keys, now)
        assert not pace.is_late
        while (now := max(now, pace.due_at)) < (number + 1) * interval:
            swept_by_second[int(now)] += pace.slice_keys
            largest_slice = max(largest_slice, pace.slice_keys)
            pace.on_slice(pace.slice_keys, now)
    assert swept_by_second.total() >= (UNITS - 2) * keys
    # A second is charged the whole slice that begins in it, although the pause after that slice reaches into the next.
    assert max(swept_by_second.values()) <= 2 * max(MIN_KEYS_PER_SECOND, keys / interval) + largest_slice
