"""The nightly soak test of three real nodes."""

import pytest

from tests.support.modules import run_module

pytestmark = pytest.mark.nightly(part="soak")


def test_resource_usage_stays_flat_under_load():
    # Records expire by the minute, so the tables need most of a quarter of five minutes to reach their full size.
    run_module("tests.long.soak", "--hours", 0.34, "--checks", 80)
