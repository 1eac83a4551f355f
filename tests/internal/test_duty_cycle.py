"""Long work takes its share of the time, and no more."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.internal.throttling.duty_cycle import rest_after


@given(step=st.floats(0.000_001, 100), share=st.floats(0.001, 1))
def test_a_step_has_its_share_of_the_time_until_the_next_one(step, share):
    assert step / (step + rest_after(step, share)) == pytest.approx(share)


def test_a_slow_step_rests_no_longer_than_the_limit():
    assert rest_after(60, 1 / 4, longest=0.15) == 0.15
