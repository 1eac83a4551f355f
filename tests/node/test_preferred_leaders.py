"""Preferred hosts and an operator's transfer, with real nodes. tests/simulation/test_placement.py has the rules."""

from pathlib import Path

import pytest

from raftcluster.errors import Rejected
from raftcluster.node.leader_wishes import HOLD_SECONDS, read_wishes
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def test_leadership_moves_to_the_preferred_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.consensus.placement.CHECK_SECONDS", 0.05)
    monkeypatch.setattr("raftcluster.consensus.placement.STEADY_SECONDS", 0.2)
    # A loaded machine has elections of its own, after which a member would be passed over.
    monkeypatch.setattr("raftcluster.consensus.placement.PASS_OVER_SECONDS", (0.2,))
    with Cluster(tmp_path, 3) as cluster:
        node, other, preferred = (cluster.nodes[number] for number in range(3))

        def is_held(seconds_later: float = 0) -> bool:
            later_ms = int(1000 * seconds_later)
            wishes = node.query(
                "cluster", lambda tables, time: read_wishes(tables, time + later_ms), consistency="local"
            )
            return wishes.is_held

        assert node.members.prefer([]) == []
        with pytest.raises(Rejected, match="nobody is not a member"):
            node.members.prefer([preferred.name, "nobody"])
        assert node.members.preferred() == []

        assert node.members.prefer([preferred.name, preferred.id], author="ann", reason="fast") == [preferred.name]
        change = node.members.log(1)[0]
        assert (change.action, change.subject, change.author) == ("prefer", preferred.name, "ann")
        eventually(lambda: other.status()["preferred"] == [preferred.name], SECONDS)
        eventually(lambda: node.status()["leader"] == preferred.id, SECONDS)

        node.transfer(other.name, deadline=SECONDS)
        assert is_held(HOLD_SECONDS - 120)
        assert not is_held(HOLD_SECONDS)
        node.members.prefer([preferred.name])
        assert not is_held()
        eventually(lambda: node.status()["leader"] == preferred.id, SECONDS)

        eventually(lambda: node._mesh.links()[other.id].distance, SECONDS, "the kernel tells the distance")
        node.verify().check()
        assert node.members.prefer([]) == []
        assert node.members.preferred() == []

        node.members.set_role(other.name, "observer", deadline=SECONDS)
        with pytest.raises(Rejected, match="is an observer, and cannot lead"):
            node.members.prefer([other.name])
