"""A nightly sample of real faults, and of the alarms that they must raise."""

from random import Random

import pytest

from tests.long.alarms.faults import CASES
from tests.support.helpers import SEED
from tests.support.modules import run_module

pytestmark = pytest.mark.nightly(part="chaos")


@pytest.mark.root
def test_alarm_lasts_as_long_as_its_fault():
    names = [case.name for case in Random(SEED).sample(CASES, 6)]
    run_module("tests.long.alarms", "--faults", *names)


def test_failed_member_is_announced_once_and_in_time():
    run_module("tests.long.alarms", "--failures", 2, "--seed", SEED)


@pytest.mark.root
def test_frozen_disk_is_announced_once_and_in_time():
    run_module("tests.long.alarms", "--freezes", 1, "--seed", SEED)
