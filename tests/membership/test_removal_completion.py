"""Once a voter has left, any quorum of the other voters can change the members again."""

from __future__ import annotations

from itertools import combinations
from pathlib import Path

import pytest

from raftcluster import Node
from raftcluster.membership.changes.removal import removal_stage
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.manifests import is_endorsed, majority
from tests.support.cluster_world import joined_by
from tests.support.clusters import SECONDS, Cluster


def view_of(node: Node) -> ClusterView:
    return node.query("cluster", ClusterView.read, consistency="linearizable")


@pytest.mark.parametrize("size", range(3, 8))
def test_a_removal_waits_for_certificates_only_if_some_quorum_could_not_endorse(size: int) -> None:
    log = joined_by(*(f"n{number}" for number in range(2, size + 1)))
    assert len(log.view.chain_voters()) == size
    log.apply("leaving", "n2")
    assert removal_stage(log.view, "n2") == "removing"
    log.apply("removed", "n2")
    view = log.view
    quorums = combinations(view.live(), majority(size - 1))
    can_all_endorse = all(is_endorsed(view.chain_voters(), quorum) for quorum in quorums)
    assert removal_stage(view, "n2") == ("complete" if can_all_endorse else "renewing")


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
@pytest.mark.parametrize("how", ["by-another", "by-itself", "demoted"])
def test_the_chain_has_dropped_the_fourth_voter_when_the_call_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    with Cluster(tmp_path, 4) as cluster:
        leader = cluster.leader()
        gone, node = cluster.nodes[leader], cluster.nodes[(leader + 1) % 4]
        if how == "demoted":
            node.members.set_role(gone.name, "observer", deadline=SECONDS)
        elif how == "by-itself":
            gone.members.remove(gone.name, wait_s=SECONDS)
        else:
            # An aborted generation pauses automatic renewals for longer than a removal waits.
            with monkeypatch.context() as patch:
                patch.setattr(decisions, "_end_collect_phase", lambda *arguments: [])
                node.certs.rotate()
                node.certs.abort()
            node.members.remove(gone.name, wait_s=SECONDS)
        assert gone.id not in view_of(node).chain_voters()
