"""A leader whose file system is frozen. `python -m tests.long.alarms --freezes` measures how soon this happens."""

from pathlib import Path

import pytest

from tests.chaos.volumes import LoopVolume
from tests.long.alarms.campaign import health, running
from tests.support.helpers import eventually


@pytest.mark.nightly
def test_leader_with_a_frozen_disk_raises_an_alarm_and_is_replaced(tmp_path: Path) -> None:
    with running(tmp_path, LoopVolume, rate=0) as campaign:
        leader = campaign.cluster.leader()
        campaign.freeze(leader)  # The cluster is idle until the alarm stands.
        assert campaign.cluster.leader() is not leader
        eventually(lambda: all(health(node).level == "ok" for node in campaign.cluster.nodes))
