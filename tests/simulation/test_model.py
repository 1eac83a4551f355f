"""Simulated processes and links behave as the real ones do, and the checkers allow what the product may do."""

import math

import pytest

from raftcluster.membership.reconciliation.actions import UseGenerations
from tests.checkers import objects
from tests.checkers.objects import Call, Request
from tests.simulation.profiles import Options
from tests.simulation.simulation import Simulation


def begin(**options):
    """Return a started simulation that has neither faults nor clients."""
    simulation = Simulation("scripted", 0, options=Options(disks=("fast",), **options))
    simulation.begin()
    return simulation


def wait(simulation, seconds, until=lambda: False):
    simulation.scheduler.run(simulation.scheduler.time + seconds, until)
    return until()


def leader_of(simulation):
    def leaders():
        return [each for each in simulation.processes.values() if each.up and each.replica.engine.is_leader]

    assert wait(simulation, 30, leaders)
    return leaders()[0]


def test_resumed_process_runs_the_callbacks_that_were_posted_during_its_pause():
    simulation = begin(voters=1)
    process = leader_of(simulation)
    wait(simulation, 1)
    called = []

    process.paused_until = math.inf
    process._post(process.incarnation, lambda: called.append(True))
    assert not wait(simulation, 1, lambda: called)

    process.resume()
    assert wait(simulation, 0.001, lambda: called)


@pytest.mark.slow
def test_link_closes_when_the_root_of_its_certificate_is_no_longer_trusted():
    simulation = begin(voters=1, spares=1, reconcilers=True)
    simulation.membership.begin()
    simulation.membership.admit()
    founder = simulation.membership.reconcilers["n1"]
    joiner = simulation.membership.reconcilers["s1"]
    assert wait(simulation, 30, lambda: founder.links and joiner.links)
    old = joiner.presented
    new = old + 1

    founder._perform(UseGenerations(new, (old, new)), founder.view())
    assert founder.links
    founder._perform(UseGenerations(new, (new,)), founder.view())
    assert not founder.links


@pytest.mark.slow
def test_time_checker_is_told_of_a_stamp_that_only_the_new_leader_has(monkeypatch):
    simulation = begin(voters=2)
    leader = leader_of(simulation)
    wait(simulation, 1)
    term = leader.replica.engine.term

    # The leader stores a command that it cannot commit, and restarts.
    [follower] = set(simulation.processes.values()) - {leader}
    follower.crash()
    simulation.workload._submit("ledger", [["add", 1]], leader)
    wait(simulation, 0.2)
    leader.crash()

    stamped_terms = []
    on_leader_start = simulation.checker.time.on_leader_start

    def record(name, term, now, voters, stamped):
        stamped_terms.append(stamped)
        on_leader_start(name, term, now, voters, stamped)

    monkeypatch.setattr(simulation.checker.time, "on_leader_start", record)
    leader.start()
    follower.start()
    assert wait(simulation, 30, lambda: stamped_terms)
    assert stamped_terms == [term]


@pytest.mark.parametrize(("timeline_beginnings", "is_allowed"), [([0.0], False), ([0.0, 1.5], True)])
def test_queue_checker_allows_an_early_delivery_only_after_a_power_cut(timeline_beginnings, is_allowed):
    """After a power cut, cluster time goes on from a wall clock, which may be ahead."""
    simulation = Simulation("objects", 0)
    simulation.checker.time.timeline_beginnings = timeline_beginnings
    history = [
        Call(1.0, 1.1, Request("queue", "", "schedule", ["job", 0, 10, 2.0, None]), 1),
        Call(2.5, 2.6, Request("queue", "", "take", [1.0]), ["job", 1, 1]),
    ]
    violations = objects.violations([[simulation.workload._with_steps(call)] for call in history])
    assert (violations == []) == is_allowed
