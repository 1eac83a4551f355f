"""Simulated certificate rotations with crashes at any step, outages in any phase, and leader changes."""

import pytest

from raftcluster.membership.trust.generations import COLLECT_TIMEOUT_MS
from tests.support.certificate_simulator import ROUND_MS, CertificateSimulator

pytestmark = pytest.mark.slow

PHASES = ("collect", "trust", "switch")
SEEDS = range(10)


def cluster_of(seed: int, size: int, *, crash: float = 0.0) -> CertificateSimulator:
    print(f"seed {seed}")
    world = CertificateSimulator(seed)
    for number in range(2, size + 1):
        world.admit(f"n{number}", crash)
    return world


@pytest.mark.parametrize("seed", SEEDS)
def test_joins_and_certificate_renewal_complete_despite_random_crashes(seed: int) -> None:
    crash = 0.0 if seed == 0 else 0.2
    world = cluster_of(seed, 3, crash=crash)
    world.log.apply("rotate", "renew", [], True)
    world.run(crash)
    view = world.log.view
    assert view.active is not None
    assert view.active.number == 4
    assert {member.role for member in view.live().values()} == {"voter"}
    assert all(len(member.pins) == 1 and member.generation == 4 for member in view.live().values())


@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.parametrize("victim", ["the leader", "a follower"])
@pytest.mark.parametrize("seed", range(3))
def test_rotation_completes_after_a_node_restarts_in_any_phase(phase: str, victim: str, seed: int) -> None:
    """The clock is frozen, so the rotation waits for the node instead of excluding it."""
    world = cluster_of(seed, 3)
    world.log.apply("rotate", "x", [], True)
    world.run_until_phase(phase)
    node = (
        world.leader if victim == "the leader" else next(each for each in sorted(world.voters) if each != world.leader)
    )
    world.stop(node)
    for _ in range(300):
        world.round(0.0)
    world.start(node)
    world.run(0.1)
    assert world.log.view.active is not None
    assert world.log.view.active.number == 4 == world.log.view.newest


@pytest.mark.nightly
@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.parametrize("victim", ["the leader", "a follower"])
@pytest.mark.parametrize("seed", range(3))
def test_certificate_rotation_tolerates_a_node_outage_in_any_phase(phase: str, victim: str, seed: int) -> None:
    """The node misses its deadline, the others rotate three more times, and it is then readmitted automatically."""
    world = cluster_of(seed, 3)
    world.time = True
    world.log.apply("rotate", "x", [], False)
    world.run_until_phase(phase)
    node = (
        world.leader if victim == "the leader" else next(each for each in sorted(world.voters) if each != world.leader)
    )
    world.stop(node)
    world.run_until_phase("active")
    number = world.log.view.active.number  # type: ignore[union-attr]
    for _ in range(3):
        world.log.apply("rotate", "x", [], False)
        world.run_until_phase("active")
    assert world.log.view.active.number == number + 3  # type: ignore[union-attr]
    world.start(node)
    world.run(0.05)
    assert world.returns >= 1, "by the public chain, without a token"
    assert world.log.view.members[node].role == "voter"


@pytest.mark.parametrize("seed", range(3))
def test_rotation_that_requires_all_members_aborts_when_one_is_down(seed: int) -> None:
    world = cluster_of(seed, 3)
    world.time = True
    world.stop("n3") if world.leader != "n3" else world.stop("n2")
    number = world.log.apply("rotate", "x", [], True)
    world.run_until_phase("active")
    view = world.log.view
    assert view.active is not None
    assert view.active.number == number - 1
    assert view.newest == number
    assert view.aborted >= COLLECT_TIMEOUT_MS
    assert not any(member.asleep_since for member in view.live().values())
    for node in ("n2", "n3"):
        world.start(node)
    world.run(0.1)
    assert world.log.view.newest == number, "nobody was left behind"


@pytest.mark.parametrize("seed", range(3))
def test_cluster_shrinks_from_five_members_to_one(seed: int) -> None:
    """The manifest chain stays valid throughout: a majority of the previous voters endorses each link."""
    world = cluster_of(seed, 5)
    for left in (4, 3, 2, 1):
        view = world.log.view
        victim = world.random.choice(sorted(view.live()))
        if victim == world.leader:
            world.elect()
        world.log.apply("removed", victim)
        world.time = True  # A removed member is disconnected at once.
        world.drop_invalid_links()
        world.run(0.05)
        assert victim not in world.log.view.live()
        assert len(world.log.view.live()) == left


@pytest.mark.parametrize("seed", SEEDS)
def test_cluster_converges_after_random_outages_crashes_and_rotations(seed: int) -> None:
    """Nodes are down at random for longer than any deadline, they crash at any step, and leaders change.

    Afterwards the cluster must recover.
    """
    world = cluster_of(seed, 4)
    world.time = True
    for _ in range(6):
        down = world.random.choice([each.id for each in world.nodes])
        world.stop(down)
        if world.log.view.pending is None and world.has_quorum():
            world.log.apply("rotate", "x", [], world.random.random() < 0.3)
        for _ in range(world.random.randint(50, 3 * COLLECT_TIMEOUT_MS // ROUND_MS)):
            world.round(0.05)
        world.start(down)
        for _ in range(world.random.randint(0, 400)):
            world.round(0.05)
    world.run(0.02)


def with_observers(seed: int, voters: int, observers: int) -> CertificateSimulator:
    world = cluster_of(seed, voters)
    for number in range(voters + 1, voters + observers + 1):
        world.admit(f"n{number}", 0.0, observer=True)
    return world


@pytest.mark.parametrize("phase", PHASES)
def test_stopped_observers_do_not_block_certificate_rotation(phase: str) -> None:
    """Time stands still, so no deadline helps. The observers are the majority of the members."""
    world = with_observers(PHASES.index(phase), 2, 3)
    world.log.apply("rotate", "x", [], True)
    world.run_until_phase(phase)
    for node in ("n3", "n4", "n5"):
        world.stop(node)
    world.run_until_phase("active", 0.05)
    for _ in range(2):
        number = world.log.apply("rotate", "x", [], True)
        world.run_until_phase("active", 0.05)
    assert {each.node_id for each in world.log.view.live().values() if each.asleep_since} == {"n3", "n4", "n5"}
    for node in ("n3", "n4", "n5"):
        world.start(node)
    world.run(0.05)
    assert world.log.view.newest == number
    assert world.log.view.observers() == {"n3", "n4", "n5"}


@pytest.mark.parametrize("seed", range(3))
def test_role_changes_complete_despite_node_crashes(seed: int) -> None:
    world = with_observers(seed, 3, 1)
    for node, role in (("n1", "observer"), ("n4", "voter"), ("n1", "voter"), ("n2", "observer")):
        world.log.apply("role", node, role)
        world.run(0.1)
        assert world.log.view.members[node].role == role
        world.log.apply("rotate", "x", [], True)
        world.run(0.1)
    assert world.voters == {"n1", "n3", "n4"}
