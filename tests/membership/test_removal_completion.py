"""Once a voter has left, any quorum of the other voters can change the members again."""

from functools import partial
from itertools import combinations
from pathlib import Path

import pytest

from raftcluster import InProgress, Node
from raftcluster.errors import Removed
from raftcluster.membership import api
from raftcluster.membership.api import Members
from raftcluster.membership.changes import removal
from raftcluster.membership.changes.removal import RENEWAL_TIMEOUT, removal_stage
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.reconciliation.actions import Relink
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.manifests import is_endorsed, majority
from tests.support.certificate_simulator import CertificateSimulator, joined_by
from tests.support.certificate_simulator import Node as SimulatedNode
from tests.support.clusters import SECONDS, Cluster
from tests.support.commands import run
from tests.support.helpers import eventually


def view_of(node: Node) -> ClusterView:
    return node.query("cluster", ClusterView.read, consistency="linearizable")


@pytest.mark.parametrize("size", range(3, 8))
def test_removal_is_incomplete_until_every_quorum_can_sign_membership_changes(size: int) -> None:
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
def test_removal_and_demotion_wait_until_the_voter_list_is_updated(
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


def simulated_voters(size: int) -> CertificateSimulator:
    world = CertificateSimulator(1)
    for number in range(2, size + 1):
        world.admit(f"n{number}", 0.0)
    world.link(1.0)
    world.time = True
    return world


@pytest.mark.slow
@pytest.mark.parametrize("is_up", [False, True])
def test_removal_among_healthy_voters_needs_one_generation(is_up: bool) -> None:
    world = simulated_voters(4)
    before = world.log.view.newest
    if not is_up:
        world.stop("n4")
    world.log.apply("leaving", "n4")
    world.run_until_phase("switch")
    world.stop("n4")
    world.run(0.0)
    assert (world.log.view.newest, world.voters) == (before + 1, {"n1", "n2", "n3"})


def run_for(world: CertificateSimulator, seconds: float) -> None:
    """Advance the simulated time."""
    end = world.log.time + seconds * 1000
    while world.log.time < end:
        world.round(0.0)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> CertificateSimulator:
    """Four voters, of which n1 always leads."""
    monkeypatch.setattr("tests.support.certificate_simulator.ROUND_MS", 100)
    world = simulated_voters(4)
    world.leader = "n1"
    monkeypatch.setattr(world, "elect", lambda: None)
    return world


@pytest.mark.slow
@pytest.mark.parametrize("phase", ["collect", "trust", "switch"])
def test_member_that_hangs_during_a_rotation_can_be_removed(world, monkeypatch, phase):
    world.log.apply("rotate", "x", [], True)
    world.run_until_phase(phase)
    world.node("n4").is_hung = True
    perform = SimulatedNode.perform

    def perform_without_answer(node, action, view):
        if isinstance(action, Relink):
            action = Relink(tuple(peer for peer in action.peers if peer != "n4"))
        return perform(node, action, view)

    monkeypatch.setattr(SimulatedNode, "perform", perform_without_answer)
    world.log.apply("leaving", "n4")
    run_for(world, RENEWAL_TIMEOUT)
    assert removal_stage(world.log.view, "n4") == "complete"


@pytest.mark.slow
@pytest.mark.parametrize(("is_other_linked", "attempts"), [(True, 2), (False, 1)])
def test_failed_renewals_pause_and_a_hung_member_stays_only_if_needed(world, is_other_linked, attempts):
    before = world.log.view.newest
    world.node("n2").is_hung = world.node("n4").is_hung = True
    if not is_other_linked:
        world.stop("n2")
    world.log.apply("leaving", "n4")
    run_for(world, 60)
    assert world.log.view.newest == before + attempts
    assert ("n4" not in world.log.view.live()) == is_other_linked

    world.node("n2" if is_other_linked else "n4").is_hung = False
    run_for(world, RENEWAL_TIMEOUT)
    assert removal_stage(world.log.view, "n4") == "complete"


@pytest.mark.slow
@pytest.mark.parametrize("by_itself", [False, True])
@pytest.mark.parametrize(
    ("size", "victims", "linked_ms"),
    [(4, ["n1"], 0), (4, ["n2"], 0), (4, ["n2"], 5_000), (4, ["n2"], 60_000), (6, ["n2", "n3"], 5_000)],
)
def test_member_removal_completes_even_if_other_voters_die(
    size: int, victims: list[str], linked_ms: int, by_itself: bool
) -> None:
    """The victims keep their links for `linked_ms`, as after a power failure, or with a hung disk."""
    world = simulated_voters(size)
    if by_itself:
        world.log.apply("rotate", "remove n4", ["n4"], False)
    world.log.apply("leaving", "n4")
    for victim in victims:
        world.node(victim).is_hung = True
    start = world.log.time
    while world.log.view.removing:
        assert world.log.time < start + RENEWAL_TIMEOUT * 1000
        for victim in victims:
            if world.node(victim).up and world.log.time >= start + linked_ms:
                world.stop(victim)
        world.round(0.0)
    view = world.log.view
    assert is_endorsed(view.chain_voters(), set(view.live()) - set(victims))
    assert removal_stage(view, "n4") == "complete"


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_unfinished_self_removal_is_reported_as_in_progress(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 4) as cluster:
        gone, node = cluster.nodes[3], cluster.nodes[0]
        eventually(lambda: len(view_of(gone).chain_voters()) == 4, SECONDS)
        repeat = partial(run, cluster.path(3), "members", "remove", gone.name)
        with monkeypatch.context() as patch:
            # The leader does not keep the node, as if it had no link to it.
            patch.setattr(removal, "_must_stay", lambda *arguments: False)
            patch.setattr(Members, "_renew_without_this_node", lambda *arguments: None)
            patch.setattr(decisions, "_is_time_to_renew", lambda *arguments: False)
            with pytest.raises(InProgress, match="left the cluster before it was complete"):
                gone.members.remove(gone.name, wait_s=SECONDS)
            eventually(lambda: repeat().returncode == InProgress.exit_code, SECONDS)
        node.members.remove(gone.name, wait_s=SECONDS)
        eventually(lambda: repeat().returncode == 0, SECONDS)


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_removal_timeout_names_the_wait_that_expired(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 4) as cluster:
        gone, node = cluster.nodes[3], cluster.nodes[0]
        eventually(lambda: len(view_of(node).chain_voters()) == 4 and not view_of(node).pending, SECONDS)
        monkeypatch.setattr(decisions, "_end_collect_phase", lambda *arguments: [])
        monkeypatch.setattr(api, "RENEWAL_TIMEOUT", 0.25)
        with pytest.raises(InProgress, match=r"within 0\.25 s"):
            node.members.remove(gone.name, wait_s=SECONDS)


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
@pytest.mark.parametrize("is_own", [False, True])
def test_node_that_is_removed_during_its_checks_reports_only_its_own_removal_as_done(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_own: bool
) -> None:
    with Cluster(tmp_path, 3) as cluster:
        gone, node = cluster.nodes[2], cluster.nodes[0]
        eventually(lambda: len(view_of(gone).chain_voters()) == 3, SECONDS)

        def overtake(member) -> None:
            node.members.remove(gone.name, wait_s=SECONDS)
            eventually(lambda: gone.failure, SECONDS)

        monkeypatch.setattr(gone.members, "_check_removal", overtake)
        if is_own:
            assert gone.members.remove(gone.name).node_id == gone.id
        else:
            with pytest.raises(Removed):
                gone.members.remove(node.name)
