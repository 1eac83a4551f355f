"""The judgement of foreign rules, against the kernel's own on a real connection: nft, iptables-nft and ufw."""

import random
import select
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcluster.hosts.firewall.foreign_rules import obstacles
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.remote.facts import query
from raftcluster.hosts.remote.shell import LocalShell
from tests.e2e.hosts import Hosts
from tests.support.helpers import SEED

PORT = 9777
CHAINS = "table inet t {{ chain empty {{ }}; chain input {{ type filter hook input priority 0; {}; }}; }}"


@pytest.fixture(scope="module")
def two() -> Iterator[Hosts]:
    with Hosts(2) as hosts:
        yield hosts


def administer(hosts: Hosts, script: str) -> None:
    subprocess.run(hosts.command(1, ["unshare", "--mount", "sh", "-ec", script]), check=True, timeout=120)


def judgement(hosts: Hosts) -> str:
    """The port is "open", "closed" or "uncertain". The first two are confirmed by a connection."""
    with hosts.inside(1), socket.create_server((hosts.address(1), PORT)) as server:
        found = obstacles(Nft().ruleset(), PORT)
        if found and not any(each.is_certain for each in found):
            return "uncertain"
        with hosts.inside(2), socket.socket() as client:
            client.setblocking(False)
            client.connect_ex(server.getsockname())
            select.select([], [client], [], 0.05 if found else 30)
            is_established = client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\1"
    assert is_established == (not found), found
    return "closed" if found else "open"


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ("policy drop; ct state vmap { established: accept, invalid: drop }", "closed"),
        ("policy drop; tcp dport vmap { 22: drop, 9000-9999: accept }", "open"),
        ("policy drop; iifname vmap { lo: accept, eth0: jump empty }", "closed"),
        ("policy drop; goto empty; accept", "closed"),
        ("tcp dport < 1024 drop", "open"),
        ("tcp dport >= 1024 log drop", "closed"),
        ('policy drop; tcp dport { 22, 9777 comment "cluster" } accept', "open"),
        ("ip saddr 10.77.0.0/24 accept; reject", "uncertain"),
    ],
)
def test_firewall_check_predicts_whether_nft_rules_block_traffic(two: Hosts, rules: str, expected: str) -> None:
    administer(two, f"nft flush ruleset; nft '{CHAINS.format(rules)}'")
    assert judgement(two) == expected


MATCHES = [
    "",
    "-m conntrack {}--ctstate NEW",
    "-m state {}--state ESTABLISHED,RELATED",
    "-p tcp -m multiport {}--dports 22,9000:9999",
    "-p udp -m multiport {}--dports 9777",
    "-p tcp {}--dport 9777",
    "-m addrtype {}--dst-type BROADCAST",
    '{}-i lo -m comment --comment "no -j ACCEPT"',
]


def test_firewall_analysis_predicts_whether_random_iptables_rules_block_traffic(two: Hosts) -> None:
    choice = random.Random(SEED).choice
    for _ in range(25):
        lines = ["*filter", f":INPUT {choice(['ACCEPT', 'DROP'])}", ":more -"]
        for chain, jumps in [("INPUT", ["-j more", "-g more"]), ("more", [])] * 3:
            target = choice(["-j ACCEPT", "-j DROP", "-j REJECT", "-j RETURN", "-j LOG", *jumps])
            lines.append(f"-A {chain} {choice(MATCHES).format(choice(['', '! ']))} {target}")
        rules = "\n".join([*lines, "COMMIT"])
        print(rules)
        administer(two, f"nft flush ruleset; echo '{rules}' | iptables-nft-restore")
        assert judgement(two) != "uncertain"


def test_suggested_ufw_command_opens_a_blocked_port(two: Hosts, tmp_path: Path) -> None:
    private = f"mount --bind {tmp_path}/ufw /etc/ufw; mount -t tmpfs tmpfs /run"
    administer(two, f"nft flush ruleset; cp -a /etc/ufw {tmp_path}; : > {tmp_path}/ufw/sysctl.conf")
    administer(two, f"{private}; ufw limit 22/tcp; ufw allow 25,587/tcp; ufw --force enable")
    assert judgement(two) == "closed"
    with two.inside(1):
        assert obstacles(query(LocalShell(), str(tmp_path)).ruleset or [], PORT) == obstacles(Nft().ruleset(), PORT), (
            "preflight agrees"
        )
        (remedy,) = {each.remedy for each in obstacles(Nft().ruleset(), PORT)}
    administer(two, f"{private}; ufw allow from {two.address(2)}")
    assert judgement(two) == "uncertain"
    administer(two, f"{private}; {remedy}")
    assert judgement(two) == "open"


def test_nft_ruleset_is_listed_without_set_elements(two: Hosts) -> None:
    administer(two, "nft flush ruleset; nft 'table ip t { set banned { type ipv4_addr; elements = { 192.0.2.9 }; }; }'")
    with two.inside(1):
        nft = Nft()
        assert "banned" in str(nft.ruleset())
        assert "192.0.2.9" not in str(nft.ruleset())
        for before in (nft.prepare(PORT, print), {"ruleset": nft.digest(is_terse=False)}):
            assert nft.remove_table("1", PORT, before) == ("raftcluster_1", True)
