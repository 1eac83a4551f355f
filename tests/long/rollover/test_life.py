"""A member joins and is removed under load: not one check is lost, doubled, answered without the cluster, or an error.

How fast that is, is printed, and decides nothing here; `python -m tests.long.rollover` measures it.
"""

from pathlib import Path

import pytest

from tests.long.rollover.life import live
from tests.support.served import LongDeadlineServed

pytestmark = pytest.mark.usefixtures("real_nodes")

PER_SECOND = 200.0


@pytest.mark.nightly
@pytest.mark.slow
def test_certificate_rotation_does_not_disrupt_greylisting(tmp_path: Path) -> None:
    life = live(tmp_path, per_second=PER_SECOND, quiet_s=0.5, kind=LongDeadlineServed)
    for each in life.stretches:
        print(each)
    assert life.errors == []
    assert life.degraded == []
    assert not any(life.wrong.values())
    assert all(each.checks for each in life.stretches)
    assert life.generation == 6, "three to grow, one each to join, to remove and on demand"
