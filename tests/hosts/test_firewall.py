"""The firewall's table, foreign rules that block the port, admitted addresses, and the reconciler with a fake nft."""

import copy
import json
import socket
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import raftcluster
from raftcluster.errors import MissingPrivilege, Refusal, Unavailable
from raftcluster.hosts.firewall.foreign_rules import obstacles
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.firewall.reconciler import (
    FILE,
    NAMES_SECONDS,
    AddressCache,
    FirewallReconciler,
    MemberAddresses,
    WantedRules,
    addresses_of,
)
from raftcluster.hosts.firewall.table import KernelTable, NodeTable, lasting_rules, nft_address, table_name
from raftcluster.lifecycle.bootstrap import is_loopback
from raftcluster.storage.directory import DataDirectory

NAME = "raftcluster_0123456789ab"
TABLE = NodeTable(NAME, 9777, frozenset({"192.0.2.1", "2001:db8::1"}), {"192.0.2.9": 60})


class Kernel(Nft):
    """A fake nft that applies commands to tables in memory."""

    def __init__(self) -> None:
        super().__init__("/nonexistent")
        self.objects: list[Any] = []
        self.applied = 0
        self.failure: Refusal | None = None

    def ruleset(self) -> list[Any]:
        if self.failure:
            raise self.failure
        return copy.deepcopy(self.objects)

    def table(self, name: str) -> list[Any]:
        return [
            each for each in self.ruleset() for body in each.values() if name in (body.get("table"), body.get("name"))
        ]

    def apply(self, commands: Sequence[Any]) -> None:
        if self.failure:
            raise self.failure
        self.applied += 1
        for command in commands:
            ((verb, thing),) = command.items()
            ((kind, body),) = copy.deepcopy(thing).items()
            if verb == "delete":
                self.objects = [
                    each
                    for each in self.objects
                    for held in each.values()
                    if body["name"] not in (held.get("table"), held.get("name"))
                ]
            elif kind == "element" or verb == "flush":
                sets = [each["set"] for each in self.objects if "set" in each]
                (found,) = [each for each in sets if (each["table"], each["name"]) == (body["table"], body["name"])]
                found["elem"] = [] if verb == "flush" else [*found.get("elem", []), *body["elem"]]
            elif thing not in [
                {k: {n: v for n, v in b.items() if n != "handle"}} for e in self.objects for k, b in e.items()
            ]:
                self.objects.append({kind: {**body, "handle": len(self.objects)}})


def found(kernel: Kernel) -> KernelTable:
    read = KernelTable.read(kernel.table(NAME), NAME)
    assert read is not None
    return read


def test_firewall_table_can_be_read_back_after_creation() -> None:
    kernel = Kernel()
    kernel.apply(TABLE.creation())
    read = found(kernel)
    assert read.members == TABLE.members
    assert read.invited == TABLE.invited
    assert read.has_elements_of(TABLE)
    assert KernelTable.read([], NAME) is None
    assert KernelTable.read(kernel.ruleset(), "raftcluster_other") is None
    moved = replace(TABLE, members=frozenset({"192.0.2.2"}), invited={})
    assert not read.has_elements_of(moved)
    kernel.apply(moved.update())
    assert found(kernel).has_elements_of(moved)
    assert found(kernel).members == moved.members
    kernel.apply(TABLE.removal())
    assert kernel.objects == []
    kernel.apply(TABLE.removal())
    assert kernel.objects == [], "the table may be missing"


def test_nftables_comparison_ignores_small_timeout_differences() -> None:
    kernel = Kernel()
    kernel.apply(TABLE.creation())
    assert found(kernel).has_elements_of(replace(TABLE, invited={"192.0.2.9": 57}))
    assert not found(kernel).has_elements_of(replace(TABLE, invited={"192.0.2.9": 600}))


def test_firewall_rules_filter_only_the_cluster_port_and_end_with_a_drop() -> None:
    rules = TABLE.rules()
    assert rules[-1][-1] == {"drop": None}
    assert str(9777) in str(rules[-1])
    assert all("9777" in str(rule) for rule in rules[1:])
    assert "lo" in str(rules[0])
    chain = next(each["add"]["chain"] for each in TABLE.creation() if "chain" in each.get("add", {}))
    assert chain["policy"] == "accept", "packets to other ports are not filtered"


@pytest.mark.parametrize(
    ("given", "plain_form"),
    [
        ("192.0.2.1", "192.0.2.1"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("2001:DB8:0::1", "2001:db8::1"),
        ("fe80::1%eth0", "fe80::1"),
    ],
)
def test_addresses_are_normalized_for_nftables(given: str, plain_form: str) -> None:
    assert nft_address(given) == plain_form


def test_normalized_ruleset_omits_counters_and_dynamic_elements() -> None:
    listing = [
        {"metainfo": {"version": "1.0.6"}},
        {"table": {"family": "inet", "name": "filter", "handle": 3}},
        {"rule": {"family": "inet", "table": "filter", "chain": "c", "handle": 7,
                  "expr": [{"counter": {"packets": 5, "bytes": 9}}]}},
        {"set": {"family": "inet", "table": "filter", "name": "banned", "flags": ["timeout"], "elem": [1]}},
        {"table": {"family": "inet", "name": NAME}},
        {"set": {"family": "inet", "table": NAME, "name": "members4"}},
    ]  # fmt: skip
    assert lasting_rules(listing, NAME) == [
        {"table": {"family": "inet", "name": "filter"}},
        {"rule": {"family": "inet", "table": "filter", "chain": "c", "expr": [{"counter": {}}]}},
        {"set": {"family": "inet", "table": "filter", "name": "banned", "flags": ["timeout"]}},
    ]


def dport(right: Any, op: str = "==", protocol: str = "tcp") -> Any:
    return {"match": {"op": op, "left": {"payload": {"protocol": protocol, "field": "dport"}}, "right": right}}


def state(*names: str) -> Any:
    return {"match": {"op": "in", "left": {"ct": {"key": "state"}}, "right": list(names)}}


SOURCE = {"match": {"op": "==", "left": {"payload": {"protocol": "ip", "field": "saddr"}}, "right": "192.0.2.1"}}
DROP, ACCEPT, RETURN = {"drop": None}, {"accept": None}, {"return": None}


@pytest.mark.parametrize(
    ("policy", "rules", "blocked"),
    [
        ("accept", [], False),
        ("drop", [], True),
        ("drop", [[state("established", "related"), ACCEPT], [dport(22), ACCEPT]], True),
        ("drop", [[dport({"set": [22, 25, 9777]}), ACCEPT]], False),
        ("drop", [[dport({"range": [9000, 9999]}), ACCEPT]], False),
        ("drop", [[dport({"set": [22, {"range": [1, 9776]}]}), ACCEPT]], True),
        ("drop", [[SOURCE, dport(9777), ACCEPT]], None),
        ("drop", [[dport("@ports"), ACCEPT]], None),
        ("drop", [[state("new"), {"counter": {"packets": 1}}, ACCEPT]], False),
        ("accept", [[dport(9777), DROP]], True),
        ("accept", [[dport(9777), {"reject": {"type": "tcp reset"}}]], True),
        ("accept", [[dport(9777, protocol="udp"), DROP]], False),
        ("accept", [[dport(22, "!="), DROP]], True),
        ("accept", [[SOURCE, DROP]], None),
        ("accept", [[SOURCE, ACCEPT], [DROP]], None),
        ("accept", [[SOURCE, RETURN], [DROP]], None),
        ("accept", [[{"xt": {"type": "match", "name": "conntrack"}}, DROP]], None),
        ("drop", [[{"xt": {"type": "match", "name": "conntrack"}}, ACCEPT]], None),
        ("drop", [[{"xt": None}, ACCEPT]], None),
        ("accept", [[{"xt": {"type": "target", "name": "REJECT"}}]], True),
        ("drop", [[{"queue": {"num": 0}}]], None),
        ("accept", [[dport(9777), ACCEPT], [DROP]], False),
        ("drop", [[{"jump": {"target": "more"}}]], False),
        ("accept", [[RETURN], [DROP]], False),
        (
            "accept",
            [[{"match": {"op": "==", "left": {"meta": {"key": "iifname"}}, "right": "lo"}}, ACCEPT], [DROP]],
            True,
        ),
        ("accept", [[{"match": {"op": "!=", "left": {"meta": {"key": "iifname"}}, "right": "lo"}}, DROP]], True),
        (
            "accept",
            [[{"match": {"op": "==", "left": {"meta": {"key": "l4proto"}}, "right": {"set": [6, 17]}}}, DROP]],
            True,
        ),
    ],
)
def test_third_party_rules_that_block_the_port_are_detected(
    policy: str, rules: list[Any], blocked: bool | None
) -> None:
    """`blocked` is None if it cannot be told."""
    listing: list[Any] = [
        {"chain": {"family": "inet", "table": "filter", "name": "input", "hook": "input", "policy": policy}},
        {"chain": {"family": "inet", "table": "filter", "name": "more"}},
        {"rule": {"family": "inet", "table": "filter", "chain": "more", "expr": [dport(9777), ACCEPT]}},
        {"chain": {"family": "inet", "table": "filter", "name": "out", "hook": "output", "policy": "drop"}},
        {"chain": {"family": "arp", "table": "filter", "name": "input", "hook": "input", "policy": "drop"}},
    ]
    listing += [{"rule": {"family": "inet", "table": "filter", "chain": "input", "expr": each}} for each in rules]
    found = obstacles(listing, 9777)
    assert [each.is_certain for each in found] == {True: [True], None: [False], False: []}[blocked]
    for each in found:
        assert "nft insert rule inet filter input tcp dport 9777 accept" in str(each)
    assert obstacles(listing, 9777, but="filter") == []


RECORDED = Path(__file__).parent / "recorded"


@pytest.mark.parametrize(
    ("manager", "remedies"),
    [
        (
            "iptables-1.8.7",
            [
                "iptables -I INPUT -p tcp --dport 9777 -j ACCEPT",
                "iptables -t mangle -I INPUT -p tcp --dport 9777 -j ACCEPT",
                "ip6tables -I INPUT -p tcp --dport 9777 -j ACCEPT",
            ],
        ),
        ("ufw-0.36.2", ["ufw allow 9777/tcp"] * 2),
        ("firewalld-2.3.1", ["firewall-cmd --permanent --add-port=9777/tcp && firewall-cmd --reload"]),
    ],
)
def test_suggested_command_uses_the_detected_firewall_manager(manager: str, remedies: list[str]) -> None:
    """Each file is the output of `nft -j` on a host with rules of that manager."""
    listing = [each for file in (RECORDED / manager).iterdir() for each in json.loads(file.read_text())["nftables"]]
    assert [each.remedy for each in obstacles(listing, 9777)] == remedies


@pytest.mark.parametrize(
    ("table", "name", "siblings", "remedy"),
    [
        ({}, "INPUT", [], "iptables -I INPUT -p tcp --dport 9777 -j ACCEPT"),
        ({}, "INPUT", ["ufw-before-input"], "iptables -I INPUT -p tcp --dport 9777 -j ACCEPT"),
        ({}, "INPUT", ["INPUT_ZONES"], "firewall-cmd --permanent --add-port=9777/tcp && firewall-cmd --reload"),
        ({}, "input", [], "nft insert rule ip filter input tcp dport 9777 accept"),
        ({"flags": ["owner"]}, "input", [], "open TCP port 9777 in the program that owns the table"),
    ],
    ids=["iptables", "ufw that is disabled", "firewalld over iptables", "no manager", "unknown owner"],
)
def test_firewall_manager_is_detected_from_chain_names_and_table_flags(
    table: Any, name: str, siblings: list[str], remedy: str
) -> None:
    place = {"family": "ip", "table": "filter"}
    listing: list[Any] = [
        {"table": {"family": "ip", "name": "filter", **table}},
        {"chain": {**place, "name": name, "hook": "input", "policy": "drop"}},
        *({"chain": {**place, "name": each}} for each in siblings),
    ]
    (found,) = obstacles(listing, 9777)
    assert found.remedy.startswith(remedy)


def test_node_does_not_report_its_own_rules_as_blocking_the_port() -> None:
    kernel = Kernel()
    kernel.apply(TABLE.creation())
    assert obstacles(kernel.ruleset(), 9777, NAME) == []
    assert obstacles(kernel.ruleset(), 9777), "another node's table is an obstacle"
    assert obstacles(kernel.ruleset(), 9778) == []


def test_resolved_member_addresses_are_remembered() -> None:
    names = {"mx2": ["192.0.2.2"], "mx3": ["2001:db8::3"]}
    memory = MemberAddresses()
    members = {"n2": "mx2", "n3": "mx3", "n4": "192.0.2.4"}
    assert memory.update(members, {}, lambda name: names.get(name, []))
    assert memory.addresses() == {"192.0.2.2", "2001:db8::3", "192.0.2.4"}
    assert not memory.update(members, {"n2": "192.0.2.2"}, lambda name: ()), (
        "a name server that is silent locks nobody out"
    )
    assert memory.addresses() == {"192.0.2.2", "2001:db8::3", "192.0.2.4"}
    assert memory.update(members, {"n2": "198.51.100.7", "n9": "203.0.113.1"}, lambda name: ())
    assert "198.51.100.7" in memory.addresses()
    assert "203.0.113.1" not in memory.addresses()
    for last in range(20):
        memory.update(members, {"n2": f"198.51.100.{last}"}, lambda name: ())
    assert len(memory.seen["n2"]) == 4
    memory.update({"n3": "mx3"}, {}, lambda name: names.get(name, []))
    assert memory.addresses() == {"2001:db8::3"}, "addresses of removed members are deleted"


def test_hostname_lookups_are_cached_until_they_expire() -> None:
    asked: list[str] = []
    now = [0.0]

    def resolve(name: str) -> list[str]:
        asked.append(name)
        return [f"192.0.2.{len(asked)}"]

    names = AddressCache(resolve, lambda: now[0])
    assert addresses_of("mx2", names) == addresses_of("mx2", names) == ["192.0.2.1"]
    now[0] = NAMES_SECONDS
    assert addresses_of("mx2", names) == ["192.0.2.2"]
    assert asked == ["mx2", "mx2"]


class ReconcilerFixture:
    """A reconciler without its thread."""

    def __init__(self, folder: Path, kernel: Kernel) -> None:
        self.directory = DataDirectory.create(folder)
        self.kernel = kernel
        self.wanted: WantedRules | None = WantedRules({"n2": "192.0.2.2"})
        self.events: list[tuple[str, dict[str, Any]]] = []
        self.names: dict[str, list[str]] = {}
        self.reconciler = self.again()

    def again(self) -> FirewallReconciler:
        self.reconciler = FirewallReconciler(
            self.directory, NAME, 9777, self.look, self.note, lambda name: self.names.get(name, []), nft=self.kernel
        )
        return self.reconciler

    def look(self) -> WantedRules:
        if self.wanted is None:
            raise Unavailable("starting")
        return self.wanted

    def note(self, name: str, **fields: Any) -> None:
        self.events.append((name, fields))

    def new_events(self) -> list[str]:
        names, self.events = [name for name, _ in self.events], []
        return names


@pytest.fixture
def fixture(tmp_path: Path) -> ReconcilerFixture:
    return ReconcilerFixture(tmp_path / "node", Kernel())


def test_stale_firewall_table_is_removed_once_no_other_node_uses_the_port(fixture: ReconcilerFixture) -> None:
    former, elsewhere = "raftcluster_" + 12 * "a", "raftcluster_" + 12 * "b"
    with socket.create_server(("127.0.0.1", 0)) as own:
        port = fixture.reconciler.port = own.getsockname()[1]
        fixture.kernel.apply([*NodeTable(former, port).creation(), *NodeTable(elsewhere, 1).creation()])
        with socket.create_server(("127.0.0.2", port)):
            fixture.reconciler.step()
        said = fixture.reconciler.alarms()["firewall-foreign"]
        assert "a port of its own" in said
        assert "nft insert" not in said
        fixture.reconciler.step()
    assert fixture.reconciler.alarms() == {}
    assert [each["table"]["name"] for each in fixture.kernel.objects if "table" in each] == [elsewhere, NAME]


def test_removed_member_is_admitted_at_its_last_addresses_for_a_limited_time(
    fixture: ReconcilerFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [1_000_000]
    monkeypatch.setattr("raftcluster.hosts.firewall.reconciler.time", SimpleNamespace(time=lambda: now[0]))
    fixture.names["mx2"] = ["192.0.2.2"]
    fixture.wanted = WantedRules({"n2": "mx2", "aborted": "192.0.2.4"}, {"n2": "198.51.100.7"})
    fixture.reconciler.step()
    fixture.names["mx2"] = ["203.0.113.1"]
    fixture.wanted = WantedRules({}, removed={"n2": 600, "removed-long-ago": 600})
    fixture.reconciler.step()
    assert found(fixture.kernel).members == set()
    assert found(fixture.kernel).invited == {"192.0.2.2": 600, "198.51.100.7": 600}

    now[0] += 500
    fixture.again().step()
    assert found(fixture.kernel).invited == {"192.0.2.2": 100, "198.51.100.7": 100}, "a restart does not extend it"
    now[0] += 100
    fixture.reconciler.step()
    assert found(fixture.kernel).invited == {}


def test_firewall_table_is_updated_when_membership_changes(fixture: ReconcilerFixture) -> None:
    fixture.reconciler.step()
    assert fixture.new_events() == ["firewall-created"]
    applied = fixture.kernel.applied
    fixture.reconciler.step()
    assert fixture.kernel.applied == applied
    assert fixture.new_events() == []
    fixture.names["mx3"] = ["192.0.2.3"]
    fixture.wanted = WantedRules({"n2": "192.0.2.2"}, {"n2": "198.51.100.7"}, {"mx3": 60, "nowhere": 60})
    fixture.reconciler.step()
    assert fixture.events == [
        ("firewall-changed", {"table": NAME, "added": ["192.0.2.3", "198.51.100.7"], "removed": []})
    ]
    assert found(fixture.kernel).invited == {"192.0.2.3": 60}
    fixture.wanted = WantedRules({"n2": "192.0.2.2", "n3": "mx3"})
    fixture.new_events()
    fixture.reconciler.step()
    assert fixture.new_events() == [], "the invited host has become a member"
    assert found(fixture.kernel).members == {"192.0.2.2", "192.0.2.3", "198.51.100.7"}
    fixture.wanted = WantedRules({"n3": "mx3"}, former=frozenset({"203.0.113.1"}))
    fixture.reconciler.step()
    assert found(fixture.kernel).members == {"192.0.2.3", "203.0.113.1"}
    fixture.wanted = WantedRules({"n3": "mx3"}, moved=frozenset({"203.0.113.1"}))
    fixture.reconciler.step()
    assert found(fixture.kernel).members == {"192.0.2.3", "203.0.113.1"}, "the member is expected at its new address"
    shown = fixture.reconciler.state()
    assert shown["table"] == NAME
    assert shown["members"] == ["192.0.2.3", "203.0.113.1"]
    assert shown["dropped"] == 0


def test_external_changes_to_the_firewall_table_are_reverted(fixture: ReconcilerFixture) -> None:
    fixture.reconciler.step()
    fixture.new_events()
    harms: list[Callable[[], None]] = [
        lambda: fixture.kernel.objects.clear(),
        lambda: fixture.kernel.objects.pop(),
        lambda: fixture.kernel.objects[-1]["rule"]["expr"].pop(),
        lambda: fixture.kernel.objects[-2].update(fixture.kernel.objects[-1]),
    ]
    for harm in harms:
        harm()
        fixture.reconciler.step()
        assert fixture.new_events() == ["firewall-created"]
        assert found(fixture.kernel).members == {"192.0.2.2"}


@pytest.mark.parametrize(
    "theirs",
    [
        {"type": "inet_service", "elem": [22, {"range": [8000, 8080]}]},
        {"type": "ipv4_addr", "flags": ["interval"], "elem": [{"prefix": {"addr": "10.0.0.0", "len": 8}}]},
        {"type": "ipv4_addr", "elem": [{"elem": {"val": {"concat": ["192.0.2.7", 25]}, "timeout": 60}}]},
    ],
)
def test_nftables_sets_added_by_other_programs_are_removed(fixture: ReconcilerFixture, theirs: dict[str, Any]) -> None:
    """Their elements are not addresses, which must not end the reconciler's thread."""
    fixture.reconciler.step()
    fixture.new_events()
    fixture.kernel.objects.append({"set": {"family": "inet", "table": NAME, "name": "blocked", **theirs}})
    fixture.reconciler.step()
    assert fixture.new_events() == ["firewall-created"]
    assert found(fixture.kernel).members == {"192.0.2.2"}
    ours = next(each["set"] for each in fixture.kernel.objects if each.get("set", {}).get("name") == "members4")
    ours.update(flags=["interval"], elem=[*ours["elem"], *theirs["elem"]])
    fixture.reconciler.step()
    assert fixture.new_events() == ["firewall-created"]
    assert found(fixture.kernel).members == {"192.0.2.2"}


def test_reconciler_does_not_change_the_firewall_after_close(fixture: ReconcilerFixture) -> None:
    fixture.reconciler.close()
    fixture.reconciler.step()
    assert fixture.kernel.applied == 0
    assert fixture.new_events() == []


def test_third_party_rules_that_block_the_cluster_port_raise_an_alarm(fixture: ReconcilerFixture) -> None:
    foreign = {"chain": {"family": "ip", "table": "filter", "name": "INPUT", "hook": "input", "policy": "drop"}}
    fixture.kernel.objects.append(foreign)
    fixture.reconciler.step()
    assert "iptables -I INPUT -p tcp --dport 9777 -j ACCEPT" in fixture.reconciler.alarms()["firewall-foreign"]
    assert foreign in fixture.kernel.objects


def test_lagging_node_still_detects_a_blocked_port(fixture: ReconcilerFixture) -> None:
    def alarms_after_a_step() -> list[str]:
        with pytest.raises(Unavailable):
            fixture.reconciler.step()
        return list(fixture.reconciler.alarms())

    foreign = {"chain": {"family": "ip", "table": "filter", "name": "INPUT", "hook": "input", "policy": "drop"}}
    fixture.reconciler.step()
    fixture.wanted = None
    fixture.kernel.objects.append(foreign)
    assert alarms_after_a_step() == ["firewall-foreign"]
    fixture.kernel.objects.remove(foreign)
    assert alarms_after_a_step() == []
    assert fixture.reconciler.obstacles == []


def test_repeated_nft_failure_is_reported_once(fixture: ReconcilerFixture) -> None:
    fixture.kernel.failure = MissingPrivilege("this user is not permitted to use nft")
    fixture.reconciler.prepare({"n2": "192.0.2.2"})
    fixture.reconciler.step()
    fixture.reconciler.step()
    assert fixture.new_events() == ["firewall-failed"]
    assert "not permitted" in fixture.reconciler.alarms()["firewall"]
    fixture.kernel.failure = None
    fixture.reconciler.step()
    assert fixture.new_events() == ["firewall-created"]
    assert fixture.reconciler.alarms() == {}


def test_firewall_table_is_restored_from_saved_addresses_after_a_restart(fixture: ReconcilerFixture) -> None:
    fixture.names["mx3"] = ["192.0.2.3"]
    fixture.wanted = WantedRules({"n2": "192.0.2.2", "n3": "mx3"}, {"n2": "198.51.100.7"})
    fixture.reconciler.step()
    assert (fixture.directory.path / FILE).exists()
    fixture.kernel.objects.clear()
    fixture.names.clear()
    fixture.wanted = None
    again = fixture.again()
    again.prepare({"n2": "192.0.2.2", "n3": "mx3"})
    assert found(fixture.kernel).members == {"192.0.2.2", "192.0.2.3", "198.51.100.7"}
    again.step()
    assert found(fixture.kernel).members == {"192.0.2.2", "192.0.2.3", "198.51.100.7"}


def test_firewall_on_a_new_node_allows_existing_members(fixture: ReconcilerFixture) -> None:
    """Only one node of each pair dials, so the new node must admit the members before it has their table.

    Otherwise no member could link to it, and it would never get that table.
    """
    fixture.wanted = None
    fixture.reconciler.prepare({"n2": "mx2", "n3": "192.0.2.3"})
    assert found(fixture.kernel).members == {"192.0.2.3"}, "the start does not wait for name servers"
    fixture.reconciler.step()
    assert found(fixture.kernel).members == {"192.0.2.3"}, "the name does not resolve yet"
    fixture.names["mx2"] = ["192.0.2.2"]
    fixture.reconciler.step()
    assert found(fixture.kernel).members == {"192.0.2.2", "192.0.2.3"}
    fixture.wanted = WantedRules({"n3": "192.0.2.3"})
    fixture.reconciler.step()
    fixture.wanted = None
    with pytest.raises(Unavailable):
        fixture.reconciler.step()
    assert found(fixture.kernel).members == {"192.0.2.3"}, "the members' table replaces the prepared rules"


@pytest.mark.parametrize(
    ("host", "needed"),
    [("127.0.0.1", False), ("::1", False), ("localhost", False), ("0.0.0.0", True), ("192.0.2.1", True), ("mx1", True)],
)
def test_firewall_is_not_required_for_a_loopback_address(host: str, needed: bool) -> None:
    assert is_loopback(host) != needed


@pytest.mark.slow
def test_init_requires_nft_unless_the_firewall_is_disabled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.hosts.firewall.nft.shutil.which", lambda *_, **__: None)
    where: dict[str, Any] = {"cluster": "mail", "node": "mx1", "listen": ("0.0.0.0", 9777)}
    with pytest.raises(Refusal, match=r"apt-get install nftables.*--no-firewall"):
        raftcluster.init(tmp_path / "mx1", **where)
    assert not (tmp_path / "mx1").exists()
    raftcluster.init(tmp_path / "mx1", **where, firewall=False)
    with DataDirectory.open(tmp_path / "mx1") as directory:
        assert directory.read_node()["firewall"] is False


def test_nft_errors_suggest_a_fix(tmp_path: Path) -> None:
    def nft_printing(text: str, status: int = 1) -> Nft:
        command = tmp_path / f"nft{len(list(tmp_path.iterdir()))}"
        command.write_text(f"#!/bin/sh\necho '{text}' >&2\nexit {status}\n")
        command.chmod(0o755)
        return Nft(str(command))

    with pytest.raises(MissingPrivilege, match="CAP_NET_ADMIN"):
        nft_printing("Operation not permitted (you must be root)").ruleset()
    with pytest.raises(Refusal, match="syntax error"):
        nft_printing("internal:0:0-0: syntax error").apply([])
    assert nft_printing("Error: No such file or directory").table(NAME) == []
    assert nft_printing("Error: No such file or directory", 0).table(NAME) == []  # SIGCHLD is ignored.
    with pytest.raises(Refusal, match="invalid JSON"):
        nft_printing("", 0).ruleset()
    with pytest.raises(Refusal, match="did not run"):
        Nft("/nonexistent/nft").ruleset()


def test_table_name_is_derived_from_the_node_id() -> None:
    assert table_name("01234567-89ab-cdef-0123-456789abcdef") == NAME


def test_nft_flags_in_string_form_are_accepted(fixture: ReconcilerFixture) -> None:
    """The format of nft 1.1.4."""
    fixture.wanted = WantedRules({}, invited={"192.0.2.9": 60})
    fixture.reconciler.step()
    for each in fixture.kernel.objects:
        if "flags" in each.get("set", {}):
            each["set"]["flags"] = "timeout"
    fixture.reconciler.step()
    assert fixture.kernel.applied == 1
    assert "192.0.2.9" not in str(lasting_rules(fixture.kernel.objects))


def test_third_party_rules_raise_an_alarm_only_if_known_to_block_members(
    fixture: ReconcilerFixture,
) -> None:
    fixture.kernel.objects += [
        {"chain": {"family": "ip6", "table": "filter", "name": "INPUT", "hook": "input", "policy": "drop"}},
        {"chain": {"family": "ip", "table": "filter", "name": "INPUT", "hook": "input", "policy": "drop"}},
        {"rule": {"family": "ip", "table": "filter", "chain": "INPUT", "expr": [SOURCE, ACCEPT]}},
    ]
    fixture.reconciler.step()
    (uncertain,) = fixture.reconciler.state()["uncertain"]
    assert "cannot determine" in uncertain
    assert fixture.reconciler.alarms() == {}
    fixture.wanted = WantedRules({"n2": "2001:db8::2"})
    fixture.reconciler.step()
    assert "ip6tables -I" in fixture.reconciler.alarms()["firewall-foreign"]


def test_firewall_allows_an_invited_address_until_the_member_is_removed() -> None:
    known = MemberAddresses()
    members = {"id2": "192.0.2.2"}
    known.update(members, {}, lambda name: (), {"id2": ["192.0.2.9"]})
    known.update(members, {"id2": "192.0.2.2"}, lambda name: ())
    assert known.addresses() == {"192.0.2.2", "192.0.2.9"}
    known.update({}, {}, lambda name: ())
    assert not known.addresses()
