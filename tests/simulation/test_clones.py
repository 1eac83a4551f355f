"""Named seeds in which a copy of a member runs beside its original."""

import pytest

from raftcluster.consensus import rollback_detector
from tests.simulation.simulation import simulate

pytestmark = pytest.mark.slow


def test_members_stay_apart_if_the_receipt_from_the_other_history_arrives_first(monkeypatch):
    """n1 commits with the original, and n2 with the copy. n2 has compacted its log, so the digests show nothing."""
    outcome = simulate("clone_recent", 929382349)
    assert outcome.violations == []
    assert outcome.counts["forks"] == 1
    monkeypatch.setattr(rollback_detector, "later_witnesses", lambda receipt, than: [])
    assert simulate("clone_recent", 929382349).violations[0].startswith("lost")
