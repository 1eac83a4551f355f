"""Hosts as sites have them: with a second address, behind NAT, with the firewall table of an earlier node."""

import shutil
from pathlib import Path

import pytest

from tests.e2e.hosts import LINK, Hosts
from tests.e2e.node import PORT, RaftNode, settle
from tests.support.helpers import eventually

ROUTER = "10.77.0.254"
NAT = f"""
table ip router {{
    chain out {{ type nat hook postrouting priority 100; oifname "{LINK}" snat to {ROUTER}; }}
    chain in {{ type filter hook input priority 0; iifname "{LINK}" ct state new drop; }}
}}
"""


def root(hosts: Hosts, number: int, *words: str) -> str:
    done = hosts.run(number, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.nightly(part="links")
def test_node_connects_from_its_floating_ip_if_its_fixed_ip_is_blocked(hosts: Hosts, tmp_path: Path) -> None:
    first, second = nodes = [RaftNode(hosts, number, tmp_path) for number in (1, 2)]
    fixed = hosts.address(2)
    floating = "10.77.0.12"
    root(hosts, 2, "ip", "address", "add", f"{floating}/24", "dev", LINK)

    def drop_new_connections(*sources: str) -> None:
        rule = f"ip saddr {{ {', '.join(sources)} }} tcp dport {PORT} tcp flags syn / syn,ack drop"
        root(hosts, 2, "nft", "flush chain ip provider out")
        root(hosts, 2, "nft", f"add rule ip provider out {rule}")

    def link_alarm() -> str:
        return str(second.json_of("status")["alarms"].get("link-down", ""))

    try:
        first.init()
        first.serve()
        token = first.output_of("invite", "mx2", "--address", fixed)
        second.output_of("join", first.address, "--node", "mx2", "--advertise", f"{floating}:{PORT}", stdin=token)
        eventually(
            lambda: {fixed, floating} <= {*first.status()["firewall"]["members"]},
            what="both addresses are admitted for good, before any link has shown them",
        )
        second.serve()
        settle(each.directory for each in nodes)

        root(hosts, 2, "nft", "table ip provider { chain out { type filter hook postrouting priority 0; }; }")
        drop_new_connections(fixed, floating)
        second.command("verify")
        assert f"to mx1 at {first.address} from {floating} or {fixed}: timed out" in eventually(link_alarm, 60)

        drop_new_connections(fixed)
        eventually(lambda: not link_alarm(), 60, "the node connects from its floating address")
    finally:
        for node in nodes:
            node.stop()


@pytest.mark.nightly
def test_cluster_forms_with_secondary_addresses_and_nat(hosts: Hosts, tmp_path: Path) -> None:
    first, second, hidden = nodes = [RaftNode(hosts, number, tmp_path) for number in hosts.numbers]
    for number, address in ((1, "10.77.0.11"), (2, "10.77.0.12"), (3, ROUTER)):
        root(hosts, number, "ip", "address", "add", f"{address}/24", "dev", LINK)
        nodes[number - 1].address = f"{address}:{PORT}"
    root(hosts, 3, "nft", NAT)
    try:
        # The second host has had a cluster of its own.
        second.init()
        second.serve()
        again = second.command("init", "--name", "e2e", "--listen", second.address)
        assert again.returncode == 8, "nobody is advised to open the live table"
        assert "nft" not in again.stderr, "nobody is advised to open the live table"
        second.stop()
        shutil.rmtree(second.directory)
        assert "members replace" in second.command("init", "--name", "e2e", "--listen", second.address).stderr
        shutil.rmtree(second.directory)

        first.init()
        first.serve()
        token = first.output_of("invite", "mx2", "--address", "10.77.0.12")
        second.output_of("join", first.address, "--node", "mx2", "--listen", second.address, stdin=token)
        second.serve()
        settle([first.directory, second.directory])
        table = eventually(lambda: second.status()["firewall"].get("table"))
        assert root(hosts, 2, "nft", "list", "tables") == f"table inet {table}\n"
        assert second.json_of("status")["firewall"]["members"] == ["10.77.0.11"]

        token = first.output_of("invite", "mx3", "--address", ROUTER)
        hidden.output_of(
            "join", first.address, "--node", "mx3", "--arbiter", "--advertise", hidden.address, stdin=token
        )
        hidden.launch()
        eventually(lambda: hidden.command("status").returncode == 0)
        settle(each.directory for each in nodes)
        first.output_of("certs", "rotate")
        settle(each.directory for each in nodes)
        first.kill()
        eventually(
            lambda: second.command("config", "set", "quorum", "kept").returncode == 0,
            what="the host behind NAT is the second vote",
        )
    finally:
        for node in nodes:
            node.stop()
