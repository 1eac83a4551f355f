"""Each mechanism for observers is necessary: a known seed fails without it."""

import pytest

from tests.support.modules import run_module


@pytest.mark.nightly(part="simulation")
def test_simulation_fails_without_each_mechanism_for_observers():
    run_module("tests.simulation", "--mutation", "--profile", "observers")
