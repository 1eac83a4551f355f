"""A nightly sample of rollbacks of real nodes."""

import pytest

from tests.support.helpers import SEED
from tests.support.modules import run_module

pytestmark = pytest.mark.nightly(part="chaos")


def test_rolled_back_members_are_excluded():
    run_module("tests.long.rollbacks", "--rounds", 4, "--seed", SEED)
