"""The nightly export of a large mail log to a real rsyslog, over a transport that the seed chooses."""

from random import Random

import pytest

from tests.long.export.__main__ import TRANSPORTS
from tests.support.helpers import SEED
from tests.support.modules import run_module

pytestmark = [pytest.mark.nightly(part="chaos"), pytest.mark.root]


def test_every_entry_arrives_or_is_reported_lost_after_the_receiver_restarts():
    run_module("tests.long.export", "--events", 40_000, "--transport", Random(SEED).choice(TRANSPORTS))
