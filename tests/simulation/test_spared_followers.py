"""All invariants hold under faults while leaders defer appends to some followers.

Simulated clients are too few to keep a leader busy. So here a leader counts as busy from its third entry on.
"""

from collections.abc import Set
from typing import Any

import pytest

from raftcluster.consensus import follower_pace
from raftcluster.consensus.follower_pace import FollowerPace
from tests.simulation.simulation import simulate

pytestmark = pytest.mark.slow


@pytest.mark.nightly
@pytest.mark.parametrize("profile", ["snapshot", "membership_snapshot", "adversarial", "power", "hung_disk", "seven"])
def test_invariants_hold_when_appends_to_some_followers_are_deferred(
    profile: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    spared: list[str] = []
    spare_entry = FollowerPace.spare_entry

    def spare_and_note(*arguments: Any) -> Set[str]:
        followers = spare_entry(*arguments)
        spared.extend(followers)
        return followers

    monkeypatch.setattr(FollowerPace, "spare_entry", spare_and_note)
    monkeypatch.setattr(follower_pace, "RACE_ENTRIES", 2)
    monkeypatch.setattr(follower_pace, "PAUSE_SECONDS", 60.0)
    monkeypatch.setattr(follower_pace, "SLOW_COMMIT_SECONDS", 60.0)
    for seed in range(2):
        assert simulate(profile, seed).violations == []
    assert spared
