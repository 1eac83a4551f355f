"""Alarm trackers on a virtual clock and network; the ledger, the outlets and the health check."""

import random
from dataclasses import replace

import pytest
from click.testing import CliRunner

from raftcluster import NodeHealth, limits
from raftcluster.cli.main import main
from raftcluster.codec import pack, unpack
from raftcluster.consensus import messages
from raftcluster.errors import FrameError, MissingPrivilege
from raftcluster.node.alarms import outlets
from raftcluster.node.alarms.alarm import ClusterAlarm
from raftcluster.node.alarms.conditions import NodeSample
from raftcluster.node.alarms.ledger import AlarmChange, AlarmLedger
from raftcluster.node.alarms.tracker import AlarmTracker

NAMES = {"a": "mx1", "b": "mx2", "c": "mx3"}
FULL = {"troubles": {"storage": "full: no space"}}


class World:
    def __init__(self, seed=0, commands="abc", older=""):
        self.now, self.chance, self.commands, self.older = 0.0, random.Random(seed), commands, older
        self.trackers, self.up, self.cut, self.faults = {}, set(), set(), {}
        for node in NAMES:
            self.start(node)
        assert self.run(10) == []

    def start(self, node):
        stored = self.trackers[node].ledger.changes.values() if node in self.trackers else ()
        self.trackers[node] = AlarmTracker(node, NAMES[node], self.now, node in self.commands, stored)
        self.up.add(node)

    def run(self, seconds):
        """The announcements meanwhile, sorted; `by` has the nodes that made them."""
        found, self.by = [], set()
        for _ in range(int(2 * seconds)):
            self.now += 0.5
            nodes = sorted(self.up - set(self.older))
            for node in self.chance.sample(nodes, len(nodes)):
                links = {peer: 0.001 for peer in sorted(self.up - {node}) if not {node + peer, peer + node} & self.cut}
                older = links.keys() & set(self.older)
                sample = NodeSample(NAMES[node], NAMES, list(NAMES), min(self.up) if links else None, links, older)
                for change in self.trackers[node].step(self.now, replace(sample, **self.faults.get(node, {}))):
                    found.append("-+"[change.is_raised] + change.alarm.title)
                    self.by.add(node)
                for peer in links.keys() - older:
                    message = unpack(pack(self.trackers[node].message(peer)))
                    messages.check(message, 0)
                    self.trackers[peer].receive(self.now, message)
        return sorted(found)

    def text(self, node):
        return "; ".join(map(str, self.trackers[node].alarms.values()))


@pytest.mark.parametrize("seed", range(4))
def test_each_failure_and_return_is_announced_once_within_ten_seconds(seed):
    world = World(seed)
    for _ in range(25):
        node = world.chance.choice("abc")
        world.up.remove(node)
        assert world.run(10) == [f"+member-down {NAMES[node]}"]
        assert all("2 of 3 voters left, the next failure ends the quorum" in world.text(each) for each in world.up)
        world.chance.choice([world.start, world.up.add])(node)  # It had crashed, or stood still.
        assert world.run(4) == [f"-member-down {NAMES[node]}"]
        assert not any(map(world.text, NAMES))


@pytest.mark.parametrize("fault", [{}, FULL])
def test_a_rolling_restart_neither_raises_nor_repeats_nor_ends_an_alarm(fault):
    world = World()
    world.faults["a"] = fault
    assert world.run(10) == ["+storage mx1"] * len(fault)
    for node in NAMES:
        world.up.remove(node)
        assert world.run(5) == []
        world.start(node)
        assert world.run(10) == []
    for node in NAMES:
        world.start(node)
    assert world.run(20) == []


def test_the_last_node_announces_without_a_quorum():
    world = World()
    world.up = {"c"}
    alarms = ["member-down mx1", "member-down mx2", "no-quorum"]
    assert world.run(10) == [f"+{each}" for each in alarms]
    world.faults["c"] = {"troubles": {"alone": "the same in other words"}}
    world.start("c")
    assert world.run(30) == []
    world.start("a")
    world.start("b")
    assert world.run(30) == [f"-{each}" for each in alarms]


def test_a_full_disk_is_announced_by_another_node_and_lasts_while_its_node_is_down():
    world = World()
    world.up.remove("b")
    world.run(10)
    world.faults["a"] = FULL
    assert world.run(10) == ["+no-quorum", "+storage mx1"] and world.by == {"c"}
    assert "mx2 is down, the disk of mx1 is full" in world.text("c")
    world.up.remove("a")
    assert world.run(30) == ["+member-down mx1"]


def test_the_only_node_with_a_command_announces_also_beside_an_older_version():
    world = World(commands="c", older="a")
    world.up.remove("a")
    assert world.run(10) == ["+member-down mx1"] and world.by == {"c"}
    world.up.add("a")
    assert world.run(10) == ["-member-down mx1"]


@pytest.mark.parametrize("seed", range(5))
def test_both_sides_of_a_partition_announce_and_each_alarm_ends_once(seed):
    world = World(seed)
    world.cut = {"ab", "ac"}
    raised = world.run(30)
    assert raised == ["+member-down mx1", "+member-down mx2", "+member-down mx3", "+no-quorum"]
    world.cut = set()
    assert world.run(30) == [f"-{each[1:]}" for each in raised]


def test_a_broken_link_is_no_dead_member():
    world = World()
    world.cut, world.faults["b"] = {"ab"}, FULL
    assert world.run(30) == ["+link-down mx1 and mx2", "+storage mx2"]
    world.cut = set()
    assert world.run(10) == ["-link-down mx1 and mx2"]


def test_a_link_that_flaps_is_one_alarm():
    world, found = World(), []
    for _ in range(40):
        world.cut ^= {"bc"}
        found += world.run(2)
    assert found == ["+link-unstable mx2 and mx3"] and world.run(160) == ["-link-unstable mx2 and mx3"]


@pytest.mark.parametrize(
    ("fault", "title", "words"),
    [
        ({"disk": ("/data", 50 * limits.MIB, limits.GIB)}, "disk-low mx2", "50 MiB left for /data"),
        ({"certificate_days": 20}, "certificate-expiring", "expire in 20 days"),
        ({"skews": {"c": -9.0, "a": 0.1}}, "clock mx3", "mx3 is -9.0 s off"),
        ({"unresolved": {"q.invalid": "mx3"}}, "lookup mx2", "q.invalid of member mx3"),
        ({"links": {"a": 0.001, "c": 0.8}}, "link-slow mx2 and mx3", "0.8 s"),
        ({"troubles": {"firewall": "nft\nfails \udcff" + "x" * 5000}}, "firewall mx2", "on mx2: nft fails"),
        ({"troubles": {"tables-differ": "mx1 and mx3"}}, "tables-differ", "mx1 and mx3"),
    ],
)
def test_a_condition_that_lasts_is_one_alarm_on_all_nodes(fault, title, words):
    world = World()
    for seconds, expected in ((1, []), (60, [title])):
        world.faults["b"] = fault
        assert world.run(seconds) == [f"+{each}" for each in expected]
        assert all((words in world.text(node)) == bool(expected) for node in NAMES)
        world.faults.clear()
        assert world.run(10) == [f"-{each}" for each in expected]


@pytest.mark.parametrize("seed", range(5))
def test_ledgers_converge_within_their_limit(seed):
    chance = random.Random(seed)
    first, second = ledgers = AlarmLedger(), AlarmLedger()
    for ledger in ledgers * 200:
        ledger.add(ClusterAlarm("x", str(chance.randrange(300)), "text"), is_raised=chance.random() < 0.2)
    first.merge(second.changes.values())
    second.merge(first.changes.values())
    first.merge(second.changes.values())
    assert first.digest == second.digest and len(first.changes) == limits.ALARMS


@pytest.mark.parametrize("row", [None, [], [1, True, True, ["x", "", "a\nb", ""]], [-1, True, True, ["x", "", "", ""]]])
def test_a_malformed_ledger_is_refused(row):
    with pytest.raises(FrameError):
        messages.check({"type": "alarms", "reports": [], "ledger": [row]}, 0)


def test_the_command_gets_texts_as_data_and_its_failures_are_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    change = AlarmChange(1, True, False, ClusterAlarm("storage", "mx2", "$(echo é)", "mend it"))
    assert outlets.run_command('(echo "$ALARM_SUMMARY $ALARM_TEXT"; cat) >out', change, "mail", "mx1") == ""
    assert (tmp_path / "out").read_text() == "[mail] critical: storage mx2 $(echo é)\n$(echo é) (mend it)\n"
    assert outlets.run_command("exit 3", change, "mail", "mx1") == "exit status 3"
    monkeypatch.setattr(limits, "ALARM_COMMAND_SECONDS", 0.05)
    assert "killed" in outlets.run_command("sleep 600 | cat", change, "mail", "mx1")


def test_health_is_the_line_of_a_plugin():
    rows = [{"id": node, "name": name, "linked": node != "c"} for node, name in NAMES.items()]
    status = {"name": "mx1", "leader": "b", "members": rows, "commit_index": 5, "applied_index": 4, "alarms": {}}
    alarms = [ClusterAlarm("clock", "mx1", "a|b").to_value(), ClusterAlarm("storage", "mx2", "full").to_value()]
    found = [NodeHealth.from_status({**status, "cluster_alarms": alarms[:count]}) for count in range(3)]
    assert [each.exit_code for each in found] == [0, 1, 2]
    assert str(found[2]) == "RAFTCLUSTER CRITICAL - full; a b | members=3 linked=2 alarms=2 unapplied=1"
    assert NodeHealth.from_status(status).summary == "mx3 is not linked", "a node of release 0.1"
    assert NodeHealth.from_error(MissingPrivilege("no")).exit_code == 3


def test_health_without_a_node_is_critical_and_a_wrong_option_unknown(tmp_path):
    done = CliRunner().invoke(main, ["-C", str(tmp_path), "health"])
    assert done.exit_code == 2 and done.stdout.startswith("RAFTCLUSTER CRITICAL - no node answers")
    assert CliRunner().invoke(main, ["health", "--timeout", "soon"]).exit_code == 3
