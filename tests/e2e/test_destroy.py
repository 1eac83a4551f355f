"""A cluster on separate hosts with real nftables is destroyed while one host is down.

In the end every host is as it was before the cluster.
"""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftcluster.errors import Incomplete
from raftcluster.hosts.firewall.table import lasting_rules
from tests.e2e.hosts import Hosts
from tests.e2e.node import READY_SECONDS, RaftNode, settle, wait_for_leader
from tests.support.helpers import eventually

FOREIGN = """
table inet filter {
    set banned { type ipv4_addr; flags dynamic,timeout; timeout 1h; }
    chain input {
        type filter hook input priority 0; policy accept;
        ct state established,related counter accept;
        tcp dport 22 counter accept;
    }
}
"""


@pytest.fixture
def prepared(hosts: Hosts, tmp_path: Path) -> Iterator[dict[int, RaftNode]]:
    """Three nodes of one cluster, on hosts that have rules of their own."""
    nodes = {number: RaftNode(hosts, number, tmp_path) for number in hosts.numbers}
    for number in hosts.numbers:
        assert hosts.run(number, "nft", FOREIGN).returncode == 0
    yield nodes
    for node in nodes.values():
        node.stop()


def ruleset(hosts: Hosts, number: int) -> list[Any]:
    """Return the host's nftables rules, with the counters zeroed."""
    listed = hosts.run(number, "nft", "-j", "list", "ruleset")
    return lasting_rules(json.loads(listed.stdout)["nftables"])


def tables(hosts: Hosts, number: int) -> str:
    return hosts.run(number, "nft", "list", "tables").stdout


def events_of(node: RaftNode) -> list[dict[str, Any]]:
    return [json.loads(line) for line in node.output_of("events", "--json").splitlines()]


def test_destroy_leaves_an_archive_owned_by_another_user_untouched(hosts: Hosts, tmp_path: Path) -> None:
    """The node previously ran as another user, who still owns the archive from that time."""
    node = RaftNode(hosts, 1, tmp_path)
    theirs = tmp_path / "mx1-destroyed"
    theirs.mkdir(mode=0o700)
    (theirs / "0.tombstone").write_bytes(b"theirs")
    os.chown(theirs, 65534, 65534)
    init = ("init", "--name", "e2e", "--listen", "127.0.0.1:9777", "--node", "mx1")
    node.output_of(*init)
    words = node.words("serve", "--policy", "inet:127.0.0.1:9778")
    serving = hosts.start(1, "raftcluster mx1", words, tmp_path / "mx1.log")
    try:
        wait_for_leader(serving, node.directory)
        done = node.command("destroy", "--confirm", "e2e", "--reason", "over", timeout=90)
        assert done.returncode == 0, f"{done.stderr}\n{serving.tail()}"
        assert serving.process.wait(60) == 0
    finally:
        serving.stop()
    kept = sorted(each.name.partition(".")[2] for each in (node.directory / "destroyed").iterdir())
    assert kept == ["events.log", "tombstone"]
    assert [each.name for each in node.directory.iterdir()] == ["destroyed"]
    assert [each.name for each in theirs.iterdir()] == ["0.tombstone"]
    names = [each["event"] for each in events_of(node)]
    assert "cluster-destroyed" in names
    assert names[-1] == "teardown-finished"


@pytest.mark.timeout(400)
def test_destroy_cleans_up_all_hosts_including_one_that_was_down(hosts: Hosts, prepared: dict[int, RaftNode]) -> None:
    nodes = prepared
    before = {number: ruleset(hosts, number) for number in nodes}
    files = {number: sorted(node.directory.parent.glob(f"{node.name}*")) for number, node in nodes.items()}
    for number, node in nodes.items():
        node.init() if number == 1 else node.join(nodes[1])
        node.serve()
    settle(node.directory for node in nodes.values())
    assert all("raftcluster_" in tables(hosts, number) for number in nodes)
    nodes[3].kill()

    plan = nodes[2].json_of("destroy", "--dry-run")
    assert [row["reached"] for row in plan] == [True, True, False]
    assert all(any("delete the nftables table" in step for step in row["steps"]) for row in plan[:2])
    done = nodes[2].command("destroy", "--confirm", "e2e", "--every-node", "--reason", "over", "--json", timeout=120)
    assert done.returncode == Incomplete.exit_code, done.stderr
    said = json.loads(done.stdout)
    assert said["missing"] == ["mx3"]
    for number in (1, 2):
        eventually(lambda number=number: not nodes[number].running, what="its process ends")  # type: ignore[misc]
        nodes[number].forget()
        assert not nodes[number].directory.exists()
        assert ruleset(hosts, number) == before[number], "foreign rules are there, ours is gone, counters aside"
        names = [each["event"] for each in events_of(nodes[number])]
        assert names.index("cluster-destroyed") < names.index("firewall-removed") < names.index("teardown-step")
        (removed,) = [each for each in events_of(nodes[number]) if each["event"] == "firewall-removed"]
        assert removed["fields"]["restored"] is True
    ids = {
        each["fields"]["event_id"]
        for n in (1, 2)
        for each in events_of(nodes[n])
        if each["event"] == "cluster-destroyed"
    }
    assert ids == {said["event_id"]}

    # A new cluster on the same host, at once. The node that was away comes back, meets it, and tears itself down.
    nodes[1].init()
    nodes[1].serve()
    nodes[3].launch()
    eventually(lambda: not nodes[3].directory.exists(), 90, "it has met the tombstone")
    eventually(lambda: not nodes[3].running, what="its process ends")
    assert ruleset(hosts, 3) == before[3]
    (accepted,) = [each for each in events_of(nodes[3]) if each["event"] == "tombstone-accepted"]
    assert accepted["fields"] == {"event_id": said["event_id"], "source": nodes[1].address}
    left = [path.name for path in nodes[3].directory.parent.glob(f"{nodes[3].name}*") if path not in files[3]]
    assert sorted(left) == ["mx3-destroyed", "mx3.log"], "the archive, and the log that the test has made"

    # And is used again, in the other cluster.
    nodes[3].forget()
    nodes[3].join(nodes[1])
    nodes[3].serve()
    eventually(lambda: len(nodes[1].status()["voters"]) == 2, 60)


def test_host_that_was_removed_while_offline_learns_of_it(hosts: Hosts, prepared: dict[int, RaftNode]) -> None:
    """An observer keeps this cheap: it can be removed while it is down, without a third host."""
    member, leaver = prepared[1], prepared[2]
    before = ruleset(hosts, 2)
    member.init()
    member.serve()
    token = member.output_of("invite", leaver.name, "--observer", "--address", hosts.address(2))
    leaver.output_of("join", member.address, "--node", leaver.name, "--listen", leaver.address, stdin=token)
    assert "raftcluster destroy --this-host" in member.output_of("members", "remove", leaver.name)
    for_days = re.compile(rf"{hosts.address(2)} timeout (30d|29d)")
    eventually(lambda: for_days.search(hosts.run(1, "nft", "list", "ruleset").stdout), what="it is no longer a member")

    leaver.launch()
    eventually(lambda: not leaver.running, READY_SECONDS, "it learns of its removal, and stops")
    leaver.forget()
    assert (leaver.directory / "REMOVED").exists()
    assert "raftcluster_" in tables(hosts, 2)
    assert leaver.json_of("destroy", "--this-host", "--confirm", "e2e")["changed"]
    assert not leaver.directory.exists()
    assert ruleset(hosts, 2) == before
    member.output_of("config", "set", "still", "working")
    leaver.init()


@pytest.mark.timeout(400)
def test_dismantled_hosts_go_on_alone_including_one_that_was_down(hosts: Hosts, prepared: dict[int, RaftNode]) -> None:
    nodes = prepared
    for number, node in nodes.items():
        node.init() if number == 1 else node.join(nodes[1])
        node.serve()
    settle(node.directory for node in nodes.values())
    nodes[3].kill()
    done = nodes[2].command("destroy", "--confirm", "e2e", "--every-node", "--keep-data", "--json", timeout=120)
    assert done.returncode == Incomplete.exit_code, done.stderr
    assert json.loads(done.stdout)["missing"] == ["mx3"]
    nodes[3].launch()
    for node in nodes.values():
        eventually(lambda node=node: "cluster-left" in [each["event"] for each in events_of(node)], 90, "it has left")
        node.wait_for_leader()
        assert [each["name"] for each in node.json_of("members")] == [node.name]
        names = [each["event"] for each in events_of(node)]
        assert names.index("cluster-destroyed") < names.index("firewall-removed") < names.index("cluster-left")
