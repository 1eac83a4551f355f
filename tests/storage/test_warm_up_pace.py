"""While writes arrive, the warm-up uses a third of a cloud volume's I/O budget, however fast the disk responds."""

import pytest

from raftcluster.storage.warm_up_pace import ThreadUsage, WarmUpPace


@pytest.mark.parametrize(
    ("reads", "size", "busy_seconds"), [(0, 0, 0.015), (50, 204_800, 0.050), (0, 1_000_000, 0.025)]
)
def test_cache_warm_up_is_throttled_while_the_log_is_being_written(reads, size, busy_seconds):
    pace = WarmUpPace()
    pace.on_slice(ThreadUsage(10, 0, 0), ThreadUsage(10.005, reads, size), log_frames=1)
    assert pace.due_at == pytest.approx(10 + busy_seconds)

    pace.on_slice(ThreadUsage(20, 0, 0), ThreadUsage(20.005, reads, size), log_frames=1)
    assert pace.due_at == pytest.approx(20.006)
