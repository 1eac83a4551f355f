"""The firewall with real nftables on hosts of their own: members pass, other hosts do not, foreign rules stay."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Unavailable
from raftcluster.hosts.firewall.foreign_rules import obstacles
from raftcluster.hosts.firewall.table import KernelTable, lasting_rules
from raftcluster.node.firewall_rules import RUNNING_REMOVED_SECONDS
from tests.e2e.hosts import Hosts
from tests.e2e.node import PORT, RaftNode, settle
from tests.support.helpers import eventually

UNINVITED, NEWCOMER = 3, 4
FOREIGN = """
table inet filter {
    set banned { type ipv4_addr; flags dynamic,timeout; timeout 1h; }
    counter seen { }
    chain input {
        type filter hook input priority 0; policy drop;
        iifname "lo" accept;
        ct state established,related accept;
        meta l4proto icmp accept;
        tcp dport { 22, 8000-8999 } counter accept;
        counter name "seen";
    }
}
table ip nat {
    chain post { type nat hook postrouting priority 100; ip saddr 10.99.0.0/16 masquerade; }
}
"""
MEND = f"nft insert rule inet filter input tcp dport {PORT} accept"
WITHOUT_NET_ADMIN = ("setpriv", "--bounding-set", "-net_admin", "--inh-caps", "-net_admin")


@pytest.fixture
def four() -> Iterator[Hosts]:
    with Hosts(4) as hosts:
        yield hosts


def ruleset(hosts: Hosts, number: int) -> list[Any]:
    listed = hosts.run(number, "nft", "-j", "list", "ruleset")
    assert listed.returncode == 0, listed.stderr
    return list(json.loads(listed.stdout)["nftables"])


def kernel_table(hosts: Hosts, number: int, name: str) -> KernelTable:
    found = KernelTable.read(ruleset(hosts, number), name)
    assert found is not None
    return found


def connects(hosts: Hosts, origin: int, target: int) -> bool:
    return hosts.listens(target, PORT, origin=origin)


def dropped(node: RaftNode) -> int:
    return int(node.status()["firewall"]["dropped"])


def members(node: RaftNode) -> list[str]:
    return sorted(row["name"] for row in node.json_of("members"))


def test_firewall_admits_only_members_and_preserves_other_rules(four: Hosts, tmp_path: Path) -> None:
    done = four.run(1, "nft", FOREIGN)
    assert done.returncode == 0, done.stderr
    nodes = {number: RaftNode(four, number, tmp_path) for number in (1, 2, NEWCOMER)}
    first, second, newcomer = nodes.values()

    # The preflight names the foreign rule that keeps the members out, and the command that mends it; it edits nothing.
    before = lasting_rules(ruleset(four, 1))
    place = ("--node", first.name, "--listen", first.address, "--advertise", first.address)
    begun = first.command("init", "--name", "e2e", *place)
    assert begun.returncode == 0, begun.stderr
    assert MEND in begun.stderr, begun.stderr
    assert lasting_rules(ruleset(four, 1)) == before
    first.serve()
    assert MEND in eventually(lambda: first.status()["alarms"].get("firewall-foreign", ""))
    assert not connects(four, 2, 1)
    assert four.run(1, *MEND.split()).returncode == 0
    eventually(lambda: "firewall-foreign" not in first.status()["alarms"])
    table = first.json_of("status")["firewall"]["table"]
    before = lasting_rules(ruleset(four, 1), table)

    # Nobody is invited: a stranger's packets are dropped and counted.
    assert not connects(four, UNINVITED, 1)
    assert not connects(four, 2, 1)
    eventually(lambda: dropped(first) > 0)
    assert first.command("invite", "mx2.nowhere.test").returncode == 4, "a name that leads nowhere needs --address"

    # An invited host is admitted from then on; an uninvited one still is not.
    second.join(first)
    second.serve()
    settle([first.directory, second.directory])
    assert members(second) == ["mx1", "mx2"]
    eventually(lambda: connects(four, 2, 1) and connects(four, 1, 2))
    assert not connects(four, UNINVITED, 1)
    assert not connects(four, UNINVITED, 2)
    token = first.output_of("invite", newcomer.name, "--address", four.address(NEWCOMER))
    eventually(lambda: connects(four, NEWCOMER, 1) and connects(four, NEWCOMER, 2), what="both let the invited one in")
    first.output_of("tokens", "revoke", token.split(".")[1])
    eventually(lambda: not connects(four, NEWCOMER, 1) and not connects(four, NEWCOMER, 2), what="and no more")

    # After a flush of the rule set, the node soon restores its own table, but no others.
    assert four.run(2, "nft", "flush", "ruleset").returncode == 0
    eventually(lambda: not connects(four, UNINVITED, 2))
    eventually(lambda: connects(four, 1, 2))

    # A member that runs at its removal is blocked within seconds.
    first.output_of("members", "remove", "mx2")
    seconds = eventually(lambda: kernel_table(four, 1, table).invited.get(four.address(2)))
    assert seconds <= RUNNING_REMOVED_SECONDS
    assert kernel_table(four, 1, table).members == set()
    ours = lasting_rules(ruleset(four, 1), table)
    assert ours == before, "foreign tables are as they were, counts aside"
    assert obstacles(ruleset(four, 1), PORT, table) == []
    names = [json.loads(line)["event"] for line in first.output_of("events", "--json").splitlines()]
    assert names.count("firewall-created") == 1
    assert "firewall-changed" in names
    assert second.output_of("events").count("firewall-created") == 2
    for node in (first, second):
        node.stop()


def test_own_former_table_does_not_block_a_host_that_joins_with_its_data(four: Hosts, tmp_path: Path) -> None:
    member, joiner = (RaftNode(four, number, tmp_path) for number in (1, 2))
    for node in (member, joiner):
        node.init()
        node.serve()
    joiner.stop()
    token = member.output_of("invite", joiner.name, "--address", four.address(2))
    place = ("--node", joiner.name, "--listen", joiner.address)
    joined = joiner.command("join", member.address, *place, "--keep-data", stdin=token)
    member.stop()
    assert joined.returncode == 0, joined.stderr
    assert "does not answer" not in joined.stderr


def test_firewall_of_an_existing_node_can_be_disabled_and_enabled(four: Hosts, tmp_path: Path) -> None:
    node = RaftNode(four, 1, tmp_path)
    node.init()
    starts = [([], False), (["--no-firewall"], True), ([], True), (["--firewall"], False), ([], False)]
    for options, is_open in starts:
        node.serve(*options)
        assert connects(four, UNINVITED, 1) == is_open, options
        assert ("firewall" in node.json_of("status")) != is_open, options
        node.stop()
    assert node.command("serve", "--firewall", "--no-firewall").returncode == 2


@pytest.mark.nightly
def test_failure_to_disable_the_firewall_raises_an_alarm(four: Hosts, tmp_path: Path) -> None:
    node = RaftNode(four, 1, tmp_path)
    node.init()
    node.serve()
    node.stop()

    node.wrapper = WITHOUT_NET_ADMIN
    node.serve("--no-firewall")
    assert not connects(four, UNINVITED, 1)
    assert "firewall" in node.json_of("status")["alarms"]
    assert "the firewall stays on" in (tmp_path / "mx1.log").read_text()
    node.stop()

    is_open_with = {"NO_FIREWALL=1": True, "FIREWALL=1": False, "FIREWALL=no": True, "NO_FIREWALL=0": False}
    for variable, is_open in is_open_with.items():
        node.wrapper = ("env", f"RAFTCLUSTER_{variable}")
        node.serve()
        assert connects(four, UNINVITED, 1) == is_open
        assert "firewall" not in node.json_of("status")["alarms"]
        node.stop()


def test_node_does_not_start_without_a_firewall_that_was_asked_for(four: Hosts, tmp_path: Path) -> None:
    node = RaftNode(four, 1, tmp_path)
    node.output_of("init", "--name", "e2e", "--node", node.name, "--listen", node.address, "--no-firewall")
    node.wrapper = (*WITHOUT_NET_ADMIN, "env", "RAFTCLUSTER_NO_FIREWALL=0")
    refused = four.run(1, *node.words("serve"))
    assert refused.returncode == 10, refused.stderr
    assert "CAP_NET_ADMIN" in refused.stderr


def test_firewall_lets_a_former_member_detect_cluster_recovery(four: Hosts, tmp_path: Path) -> None:
    first, second = (RaftNode(four, number, tmp_path) for number in (1, 2))
    first.output_of(
        "init", "--name", "e2e", "--node", first.name, "--listen", first.address, "--advertise", first.address
    )
    first.serve()
    second.join(first)
    second.serve()
    settle([first.directory, second.directory])
    first.stop()
    second.stop()
    first.output_of("recover", "--confirm", "e2e")
    first.serve()
    eventually(lambda: first.status()["firewall"], what="the table is that of the new cluster")
    second.serve()
    eventually(lambda: "recovered" in second.status()["alarms"])
    assert "accepts no changes" in second.command("config", "set", "a/b", "2").stderr
    eventually(lambda: "other-cluster" in first.status()["alarms"])
    assert not connects(four, UNINVITED, 1)
    for node in (first, second):
        node.stop()


def test_suggested_iptables_rule_opens_only_the_cluster_port(four: Hosts, tmp_path: Path) -> None:
    def root(command: str) -> str:
        done = four.run(1, "sh", "-ec", command)
        assert done.returncode == 0, done.stderr
        return done.stdout

    for iptables in ("iptables", "ip6tables"):
        root(f"{iptables} -P INPUT DROP; {iptables} -A INPUT -i lo -j ACCEPT")
    assert not four.reaches(2, 1, PORT)

    node = RaftNode(four, 1, tmp_path)
    begun = node.command("init", "--name", "e2e", "--listen", node.address, "--node", node.name)
    remedies = [
        line.split("to let the other nodes in: ")[1] for line in begun.stderr.splitlines() if "table ip" in line
    ]
    assert [each.split()[0] for each in remedies] == ["iptables", "ip6tables"], begun.stderr
    for remedy in remedies:
        root(remedy)
    for iptables in ("iptables", "ip6tables"):
        root(f"{iptables}-save > {tmp_path}/saved; {iptables}-restore < {tmp_path}/saved")
        accepted = [
            line for line in root(f"{iptables}-save").splitlines() if "ACCEPT" in line and line.startswith("-A")
        ]
        assert [f"--dport {PORT} " in line or "-i lo " in line for line in accepted] == [True, True], accepted
    assert four.reaches(2, 1, PORT)
    assert not four.reaches(2, 1, PORT + 1)
    assert obstacles(ruleset(four, 1), PORT) == []


def test_firewall_can_allow_a_new_member_address_without_a_quorum(four: Hosts, tmp_path: Path) -> None:
    """The cluster has two members, so there is no quorum without the one that has moved.

    The firewall must therefore let it in before the cluster can decide anything.
    """
    first, second = (RaftNode(four, number, tmp_path) for number in (1, 2))
    first.init()
    first.serve()
    second.join(first)
    second.serve()
    settle([first.directory, second.directory])
    second.kill()  # At a planned stop it would give up its vote.

    elsewhere = "10.77.0.22"
    for change in (("del", four.address(2)), ("add", elsewhere)):
        done = four.run(2, "ip", "address", change[0], f"{change[1]}/24", "dev", "eth0")
        assert done.returncode == 0, done.stderr
    words = second.words("serve", "--listen", f"{elsewhere}:{PORT}", "--advertise", f"{elsewhere}:{PORT}")
    serving = four.start(2, "mx2 elsewhere", words, tmp_path / "elsewhere.log")
    try:
        eventually(lambda: alarms(second).get("alone", ""), 60, f"nobody lets it in: {serving.tail()}")
        assert f"mx1# raftcluster members move mx2 {elsewhere}:{PORT}" in second.command("status").stdout
        assert not four.listens(1, PORT, origin=2), "to the firewall it is a stranger"
        moved = first.command("members", "move", "mx2", f"{elsewhere}:{PORT}", "--reason", "a new rack", timeout=60)
        assert moved.returncode == 0, moved.stderr
        settle([first.directory, second.directory])
        eventually(lambda: alarms(second) == {} == alarms(first), what="and all is well")
        (row,) = [each for each in first.json_of("members") if each["name"] == "mx2"]
        assert row["host"] == elsewhere
        eventually(lambda: elsewhere in first.status()["firewall"]["members"])
        moves = [each for each in second.json_of("audit") if each["action"] == "move"]
        assert "a new rack" in [each["reason"] for each in moves]
    finally:
        serving.stop()
        first.stop()


def alarms(node: RaftNode) -> dict[str, str]:
    """Return the node's alarms, which are empty while it does not answer."""
    try:
        return dict(node.status()["alarms"])
    except Unavailable:
        return {}


def test_init_without_cap_net_admin_fails_with_instructions(four: Hosts, tmp_path: Path) -> None:
    node = RaftNode(four, 1, tmp_path)
    tmp_path.chmod(0o777)
    node.wrapper = WITHOUT_NET_ADMIN
    command = node.words("init", "--name", "e2e", "--listen", node.address, "--node", "mx1")
    refused = four.run(1, *command)
    assert refused.returncode == 10, refused.stderr
    assert "CAP_NET_ADMIN" in refused.stderr
    assert "--no-firewall" in refused.stderr
    assert not node.directory.exists(), "nothing was begun"
    assert four.run(1, *command, "--no-firewall").returncode == 0
