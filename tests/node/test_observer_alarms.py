"""The alarms of a cluster with many observers, on a virtual clock and network."""

from dataclasses import replace
from itertools import combinations
from typing import Any

import pytest

from raftcluster.node.alarms.conditions import NodeSample
from raftcluster.node.alarms.tracker import AlarmTracker

VOTERS = ["mx1", "mx2", "mx3"]
OBSERVERS = [f"app{number}" for number in range(1, 8)]
NAMES = {name: name for name in (*VOTERS, *OBSERVERS)}


class ObserverAlarmSimulation:
    """Members whose ids are their names."""

    def __init__(self) -> None:
        self.now = 0.0
        self.trackers = {name: AlarmTracker(name, name, self.now, has_command=True) for name in NAMES}
        self.up = set(NAMES)
        self.cut: set[frozenset[str]] = set()
        self.faults: dict[str, dict[str, Any]] = {}
        self.announcers: set[str] = set()
        assert self.run(8) == []

    def run(self, seconds: int) -> list[str]:
        """Let time pass, and return the announcements."""
        found = []
        for _ in range(seconds):
            self.now += 1
            for name in sorted(self.up):
                links = {peer: 0.001 for peer in self.up - {name} if frozenset({name, peer}) not in self.cut}
                sample = NodeSample(name, NAMES, VOTERS, "mx1", links, observers=OBSERVERS)
                for change in self.trackers[name].step(self.now, replace(sample, **self.faults.get(name, {}))):
                    found.append("-+"[change.is_raised] + change.alarm.title)
                    self.announcers.add(name)
                for peer in links:
                    self.trackers[peer].receive(self.now, self.trackers[name].message(peer))
        return sorted(found)

    def shown(self, name: str) -> list[str]:
        return sorted(f"{each.level} {each.title}" for each in self.trackers[name].shown.values())


@pytest.fixture
def simulation() -> ObserverAlarmSimulation:
    return ObserverAlarmSimulation()


@pytest.mark.slow
def test_multiple_stopped_observers_cause_only_one_warning(simulation: ObserverAlarmSimulation) -> None:
    simulation.up.remove("app7")
    assert simulation.run(10) == ["+observers-down"]
    simulation.up = set(VOTERS)
    assert simulation.run(10) == []
    assert simulation.shown("mx2") == ["warning observers-down"]
    text = simulation.trackers["mx2"].shown["observers-down", ""].text
    assert text.startswith("7 observers are down or unreachable: app1, app2, app3, app4, app5 and 2 more")
    simulation.up = set(NAMES)
    assert simulation.run(10) == ["-observers-down"]
    assert simulation.announcers == {"mx1"}


def test_warning_about_stopped_observers_survives_a_voter_restart(simulation: ObserverAlarmSimulation) -> None:
    simulation.up.remove("app7")
    simulation.run(10)
    stored = simulation.trackers["mx2"].ledger.changes.values()
    simulation.trackers["mx2"] = AlarmTracker("mx2", "mx2", simulation.now, has_command=True, stored=stored)
    for _ in range(10):
        assert simulation.run(1) == []
        assert simulation.shown("mx2") == ["warning observers-down"]
    simulation.up.add("app7")
    assert simulation.run(4) == ["-observers-down"]


def test_critical_observer_alarm_is_only_a_warning_on_voters(simulation: ObserverAlarmSimulation) -> None:
    simulation.faults = {name: {"alarms": {"storage": "full"}} for name in OBSERVERS}
    assert simulation.run(8) == ["+observers-storage"]
    assert simulation.shown("mx1") == ["warning observers-storage"]
    assert simulation.shown("app3") == ["critical storage app3", "warning observers-storage"]


@pytest.mark.slow
def test_link_alarm_ignores_broken_links_between_observers(
    simulation: ObserverAlarmSimulation,
) -> None:
    simulation.cut = set(map(frozenset, combinations(OBSERVERS, 2)))
    assert simulation.run(25) == []
    simulation.cut = {frozenset({"mx3", each}) for each in OBSERVERS}
    assert simulation.run(25) == ["+observers-link-down"]


@pytest.mark.slow
def test_observer_that_cannot_fetch_mail_from_another_raises_an_alarm(simulation: ObserverAlarmSimulation) -> None:
    simulation.faults = {"app1": {"failed_streams": {"app2": "app2 at app2:9777: timed out"}}}
    assert simulation.run(25) == ["+observers-link-down"]
    simulation.faults = {}
    assert simulation.run(10) == ["-observers-link-down"]


def test_quorum_alarm_ignores_observers(simulation: ObserverAlarmSimulation) -> None:
    simulation.up -= {"mx2", "mx3", "app7"}
    assert simulation.run(14) == ["+member-down mx2", "+member-down mx3", "+no-quorum", "+observers-down"]
    assert "app7" not in simulation.trackers["mx1"].shown["no-quorum", ""].text


def test_isolated_observer_does_not_suggest_recovery(simulation: ObserverAlarmSimulation) -> None:
    simulation.cut = {frozenset({"app1", each}) for each in NAMES}
    simulation.run(14)
    assert simulation.shown("mx1") == ["warning observers-down"]
    assert "recover" not in simulation.trackers["app1"].shown["no-quorum", ""].remedy


@pytest.mark.slow
def test_observer_with_held_mail_needs_its_links_to_other_observers(simulation: ObserverAlarmSimulation) -> None:
    simulation.faults = {"app1": {"holds_mail": True}}
    simulation.cut = {frozenset({"app1", "app2"})}
    assert simulation.run(25) == ["+observers-link-down"]
