"""Latency and elections in a cluster of distant hosts, with the product's timeouts and a virtual clock."""

from collections import Counter, defaultdict
from dataclasses import replace
from functools import partial
from itertools import count
from statistics import mean, median

import pytest

from raftcluster.consensus.operations import Operation
from raftcluster.consensus.ports import Bounds, Timing
from raftcluster.consensus.voter_set import VoterChange
from raftcluster.internal import limits
from raftcluster.mail.greylist.machine.check import command
from raftcluster.mail.greylist.machine.record import node_label
from tests.simulation.profiles import Options
from tests.simulation.simulation import Simulation

FAR = 0.28


class DistantRun(Simulation):
    """Has no faults but the loss of packets, and begins with n1 as its leader."""

    def __init__(self, *distances, loss=0.0, seed=1, is_measured=True, **options):
        """Unless the distance `is_measured`, the nodes keep the time-outs of a LAN."""
        usual = Options(len(distances), distances=distances, disks=("fast",), timing=Timing(), sweep=60.0)
        super().__init__("distant", seed, options=replace(usual, **options))
        self.network._delay = lambda source, target: 0.0002
        self._keys = count()
        self.seconds = defaultdict(list)
        """Maps each process to the times that its checks have taken."""
        self.begin()
        self.wait(20, self.leader)
        self.wait(2)
        self.transfer("n1")
        self.wait(3)
        assert self.leader() == "n1"
        if not is_measured:
            self.set_ports(round_trip=lambda peer: 0.0)
        self.network.loss = loss

    def set_ports(self, **ports):
        for process in self.processes.values():
            process.replica.ports = replace(process.replica.ports, **ports)

    def leader(self):
        running = [each for each in self.processes.values() if each.up]
        return next((each.name for each in running if each.replica.engine.has_committed_in_term()), None)

    def transfer(self, target):
        leader = self.processes[self.leader()]
        leader.run(partial(leader.replica.leadership.transfer, target))

    def wait(self, seconds, until=lambda: False):
        end = self.scheduler.time + seconds
        while self.scheduler.time < end and not until():
            self.scheduler.run(self.scheduler.time + 0.01, bool)
        assert not self.checker.violations

    def check(self, name):
        process = self.processes[name]
        key = next(self._keys).to_bytes(16)
        check = command(0, key, node_label(name), False, b"")
        operation = Operation("greylist", key, process.replica.engine.applied, [check])
        began = self.scheduler.time

        def on_answer(results, error):
            assert error is None
            self.seconds[name].append(self.scheduler.time - began)

        process.run(partial(process.replica.submit, operation, on_answer))
        process.wake()

    def load(self, names, rate, seconds):
        """Make `rate` checks a second at each of these processes, and wait for all answers."""
        for name in names:
            for _ in range(rate * seconds):
                self.scheduler.after(self.scheduler.random.uniform(0, seconds), partial(self.check, name))
        self.wait(seconds + 10, lambda: all(len(self.seconds[name]) == rate * seconds for name in names))
        assert [len(self.seconds[name]) for name in names] == [rate * seconds] * len(names)

    def count_messages(self):
        """Return a counter that holds from now on how many messages of each type each process was sent."""
        counts = Counter()
        send = self.network.send

        def counting_send(source, target, message, note):
            counts[target, message["type"]] += 1
            return send(source, target, message, note)

        self.network.send = counting_send
        return counts


def elections_of_two_far_voters(**options):
    run = DistantRun(0, 0, FAR, loss=0.01, **options)
    run.processes["n2"].crash()
    engine = run.processes["n1"].replica.engine
    term = engine.term
    run.load(["n1", "n3"], rate=5, seconds=60)
    return engine.term - term, max(run.seconds["n1"] + run.seconds["n3"])


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_light_packet_loss_causes_no_election_on_a_high_latency_link(seed):
    elections, longest_check = elections_of_two_far_voters(seed=seed)
    assert elections == 0
    assert longest_check < limits.CALL_SECONDS


@pytest.mark.slow
def test_light_packet_loss_causes_elections_with_lan_timeouts():
    elections, _ = elections_of_two_far_voters(is_measured=False)
    assert elections > 0


@pytest.mark.slow
def test_requests_are_pipelined_over_high_latency_links():
    run = DistantRun(FAR / 2, FAR / 2, FAR / 2)
    run.load(["n1", "n2"], rate=20, seconds=5)
    assert median(run.seconds["n1"]) < 1.2 * FAR
    assert median(run.seconds["n2"]) < 2.2 * FAR


@pytest.mark.slow
def test_batching_adds_no_latency_to_requests_on_a_distant_node():
    run = DistantRun(0, 0, FAR)
    messages = run.count_messages()

    # While only the near nodes have callers, appends to n3 are batched.
    run.load(["n1", "n2"], rate=20, seconds=5)
    assert messages["n3", "append_entries"] < messages["n2", "append_entries"] / 3

    # That must not slow down callers at n3.
    run.load(["n3"], rate=5, seconds=5)
    assert median(run.seconds["n3"]) < 1.2 * FAR


def test_cluster_stays_available_when_the_nearest_voter_freezes():
    run = DistantRun(0, 0, FAR)
    run.processes["n2"].paused_until = run.scheduler.time + 100
    run.load(["n1", "n3"], rate=10, seconds=5)
    assert run.leader() == "n1"
    assert max(run.seconds["n1"] + run.seconds["n3"]) < limits.CALL_SECONDS


@pytest.mark.slow
@pytest.mark.parametrize("is_frozen", [False, True])
def test_distant_learner_is_promoted_under_load_only_if_it_keeps_up(is_frozen):
    run = DistantRun(0, 0, FAR, voters=2, spares=1)
    run.processes["s1"].start()
    run.wait(3)
    if is_frozen:
        run.processes["s1"].paused_until = run.scheduler.time + 100
    run.load(["n1"], rate=50, seconds=3)
    leader = run.processes["n1"]
    leader.run(partial(leader.replica.change_voters, VoterChange("add", "s1"), lambda is_applied: None))
    assert ("s1" in leader.replica.journal.voters()) is not is_frozen


def failover_seconds(distances, **options):
    run = DistantRun(*distances, **options)
    run.load(["n1"], rate=10, seconds=1)
    run.processes["n1"].crash()
    began = run.scheduler.time
    run.wait(20, run.leader)
    return run.scheduler.time - began


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("distances", [(0, 0, FAR), (FAR, 0, 0), (0, 0, 0, 0, FAR)])
def test_one_distant_host_does_not_slow_down_failover(distances):
    derived = mean(failover_seconds(distances, seed=seed) for seed in range(8))
    constant = mean(failover_seconds(distances, seed=seed, is_measured=False) for seed in range(8))
    assert derived < 1.1 * constant


@pytest.mark.slow
@pytest.mark.parametrize("voters", [3, 5])
@pytest.mark.parametrize("seed", range(3))
def test_distant_followers_replace_a_crashed_leader_in_one_election(voters, seed):
    run = DistantRun(*[FAR / 2] * voters, seed=seed)
    run.load(["n1", "n2"], rate=10, seconds=1)
    term = run.processes["n1"].replica.engine.term

    # The leader crashes, and its connections close one network delay later.
    run.processes["n1"].crash()
    for follower in sorted(run.processes.keys() - {"n1"}):
        run.scheduler.after(FAR / 2, partial(run.network.drop, follower, "n1"))
    # The close, a LAN's time-out, and a round trip each for the pre-vote, the vote and the term's first entry.
    run.wait(FAR / 2 + limits.ELECTION_MAX_SECONDS + 3 * FAR, run.leader)
    assert run.leader()
    assert run.processes[run.leader()].replica.engine.term == term + 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("is_replaced", [False, True], ids=["one breaks", "all are replaced"])
def test_brief_reconnects_do_not_trigger_an_election(is_replaced, seed):
    run = DistantRun(FAR / 2, FAR / 2, FAR / 2, seed=seed)
    network = run.network
    term = run.processes["n1"].replica.engine.term

    # Record every attempt to start an election.
    rounds = []
    for name in ("n2", "n3"):
        run.processes[name].replica.guard.start_pre_vote = partial(rounds.append, name)

    # Replace both of the leader's links, or break one for two round trips.
    for follower in ("n2", "n3") * 2:
        if is_replaced:
            network._connect("n1", "n2")
            network._connect("n3", "n1")
        else:
            network.block("n1", follower)
            network.drop(follower, "n1")
            run.wait(2 * FAR)
            network._blocked.clear()
            network._connect("n1", follower)
        run.wait(3)
    assert rounds == []
    assert (run.leader(), run.processes["n1"].replica.engine.term) == ("n1", term)


@pytest.mark.slow
@pytest.mark.parametrize(("distances", "near"), [((0, 0, 0.04), "n2"), ((0, 0.04, 0), "n3")])
def test_leadership_transfer_prefers_the_nearest_voter(distances, near):
    run = DistantRun(*distances)
    run.transfer(None)
    run.wait(2)
    assert run.leader() == near


def test_leadership_transfer_picks_a_distant_voter_if_the_nearest_voter_lags():
    run = DistantRun(0, 0, FAR)
    run.processes["n2"].paused_until = run.scheduler.time + 100
    run.load(["n1"], rate=1, seconds=1)
    run.transfer(None)
    run.wait(2)
    assert run.leader() == "n3"


def test_operation_still_in_transit_is_not_resent():
    run = DistantRun(0, 0, 0)
    messages = run.count_messages()
    arrival = run.scheduler.time + 3
    run.network._links["n3", "n1"].last["n1"] = arrival
    run.set_ports(has_received=lambda peer, sent_until: run.scheduler.time > arrival)
    run.load(["n3"], rate=1, seconds=1)
    assert messages["n1", "forward"] == 1


def test_follower_resends_an_operation_dropped_by_the_leader():
    run = DistantRun(0, 0, FAR, bounds=Bounds(queue=1))
    run.check("n3")
    run.check("n3")
    run.wait(3)
    first, second = run.seconds["n3"]
    assert second > first + limits.RESEND_SECONDS / 2
