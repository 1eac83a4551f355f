"""Alarm trackers on a virtual clock and network; the ledger, the outlets and the health check."""

import random
from dataclasses import replace

import pytest
from click.testing import CliRunner

from raftcluster import NodeHealth
from raftcluster.cli.main import main
from raftcluster.codec import pack, unpack
from raftcluster.consensus import messages
from raftcluster.errors import FrameError, MissingPrivilege
from raftcluster.extension import CheckCounts
from raftcluster.internal import limits
from raftcluster.node.alarms import outlets
from raftcluster.node.alarms.alarm import ClusterAlarm
from raftcluster.node.alarms.conditions import NodeSample
from raftcluster.node.alarms.disk_watch import DiskSpace
from raftcluster.node.alarms.ledger import AlarmChange, AlarmLedger
from raftcluster.node.alarms.tracker import AlarmTracker

NAMES = {"a": "mx1", "b": "mx2", "c": "mx3"}
FULL = {"alarms": {"storage": "full: no space"}}


class AlarmSimulation:
    def __init__(self, seed=0, commands="abc"):
        self.now, self.chance, self.commands = 0.0, random.Random(seed), commands
        self.mute = set()
        """Links that are up, but carry nothing from the first node to the second."""
        self.trackers, self.up, self.cut, self.faults = {}, set(), set(), {}
        for node in NAMES:
            self.start(node)
        assert self.run(10) == []

    def start(self, node):
        stored = self.trackers[node].ledger.changes.values() if node in self.trackers else ()
        self.trackers[node] = AlarmTracker(node, NAMES[node], self.now, node in self.commands, stored)
        self.up.add(node)

    def run(self, seconds):
        """Advance the clock and return the sorted announcements. `announcers` has the nodes that made them."""
        found, self.announcers = [], set()
        for _ in range(int(2 * seconds)):
            self.now += 0.5
            nodes = sorted(self.up)
            for node in self.chance.sample(nodes, len(nodes)):
                links = {peer: 0.001 for peer in sorted(self.up - {node}) if not {node + peer, peer + node} & self.cut}
                sample = NodeSample(NAMES[node], NAMES, list(NAMES), min(self.up) if links else None, links)
                for change in self.trackers[node].step(self.now, replace(sample, **self.faults.get(node, {}))):
                    found.append("-+"[change.is_raised] + change.alarm.title)
                    self.announcers.add(node)
                for peer in links:
                    message = unpack(pack(self.trackers[node].message(peer)))
                    messages.check(message, 0)
                    if node + peer not in self.mute:
                        self.trackers[peer].receive(self.now, message)
        return sorted(found)

    def text(self, node):
        return "; ".join(map(str, self.trackers[node].alarms.values()))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_member_down_alarm_is_raised_and_cleared_promptly(seed):
    simulation = AlarmSimulation(seed)
    for _ in range(25):
        node = simulation.chance.choice("abc")
        simulation.up.remove(node)
        assert simulation.run(10) == [f"+member-down {NAMES[node]}"]
        assert all(
            "2 of 3 voters left, one more failure loses the quorum" in simulation.text(each) for each in simulation.up
        )
        simulation.chance.choice([simulation.start, simulation.up.add])(node)  # It had crashed, or was paused.
        assert simulation.run(4) == [f"-member-down {NAMES[node]}"]
        assert not any(map(simulation.text, NAMES))


def return_without_reports(simulation):
    """Let a node fail, and come back with links that carry none of its reports yet. Return its name."""
    node = simulation.chance.choice("abc")
    simulation.up.remove(node)
    simulation.run(simulation.chance.uniform(9, 30))
    simulation.mute = {node + peer for peer in NAMES}
    simulation.start(node)
    return NAMES[node]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_restarted_node_gets_a_grace_period_before_new_alarms(seed):
    simulation = AlarmSimulation(seed)
    name = return_without_reports(simulation)
    found = simulation.run(simulation.chance.uniform(3, limits.DOWN_SECONDS))
    simulation.mute = set()
    assert found + simulation.run(20) == [f"-member-down {name}"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_alarm_names_a_node_that_stays_silent_after_a_restart(seed):
    simulation = AlarmSimulation(seed)
    name = return_without_reports(simulation)
    simulation.run(10)
    assert all(f"is not receiving from {name}" in simulation.text(node) for node in NAMES if NAMES[node] != name)


@pytest.mark.slow
@pytest.mark.parametrize("fault", [{}, FULL])
def test_rolling_restart_leaves_alarms_unchanged(fault):
    simulation = AlarmSimulation()
    simulation.faults["a"] = fault
    assert simulation.run(10) == ["+storage mx1"] * len(fault)
    for node in NAMES:
        simulation.up.remove(node)
        assert simulation.run(5) == []
        simulation.start(node)
        assert simulation.run(10) == []
    for node in NAMES:
        simulation.start(node)
    assert simulation.run(20) == []


def test_link_down_alarm_stays_active_while_connections_keep_failing():
    simulation = AlarmSimulation()
    fault = {"failed_streams": {"b": "mx2 at mx2:9777 from 192.0.2.1: timed out"}}
    simulation.faults["a"] = fault
    assert simulation.run(limits.LINK_IDLE_SECONDS + limits.HANDSHAKE_SECONDS) == []
    simulation.faults.clear()
    assert simulation.run(20) == []
    simulation.faults["a"] = fault
    assert simulation.run(20) == ["+link-down mx1 and mx2"]
    assert all("mx2:9777 from 192.0.2.1" in simulation.text(node) for node in NAMES)
    simulation.faults.clear()
    assert simulation.run(5) == ["-link-down mx1 and mx2"]


def test_last_running_node_announces_alarms_without_a_quorum():
    simulation = AlarmSimulation()
    simulation.up = {"c"}
    alarms = ["member-down mx1", "member-down mx2", "no-quorum"]
    assert simulation.run(10) == [f"+{each}" for each in alarms]
    simulation.faults["c"] = {"alarms": {"alone": "the same in other words"}}
    simulation.start("c")
    assert simulation.run(30) == []
    simulation.start("a")
    simulation.start("b")
    assert simulation.run(30) == [f"-{each}" for each in alarms]


@pytest.mark.parametrize("returning", ["", "a", "ab"])
def test_no_quorum_alarm_stays_active_across_a_restart_without_a_majority(returning):
    simulation = AlarmSimulation()
    simulation.up = {"c"}
    simulation.run(10)
    for node in (*returning, "c"):
        simulation.start(node)
    for step in range(30):
        simulation.run(0.5)
        assert (("no-quorum", "") in simulation.trackers["c"].shown) == (not returning), step


def test_disk_full_alarm_persists_while_the_affected_node_is_down():
    simulation = AlarmSimulation()
    simulation.up.remove("b")
    simulation.run(10)
    simulation.faults["a"] = FULL
    assert simulation.run(10) == ["+no-quorum", "+storage mx1"]
    assert simulation.announcers == {"c"}
    assert "mx2 is down or unreachable, the disk of mx1 is full" in simulation.text("c")
    simulation.up.remove("a")
    assert simulation.run(30) == ["+member-down mx1"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_partition_alarms_clear_when_the_partition_heals(seed):
    simulation = AlarmSimulation(seed)
    simulation.cut = {"ab", "ac"}
    raised = simulation.run(30)
    assert raised == ["+member-down mx1", "+member-down mx2", "+member-down mx3", "+no-quorum"]
    simulation.cut = set()
    assert simulation.run(30) == [f"-{each[1:]}" for each in raised]


def test_withdrawn_name_raises_lookup_for_as_long_as_its_member_runs():
    simulation = AlarmSimulation()
    fault = {"peers": {"b": "mx2", "c": "mx3"}, "unresolved": {"mx2.test": "mx2"}, "withdrawn": {"mx2.test"}}
    simulation.faults["a"] = fault
    assert simulation.run(10) == ["+lookup mx1"]

    # Only the third member still reaches it.
    simulation.cut.add("ab")
    assert simulation.run(30) == ["+link-down mx1 and mx2"]

    simulation.up.remove("b")
    assert simulation.run(30) == ["+member-down mx2", "-link-down mx1 and mx2", "-lookup mx1"]


def test_stopped_container_raises_only_member_down():
    simulation = AlarmSimulation()
    simulation.up.remove("b")
    fault = {"peers": {"b": "mx2", "c": "mx3"}, "unresolved": {"mx2.test": "mx2"}, "withdrawn": {"mx2.test"}}
    simulation.faults["a"] = fault
    assert simulation.run(30) == ["+member-down mx2"]


def test_broken_link_raises_link_down_instead_of_member_down():
    simulation = AlarmSimulation()
    simulation.cut, simulation.faults["b"] = {"ab"}, FULL
    assert simulation.run(30) == ["+link-down mx1 and mx2", "+storage mx2"]
    simulation.cut = set()
    assert simulation.run(10) == ["-link-down mx1 and mx2"]


def test_hung_disk_raises_an_alarm_but_a_slow_disk_does_not():
    simulation = AlarmSimulation()
    simulation.faults["a"] = {"disk_wait": 3.0}
    assert simulation.run(60) == []
    simulation.faults["a"] = {"disk_wait": limits.DISK_HANG_SECONDS}
    assert simulation.run(2) == ["+storage mx1"]
    assert simulation.announcers == {"b"}
    assert all("the disk of mx1 is not responding" in simulation.text(node) for node in NAMES)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_process_pause_is_not_mistaken_for_a_stalled_disk(seed):
    simulation = AlarmSimulation(seed)
    node = simulation.chance.choice("abc")
    pause = simulation.chance.uniform(10, 60)
    simulation.up.remove(node)
    simulation.run(pause)
    simulation.up.add(node)
    simulation.faults[node] = {"disk_wait": pause}
    assert simulation.run(4) == [f"-member-down {NAMES[node]}"]
    assert simulation.run(4) == [f"+storage {NAMES[node]}"], "the write has not returned while the node ran"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_hanging_disk_is_reported_despite_repeated_process_pauses(seed):
    simulation = AlarmSimulation(seed)
    node = simulation.chance.choice("abc")
    began = simulation.now
    for _ in range(12):
        simulation.up.remove(node)
        simulation.run(simulation.chance.uniform(3.5, 5))
        simulation.up.add(node)
        simulation.faults[node] = {"disk_wait": simulation.now - began}
        simulation.run(simulation.chance.uniform(0.5, 3))
    assert f"the disk of {NAMES[node]} is not responding" in simulation.text(node)


def test_process_pause_does_not_clear_a_disk_stall_alarm():
    simulation = AlarmSimulation()
    simulation.faults["a"] = {"disk_wait": 60.0}
    assert simulation.run(2) == ["+storage mx1"]
    simulation.up.remove("a")
    simulation.run(10)
    simulation.up.add("a")
    assert simulation.run(20) == ["-member-down mx1"]


def test_node_cut_off_from_the_leader_does_not_report_a_lost_quorum():
    simulation = AlarmSimulation()
    simulation.cut, simulation.faults["c"] = {"ac"}, {"leader": None, "alarms": {"alone": "raftcluster recover"}}
    assert simulation.run(30) == ["+link-down mx1 and mx3", "+no-leader mx3"]
    for text in map(simulation.text, NAMES):
        assert "repair the network between mx3 and mx1" in text
        assert "raftcluster transfer mx2" in text
        assert "recover" not in text


@pytest.mark.slow
@pytest.mark.parametrize(("rate", "words"), [(1, "mx3 is catching up"), (0, "mx3 is not receiving")])
def test_member_on_a_slow_link_raises_only_the_catching_up_alarm(rate, words):
    simulation, found = AlarmSimulation(), []
    simulation.mute = {"ac"}
    for step in range(60):
        simulation.faults["a"] = {"commit_index": 1000, "indexes": {"a": 1000, "b": 1000, "c": rate * step}}
        simulation.faults["c"] = {"leader": "a" if step % 8 == 0 else None}
        found += simulation.run(0.5)
    assert found == ["+catching-up mx3"]
    assert all(words in simulation.text(node) for node in NAMES)
    simulation.faults.clear()
    assert simulation.run(10) == ["-catching-up mx3"]


def test_slow_state_machine_is_not_reported_as_a_network_problem():
    simulation = AlarmSimulation()
    simulation.faults["a"] = {"commit_index": 1000, "indexes": {"a": 900}}
    assert simulation.run(15) == ["+catching-up mx1"]
    assert "slow to apply" in simulation.text("a")
    assert "network" not in simulation.text("a")


def test_member_does_not_announce_alarms_while_fetching_a_snapshot():
    simulation = AlarmSimulation()
    simulation.faults["a"] = {"names": {}, "leader": "b", "is_fetching": True}
    assert simulation.run(15) == ["+catching-up mx1"]
    assert simulation.announcers == {"b"}


def test_follower_keeps_an_alarm_while_peer_reports_are_delayed():
    simulation = AlarmSimulation()
    simulation.faults["a"] = {"commit_index": 1000, "indexes": {"c": 0}}
    assert simulation.run(15) == ["+catching-up mx3"]
    simulation.mute = {"ac", "bc"}
    for _ in range(40):
        simulation.run(0.5)
        assert "mx3 is not receiving the log" in simulation.text("c")


def test_flapping_connections_are_not_reported_as_quorum_loss():
    simulation = AlarmSimulation()
    simulation.mute = {"ac", "bc"}
    for _ in range(5):
        simulation.cut = set()
        simulation.run(8)
        simulation.cut = {"ac", "bc"}
        simulation.run(1)
        assert "mx3 is not receiving from" in simulation.text("c")
        assert "quorum" not in simulation.text("c")


def test_small_replication_lag_under_load_raises_no_alarm():
    simulation = AlarmSimulation()
    for index in range(1000, 100_000, 1000):
        simulation.faults["a"] = {"commit_index": index, "indexes": {"a": index, "c": max(0, index - 4000)}}
        assert simulation.run(0.5) == []


@pytest.mark.slow
@pytest.mark.parametrize("pause", [0.5, 120])
def test_repeated_degraded_greylist_checks_raise_an_alarm(pause):
    simulation, counts = AlarmSimulation(), [0, 0]

    def checks(seconds, steps, *, degraded):
        found = []
        for _ in range(steps):
            counts[degraded] += 1
            simulation.faults["b"] = {"checks": CheckCounts(*counts)}
            found += simulation.run(seconds)
        return found

    assert checks(0.5, 8, degraded=True) + checks(0.5, 1, degraded=False) == [], "a change of the leader"
    assert checks(pause, 2, degraded=True) + checks(3, 3, degraded=True) == ["+degraded mx2"]
    assert all("mx2 has answered 5 checks" in simulation.text(node) for node in NAMES)
    assert checks(5, 1, degraded=False) == ["-degraded mx2"]
    assert checks(3, 3, degraded=True) + simulation.run(40) == ["+degraded mx2", "-degraded mx2"], "no checks come"


@pytest.mark.slow
@pytest.mark.parametrize(("period", "expected"), [(10, ["+checks-late mx2"]), (200, [])])
def test_slow_greylist_checks_raise_a_warning_only_when_frequent(period, expected):
    simulation, counts, found = AlarmSimulation(), [0, 0], []
    for second in range(300):
        counts[second % period < 3] += 10
        simulation.faults["b"] = {"checks": CheckCounts(*counts)}
        found += simulation.run(1)
    assert found == expected


@pytest.mark.slow
@pytest.mark.slow
@pytest.mark.parametrize("stall", [4, 6, 10])
def test_stalls_that_keep_returning_leave_no_gap_between_alarms(stall):
    simulation, counts = AlarmSimulation(), [0, 0]
    for second in range(150):
        counts[second % 22 < stall] += 10
        simulation.faults["b"] = {"checks": CheckCounts(*counts)}
        simulation.run(1)
        assert second < 80 or simulation.trackers["b"].shown, second


@pytest.mark.slow
@pytest.mark.parametrize("outage", [7, 12, 50])
def test_single_outage_is_not_followed_by_an_alarm_about_late_checks(outage):
    simulation, counts, found = AlarmSimulation(), [0, 0], []
    for second in range(outage + 65):
        counts[second < outage] += 10
        simulation.faults["b"] = {"checks": CheckCounts(*counts)}
        found += simulation.run(1)
    assert found == ["+degraded mx2", "-degraded mx2"]


def test_steady_overload_raises_an_alarm_that_clears_afterwards():
    simulation = AlarmSimulation()
    found = []
    for second in range(1, 17):
        simulation.faults["b"] = {"checks": CheckCounts(700 * second, 300 * second)}
        found += simulation.run(1)
    assert found == ["+checks-late mx2"]
    assert simulation.run(90) == ["-checks-late mx2"]


def test_intermittent_overload_raises_a_single_alarm():
    simulation = AlarmSimulation()
    counts = [0, 0]
    found = []
    for second in range(60):
        counts[second % 10 < 9] += 100
        simulation.faults["b"] = {"checks": CheckCounts(*counts)}
        found += simulation.run(1)
    assert found == ["+degraded mx2"]


@pytest.mark.slow
def test_flapping_link_raises_a_single_alarm():
    simulation, found = AlarmSimulation(), []
    for _ in range(40):
        simulation.cut ^= {"bc"}
        found += simulation.run(2)
    assert found == ["+link-unstable mx2 and mx3"]
    assert simulation.run(160) == ["-link-unstable mx2 and mx3"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "title", "words"),
    [
        ({"disk": DiskSpace("/data", 50 * limits.MIB, limits.GIB)}, "disk-low mx2", "50 MiB left for /data"),
        ({"alarms": {"config": "not applied"}}, "config mx2", "on mx2: not applied"),
        ({"alarms": {"storage": "failed: I/O error"}}, "storage mx2", "check the disk of that host"),
        ({"certificate_days": 20}, "certificate-expiring", "expire in 20 days"),
        ({"skews": {"c": -9.0, "a": 0.1}}, "clock mx3", "mx3 is -9.0 s off"),
        ({"skews": {"b": 864e3, "c": 0.0}, "time_lag": -864e3}, "clock mx3", "-864000.0 s off cluster time"),
        ({"skews": {"b": 0.0}, "time_lag": 864e3}, "clock mx2", "10 days behind the clock of mx2"),
        ({"skews": {"b": 0.0, "c": 0.1}, "time_lag": -864e3}, "clock mx2", "10 days ahead of the members' clocks"),
        ({"unresolved": {"q.invalid": "mx3"}}, "lookup mx2", "q.invalid of member mx3"),
        ({"links": {"a": 0.001, "c": 0.8}}, "link-slow mx2 and mx3", "0.8 s"),
        ({"links": {"a": 0.001, "c": 0.8}, "lines": {"c": 0.8}}, "link-slow mx2 and mx3", "0.8 s"),
        ({"alarms": {"firewall": "nft\nfails \udcff" + "x" * 5000}}, "firewall mx2", "on mx2: nft fails"),
        ({"alarms": {"tables-differ": "mx1 and mx3"}}, "tables-differ", "mx1 and mx3"),
    ],
)
def test_persistent_fault_raises_one_alarm_visible_on_all_nodes(fault, title, words):
    simulation = AlarmSimulation()
    for seconds, expected in ((1, []), (60, [title])):
        simulation.faults["b"] = fault
        assert simulation.run(seconds) == [f"+{each}" for each in expected]
        assert all((words in simulation.text(node)) == bool(expected) for node in NAMES)
        simulation.faults.clear()
        assert simulation.run(10) == [f"-{each}" for each in expected]


@pytest.mark.parametrize(("full", "has_outage"), [("b", False), ("bc", True)])
def test_outage_is_reported_only_if_a_majority_of_disks_are_full(full, has_outage):
    simulation = AlarmSimulation()
    simulation.faults = {node: {"alarms": {"storage": "full: no space"}} for node in full}
    simulation.run(4)
    sample = NodeSample("mx1", NAMES, list(NAMES), "a", {"b": 0.001, "c": 0.001})
    assert simulation.trackers["a"].has_outage(sample) is has_outage


def test_steady_long_distance_latency_raises_no_alarm():
    simulation = AlarmSimulation()
    simulation.faults["b"] = {"links": {"a": 0.001, "c": 0.35}, "lines": {"c": 0.33}}
    assert simulation.run(60) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_alarm_histories_converge_after_merging(seed):
    chance = random.Random(seed)
    first, second = ledgers = AlarmLedger(), AlarmLedger()
    for ledger in ledgers * 200:
        ledger.add(ClusterAlarm("x", str(chance.randrange(300)), "text"), is_raised=chance.random() < 0.2)
    first.merge(second.changes.values())
    second.merge(first.changes.values())
    first.merge(second.changes.values())
    assert first.digest == second.digest
    assert len(first.changes) == limits.ALARMS


@pytest.mark.parametrize("row", [None, [], [1, True, True, ["x", "", "a\nb", ""]], [-1, True, True, ["x", "", "", ""]]])
def test_alarm_message_with_a_malformed_entry_is_rejected(row):
    with pytest.raises(FrameError):
        messages.check({"type": "alarms", "reports": [], "ledger": [row]}, 0)


def test_alarm_text_is_not_expanded_by_the_shell(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    change = AlarmChange(1, True, False, ClusterAlarm("storage", "mx2", "$(echo é)", "mend it"))
    assert outlets.run_command('(echo "$ALARM_SUMMARY $ALARM_TEXT"; cat) >out', change, "mail", "mx1") == ""
    assert (tmp_path / "out").read_text() == "[mail] critical: storage mx2 $(echo é)\n$(echo é) (mend it)\n"
    assert outlets.run_command("exit 3", change, "mail", "mx1") == "exit status 3"
    monkeypatch.setattr(outlets, "ALARM_COMMAND_SECONDS", 0.05)
    assert "killed" in outlets.run_command("sleep 600 | cat", change, "mail", "mx1")


def test_health_output_follows_the_monitoring_plugin_format():
    rows = [{"id": node, "name": name, "linked": node != "c"} for node, name in NAMES.items()]
    status = {"name": "mx1", "leader": "b", "members": rows, "commit_index": 5, "applied_index": 4, "alarms": {}}
    status |= {"failure": None, "storage": "ok", "state_age": 0.0, "alarms_age": 0.0}
    alarms = [ClusterAlarm("clock", "mx1", "a|b").to_value(), ClusterAlarm("storage", "mx2", "full").to_value()]
    found = [NodeHealth.from_status({**status, "cluster_alarms": alarms[:count]}) for count in range(3)]
    assert [each.exit_code for each in found] == [0, 1, 2]
    assert str(found[2]) == "RAFTCLUSTER CRITICAL - full; a b | members=3 linked=2 alarms=2 unapplied=1"
    assert NodeHealth.from_error(MissingPrivilege("no")).exit_code == 3


def test_health_check_reports_critical_when_no_node_is_running(tmp_path):
    done = CliRunner().invoke(main, ["-C", str(tmp_path), "health"])
    assert done.exit_code == 2
    assert done.stdout.startswith("RAFTCLUSTER CRITICAL - no node answers")
    assert CliRunner().invoke(main, ["health", "--timeout", "soon"]).exit_code == 3
