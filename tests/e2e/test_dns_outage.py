"""Members that know each other by name, and have no firewall rules, while their name server refuses or is silent."""

import shutil
from contextlib import ExitStack
from pathlib import Path

import dns.rcode
import pytest

from raftcluster.storage.directory import DataDirectory
from tests.e2e.hosts import LINK, ip
from tests.e2e.node import PORT, RaftNode, settle
from tests.support.helpers import eventually
from tests.support.name_server import NameServer

pytestmark = pytest.mark.nightly

REFUSING = dns.rcode.REFUSED
SILENT = None


@pytest.fixture
def name_server(hosts):
    """The name server of all hosts."""
    with hosts.inside(1):
        server = NameServer(53, hosts.address(1))
    with server, ExitStack() as undo:
        for number in hosts.numbers:
            server.add(f"mx{number}.test", "A", hosts.address(number))
            folder = Path("/etc/netns", hosts.namespace(number))
            folder.mkdir(parents=True)
            undo.callback(shutil.rmtree, folder)
            # A lookup that gets no answer outlasts every deadline of these tests.
            (folder / "resolv.conf").write_text(f"nameserver {hosts.address(1)}\noptions timeout:30 attempts:5\n")
        yield server


@pytest.fixture
def nodes(hosts, name_server, tmp_path):
    """Three running members. The first listens on its name, and the others on all addresses."""
    first, *others = nodes = [RaftNode(hosts, number, tmp_path) for number in hosts.numbers]
    try:
        first.output_of("init", "--name", "e2e", "--node", "mx1", "--listen", f"mx1.test:{PORT}", "--no-firewall")
        first.serve()
        for node in others:
            token = first.output_of("invite", node.name)
            place = ("--node", node.name, "--advertise", f"{node.name}.test:{PORT}", "--no-firewall")
            node.output_of("join", first.address, *place, stdin=token)
            node.serve()
        settle(each.directory for each in nodes)
        eventually(lambda: all(len(stored_addresses(each)) == 3 for each in nodes))
        yield nodes
    finally:
        kill(nodes)


def stored_addresses(node):
    return DataDirectory.look(node.directory).read_node().get("known_addresses", {})


def kill(nodes):
    for node in nodes:
        if node.running:
            node.kill()


def restart(nodes):
    kill(nodes)
    for node in nodes:
        node.launch()
    settle(each.directory for each in nodes)


@pytest.mark.parametrize("outage", [REFUSING, SILENT], ids=["refusing", "silent"])
def test_cluster_has_a_quorum_after_a_restart_without_dns(nodes, name_server, outage):
    name_server.codes[""] = outage
    restart(nodes)

    nodes[1].output_of("config", "set", "quorum", "kept")
    nodes[1].output_of("verify")  # This needs new connections besides the links.
    eventually(lambda: "lookup" in nodes[1].status()["alarms"])
    assert "mx2 cannot look up mx1.test of member mx1" in nodes[1].command("status").stdout


def test_stopped_host_without_a_name_is_reported_as_down_until_dns_fails(nodes, name_server):
    first, _, gone = nodes

    def next_step():
        return first.status()["next_step"] or {}

    name_server.codes["mx3.test"] = dns.rcode.NXDOMAIN
    gone.kill()
    eventually(lambda: "mx3 is down or unreachable, and its host name no longer" in next_step().get("cause", ""))
    assert next_step()["code"] == "member-silent"
    assert "lookup" not in first.status()["alarms"]
    assert "/etc/hosts" not in first.command("status").stdout

    # A name server that denies even the names of running hosts is as broken as one that refuses.
    for outage in (REFUSING, dns.rcode.NXDOMAIN):
        name_server.codes = {"": outage}
        eventually(lambda: "cannot look up mx3.test" in next_step().get("cause", ""))
        name_server.codes = {"mx3.test": dns.rcode.NXDOMAIN}
        eventually(lambda: next_step().get("code") == "member-silent")


def test_own_name_is_no_sign_that_dns_works(nodes, name_server):
    first, _, gone = nodes
    # A host can resolve its own name without the name server, as with systemd-resolved or nss-myhostname.
    name_server.codes = {"mx2.test": REFUSING, "mx3.test": REFUSING}
    gone.kill()
    eventually(lambda: "member-down" in first.status()["alarms"] and "lookup" in first.status()["alarms"])
    assert "cannot look up mx3.test" in first.status()["next_step"]["cause"]


def test_host_that_moved_during_an_outage_is_found_when_dns_returns(hosts, nodes, name_server):
    first, second, moved = nodes
    name_server.codes[""] = REFUSING
    moved.kill()
    ip("-n", hosts.namespace(3), "address", "flush", "dev", LINK)
    ip("-n", hosts.namespace(3), "address", "add", "10.77.0.33/24", "dev", LINK)
    name_server.add("mx3.test", "A", "10.77.0.33")
    # The host cannot dial, so a link shows that the others have found it.
    rule = f"table ip site {{ chain out {{ type filter hook output priority 0; tcp dport {PORT} drop; }}; }}"
    hosts.run(3, "nft", rule).check_returncode()
    moved.launch()
    eventually(lambda: "mx3.test" in first.status()["alarms"].get("lookup", ""))

    name_server.codes.clear()
    settle(each.directory for each in nodes)
    eventually(lambda: "lookup" not in first.status()["alarms"])

    # The new address serves in the next outage.
    eventually(lambda: all(stored_addresses(each)["mx3.test"] == ["10.77.0.33"] for each in (first, second)))
    name_server.codes[""] = SILENT
    restart(nodes)


def test_member_that_missed_a_rotation_is_readmitted_without_dns(nodes, name_server):
    first, second, absent = nodes
    absent.kill()
    first.output_of("certs", "rotate", "--exclude", "mx3")
    eventually(lambda: all(each.json_of("certs", "show")["pending"] is None for each in (first, second)))

    name_server.codes[""] = SILENT
    restart(nodes)
    assert len(absent.status()["voters"]) == 3


def test_former_members_notice_a_recovery_without_dns(nodes, name_server):
    survivor, *former = nodes
    kill(nodes)
    survivor.output_of("recover", "--confirm", "e2e")
    survivor.serve()

    name_server.codes[""] = SILENT
    for node in former:
        node.launch()
    eventually(lambda: all('"recovered"' in each.command("status", "--json").stdout for each in former), 60)
    assert former[0].command("config", "set", "quorum", "split").returncode != 0
