"""Long work takes its share of the time, and no more."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.internal.throttling.duty_cycle import rest_after


@given(step=st.floats(0.000_001, 100), share=st.floats(0.001, 1))
def test_pause_length_is_computed_from_the_duty_cycle(step, share):
    assert step / (step + rest_after(step, share)) == pytest.approx(share)


def test_pause_after_a_slow_step_is_capped():
    assert rest_after(60, 1 / 4, longest=0.15) == 0.15
