"""Leader placement in clusters with unequal link delays: the leadership moves to the best host, and stays there."""

from collections import defaultdict, deque
from functools import partial

import pytest

from raftcluster.consensus.placement import PASS_OVER_SECONDS, STEADY_SECONDS, Placement, PlacementPorts, Wishes
from tests.simulation.light_cluster import LightCluster, LightNode
from tests.simulation.scheduler import Scheduler

pytestmark = pytest.mark.slow

MOVE_SECONDS = 2 * STEADY_SECONDS + 6
"""A node that has just started gets the leadership within this time, if it gets it at all."""
FAR = 0.040


class PlacedNode(LightNode):
    """A node with leader placement. Like the kernel, it tracks the minimum round trip of each link."""

    def start(self):
        super().start()
        sites = self.cluster
        self._round_trips = defaultdict(partial(deque, maxlen=300))
        ports = PlacementPorts(self._distances, lambda: sites.wishes, str)
        Placement(self.replica, self.dispatcher, ports, is_arbiter=self.name in sites.arbiters)

    def _distances(self):
        sites = self.cluster
        for peer in sorted(self.replica.guard.linked):
            round_trip = sites.delay(self.name, peer) + sites.delay(peer, self.name)
            self._round_trips[peer].append(round_trip + sites.busy.get(peer, 0.0))
        return {peer: min(seen) for peer, seen in self._round_trips.items()}


class TwoSiteCluster(LightCluster):
    """Begins with n1 as its leader. The nodes in `far` are at one site, and the others at a second one."""

    def __init__(self, size=3, *, far=(), gap=FAR, jitter=0.0, arbiters=()):
        super().__init__(Scheduler("placement"), size, 1000, (), PlacedNode)
        self.far = far
        self.gap = gap
        self.jitter = jitter
        self.arbiters = arbiters
        self.busy = {}
        """Maps a node to the seconds by which it answers late, so that its peers measure too much."""
        self.wishes = Wishes()
        self.network._delay = self.delay
        for node in self.nodes.values():
            node.start()
        assert self.wait(10, self.leader)
        if self.leader() != "n1":
            self.transfer("n1")

    def delay(self, source, target):
        between = self.gap if (source in self.far) != (target in self.far) else 0.0
        return 0.0002 + between + self.jitter * self.scheduler.random.random() ** 2

    def leader(self):
        return next((node.name for node in self.running if node.replica.engine.is_leader), None)

    def term(self):
        return max(node.replica.engine.term for node in self.running)

    def transfer(self, name):
        """Move the leadership as an operator does, and let the time pass for which that holds."""
        wishes = self.wishes
        self.wishes = wishes._replace(is_held=True)
        self.wait(1)
        leader = self.nodes[self.leader()]
        leader.run(partial(leader.replica.leadership.transfer, name))
        self.wait(1)
        assert self.leader() == name
        self.wishes = wishes

    def prefer(self, *names):
        self.wishes = Wishes(names, named_at=self.wishes.named_at + 1)

    def wait_for_leader(self, *names, seconds=MOVE_SECONDS):
        return self.wait(seconds, lambda: self.leader() in names)

    def leader_is_stable(self, seconds=MOVE_SECONDS):
        """Return True if there is no election in this time, during which a command is committed every two seconds."""
        self.wait(1)
        term = self.term()
        for _ in range(int(seconds / 2)):
            assert self.write(5)
            self.wait(2)
        return self.term() == term

    def restart(self, name):
        self.nodes[name].crash()
        assert self.wait(10, self.leader)
        self.nodes[name].start()


@pytest.mark.parametrize(("size", "far"), [(3, ["n1"]), (5, ["n1", "n2"])])
def test_leadership_moves_to_the_site_with_the_most_voters(size, far):
    sites = TwoSiteCluster(size, far=far, jitter=0.02)
    term = sites.term()
    assert sites.wait_for_leader(*(sites.nodes.keys() - set(far)))
    assert sites.leader_is_stable()
    assert sites.term() == term + 1


@pytest.mark.parametrize(
    "layout",
    [
        pytest.param({"jitter": 0.1}, id="equal hosts with jitter"),
        pytest.param({"far": ["n1"], "gap": 0.004}, id="a small gain"),
        pytest.param({"size": 2, "far": ["n1"]}, id="two hosts"),
        pytest.param({"size": 4, "far": ["n1", "n2"]}, id="two equal sites"),
    ],
)
def test_leader_does_not_change_without_a_clearly_better_candidate(layout):
    assert TwoSiteCluster(**layout).leader_is_stable()


@pytest.mark.parametrize("busy", [["n1"], ["n2", "n3"]])
def test_slow_responses_from_a_busy_host_do_not_trigger_a_leader_change(busy):
    sites = TwoSiteCluster()
    sites.busy = dict.fromkeys(busy, 0.1)
    for node in sites.nodes.values():
        node._round_trips.clear()
    assert sites.leader_is_stable()


def test_arbiter_is_not_chosen_as_leader():
    sites = TwoSiteCluster(far=["n1"], arbiters=["n2"])
    sites.prefer("n2")
    assert sites.wait_for_leader("n2", "n3")
    assert sites.leader() == "n3"


def test_manual_transfer_suspends_automatic_leader_placement():
    sites = TwoSiteCluster(far=["n1"])
    sites.wishes = Wishes(["n2"], is_held=True)
    assert sites.leader_is_stable()
    sites.wishes = Wishes(["n2"])
    assert sites.wait_for_leader("n2")


def test_nearest_preferred_host_becomes_leader():
    sites = TwoSiteCluster(far=["n3"])

    # The only preferred host leads, although it is distant.
    sites.prefer("n3")
    assert sites.wait_for_leader("n3")
    assert sites.leader_is_stable()

    # Of two preferred hosts, the nearer one leads.
    sites.prefer("n2", "n3")
    assert sites.wait_for_leader("n2")


def test_preferred_host_with_clock_skew_is_not_chosen_as_leader():
    sites = TwoSiteCluster()
    sites.nodes["n2"].replica.clock.wall = lambda: 1000 * (sites.scheduler.time + 60)
    sites.prefer("n2")
    assert sites.leader_is_stable()


def test_preferred_host_becomes_leader_only_when_connected_to_all_peers():
    sites = TwoSiteCluster()
    sites.network.block("n2", "n3")
    sites.network.block("n3", "n2")
    sites.prefer("n2")
    assert sites.leader_is_stable()
    sites.network.unblock()
    assert sites.wait_for_leader("n2")


def test_leadership_is_not_transferred_to_a_preferred_host_with_a_stalled_disk():
    sites = TwoSiteCluster()
    sites.nodes["n2"].disk.start_writes = lambda: None
    sites.prefer("n2")
    leadership = sites.nodes["n1"].replica.leadership
    for _ in range(int(MOVE_SECONDS)):
        assert sites.write(1, among=[sites.nodes["n1"]])
        assert not sites.wait(1, lambda: leadership.is_transferring)
    assert sites.leader() == "n1"


def test_leadership_transfers_back_off_when_the_preferred_host_keeps_crashing():
    first_wait, second_wait, *_ = PASS_OVER_SECONDS
    sites = TwoSiteCluster()
    sites.prefer("n2")
    assert sites.wait_for_leader("n2")
    sites.wait(1)

    # After its first crash, n2 is passed over for the first backoff.
    sites.restart("n2")
    assert not sites.wait_for_leader("n2", seconds=first_wait)
    assert sites.wait_for_leader("n2")
    sites.wait(1)

    # After its second crash, the backoff is longer.
    sites.restart("n2")
    assert not sites.wait_for_leader("n2", seconds=min(second_wait, first_wait + MOVE_SECONDS))

    # Setting the preference again ends the backoff.
    sites.prefer("n2")
    assert sites.wait_for_leader("n2")


def test_preferred_host_regains_leadership_after_a_planned_restart():
    sites = TwoSiteCluster()
    sites.prefer("n1")
    for _ in range(2):
        sites.wait(2)
        stopping = sites.nodes["n1"]
        stopping.run(stopping.replica.leadership.transfer)
        assert sites.wait_for_leader("n2", "n3")
        stopping.crash()
        sites.wait(5)
        stopping.start()
        assert sites.wait_for_leader("n1")


def test_preferred_leader_is_not_reelected_immediately_after_resigning():
    sites = TwoSiteCluster()
    sites.prefer("n1")
    sites.wait(2)
    sites.nodes["n1"].run(sites.nodes["n1"].replica.guard.resign)
    assert sites.wait_for_leader("n2", "n3")
    assert not sites.wait_for_leader("n1")
