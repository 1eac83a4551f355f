"""The nightly replacement of certificates under load, at a higher rate and a shorter deadline than in `test_life`."""

import pytest

from tests.support.modules import run_module

pytestmark = pytest.mark.nightly(part="chaos")


def test_checks_meet_the_default_deadline_while_certificates_are_replaced():
    run_module("tests.long.rollover", "--rounds", 1, "--quiet", 1)
