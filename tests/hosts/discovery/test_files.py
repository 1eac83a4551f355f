"""Configuration files of cluster software: corosync.conf, and keepalived.conf with its includes."""

import os
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import Refusal
from raftcluster.hosts.discovery import provider as discovery_provider
from raftcluster.hosts.discovery.candidate import Found, State
from raftcluster.hosts.discovery.keepalived import Keepalived, vrrp_instances
from raftcluster.hosts.discovery.pacemaker import Pacemaker, conf_nodes
from raftcluster.hosts.discovery.provider import Inquiry, Provider, Site
from raftcluster.internal import limits
from raftcluster.transport import sockets

COROSYNC = """
# three hosts, the second with two links
totem {
    version: 2
    interface {
        linknumber: 0
    }
}
nodelist {
    node {
        ring0_addr: 10.77.0.1
        name: mx1
        nodeid: 1
    }
    node {
        ring0_addr: 10.77.0.2
        ring1_addr: 2001:db8::2
        name: mx2
        nodeid: 2
    }
    node {
        ring0_addr: mx3.example.org
    }
}
"""
KEEPALIVED = """
! what all hosts have in common
global_defs {
    router_id mail
}
$NET=10.77.0
include conf.d/*.conf
vrrp_instance OUT {
    interface eth1
    virtual_ipaddress { 192.0.2.10/24 }
}
"""
KEEPALIVED_IN = """
vrrp_instance IN
{
    state BACKUP
    interface eth0
    @mx1 unicast_src_ip ${NET}.1
    @mx2 unicast_src_ip ${NET}.2
    @^mx1 priority 90
    unicast_peer {
        @^mx1 $NET.1   # the others
        @^mx2 $NET.2
        10.77.0.3 min_ttl 250 max_ttl 255
        2001:db8::4
    }
    authentication { auth_type PASS
        auth_pass "not { a brace" }
}
"""


def at(folder: Path, files: dict[str, str]) -> Inquiry:
    """A host that has these files and no commands."""
    for path, text in files.items():
        file = folder / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return Inquiry(Site(folder, str(folder / "bin")))


def found(provider: Provider, folder: Path, files: dict[str, str]) -> Found:
    return provider.find(at(folder, files))


def test_nodes_are_read_from_corosync_conf(tmp_path: Path) -> None:
    said = found(Pacemaker(), tmp_path, {"/etc/corosync/corosync.conf": COROSYNC})
    assert [(each.name, each.addresses, each.state) for each in said.sightings] == [
        ("mx1", ("10.77.0.1",), State.LISTED),
        ("mx2", ("10.77.0.2", "2001:db8::2"), State.LISTED),
        ("", ("mx3.example.org",), State.LISTED),
    ]
    assert [each.origin for each in said.sightings] == [
        "/etc/corosync/corosync.conf, node 1",
        "/etc/corosync/corosync.conf, node 2",
        "/etc/corosync/corosync.conf, node 3",
    ]
    assert said.remarks == ()


@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("nodelist {\n node {\n }\n", "line 3: section 'nodelist' is not closed"),
        ("}\n", "line 1: unmatched }"),
        ("totem {\n  version 2\n}\n", "line 2: 'version 2' is neither"),
    ],
)
def test_malformed_corosync_conf_is_rejected(tmp_path: Path, text: str, what: str) -> None:
    with pytest.raises(Refusal, match=what):
        found(Pacemaker(), tmp_path, {"/etc/corosync/corosync.conf": text})


def test_members_are_discovered_from_a_legacy_corosync_config(tmp_path: Path) -> None:
    ring = "interface {\nmember {\nmemberaddr: NET.1\n}\nmember {\nmemberaddr: NET.2\n}\n}\n"
    text = "\ufefftotem {\n" + ring.replace("NET", "10.77.0") + ring.replace("NET", "10.77.1") + "}\n"
    said = found(Pacemaker(), tmp_path, {"/etc/corosync/corosync.conf": text})
    assert [each.addresses for each in said.sightings] == [("10.77.0.1",), ("10.77.0.2",)]


def test_missing_or_empty_cluster_configuration_is_reported(tmp_path: Path) -> None:
    assert "there is no /etc/corosync/corosync.conf" in found(Pacemaker(), tmp_path, {}).remarks[0]
    assert "lists no nodes" in found(Pacemaker(), tmp_path, {"/etc/corosync/corosync.conf": "totem {\n}\n"}).remarks[0]
    assert found(Keepalived(), tmp_path, {}).remarks == ("there is no /etc/keepalived/keepalived.conf",)


def test_keepalived_conditionals_are_evaluated_for_each_host() -> None:
    files = {
        "/etc/keepalived/keepalived.conf": [("/etc/keepalived/keepalived.conf", KEEPALIVED)],
        "/etc/keepalived/conf.d/*.conf": [("/etc/keepalived/conf.d/in.conf", KEEPALIVED_IN)],
    }
    for host, source, peers in (
        ("mx1", "10.77.0.1", ["10.77.0.2", "10.77.0.3", "2001:db8::4"]),
        ("mx2", "10.77.0.2", ["10.77.0.1", "10.77.0.3", "2001:db8::4"]),
        ("mx9", "", ["10.77.0.1", "10.77.0.2", "10.77.0.3", "2001:db8::4"]),
    ):
        inner, outer = vrrp_instances("/etc/keepalived/keepalived.conf", files.__getitem__, host)
        assert (inner.name, inner.origin) == ("IN", "/etc/keepalived/conf.d/in.conf")
        assert (inner.source, inner.peers) == (source, peers), host
        assert (outer.name, outer.peers) == ("OUT", [])


@pytest.mark.parametrize(
    ("setting", "routes", "own"),
    [
        ("", {"10.77.0.2": "10.77.0.1", "10.77.0.3": "10.77.0.1"}, ["10.77.0.1"]),
        ("", {"10.77.0.3": "10.77.0.1"}, ["10.77.0.1"]),
        ("unicast_src_ip 10.77.0.11", {"10.77.0.2": "10.77.0.1"}, ["10.77.0.11"]),
        ("", {}, []),
    ],
)
def test_keepalived_lists_the_local_host_before_its_peers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setting: str, routes: dict[str, str], own: list[str]
) -> None:
    monkeypatch.setattr(sockets, "source", lambda peer: routes.get(peer, ""))
    text = f"vrrp_instance A {{\n{setting}\nunicast_peer {{\n10.77.0.2\n10.77.0.3\n}}\n}}\n"
    said = found(Keepalived(), tmp_path, {"/etc/keepalived/keepalived.conf": text})
    assert [each.addresses[0] for each in said.sightings] == [*own, "10.77.0.2", "10.77.0.3"]
    assert any("this host is not listed" in each for each in said.remarks) == (not own)


def test_keepalived_peers_are_read_from_included_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "source", lambda peer: "10.77.0.9")
    files = {"/etc/keepalived/keepalived.conf": KEEPALIVED, "/etc/keepalived/conf.d/in.conf": KEEPALIVED_IN}
    said = found(Keepalived(), tmp_path, files)
    assert ("10.77.0.3",) in [each.addresses for each in said.sightings]
    assert {each.origin for each in said.sightings} == {
        "/etc/keepalived/conf.d/in.conf, local address of IN",
        "/etc/keepalived/conf.d/in.conf, unicast_peer of IN",
    }
    assert said.remarks == ("vrrp_instance OUT has no unicast_peer: with multicast no peers are configured",)


@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("vrrp_instance A {\n", "'vrrp_instance A' is not closed"),
        ("}\n", "unmatched }"),
        ("include k*.conf", "itself"),
        ("$A=x$A\n$A", "itself"),
        pytest.param("$A=" + "${A}" * 500 + "\n$A", "too many lines", id="growing"),
        ("~SEQ(A, 1, 0, 2) a", "not a valid sequence"),
    ],
)
def test_malformed_keepalived_conf_is_rejected(tmp_path: Path, text: str, what: str) -> None:
    with pytest.raises(Refusal, match=what):
        found(Keepalived(), tmp_path, {"/etc/keepalived/keepalived.conf": text})


def test_oversized_config_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(Refusal, match=r"more than 4194304 bytes.*\.conf"):
        found(
            Keepalived(),
            tmp_path,
            {"/etc/keepalived/keepalived.conf": "#" * (discovery_provider.DISCOVERY_FILE_BYTES + 1)},
        )


def test_oversized_keepalived_includes_are_rejected_even_if_only_comments(tmp_path: Path) -> None:
    files = {"/etc/keepalived/keepalived.conf": "include long\n" * 20, "/etc/keepalived/long": "#" * limits.MIB}
    with pytest.raises(Refusal, match="long expands to too many lines"):
        found(Keepalived(), tmp_path, files)


def test_config_path_that_is_a_fifo_is_rejected(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(Refusal, match="pipe cannot be read: not a regular file"):
        Site(tmp_path).read("/pipe")


TEXTS = st.lists(
    st.sampled_from(
        ["node {", "nodelist {", "vrrp_instance a {", "unicast_peer {", "}", "{", '"', "a: b", "@x", "$a=b"]
    )
    | st.sampled_from(["$a= \\", "$a", "~SEQ(a,2) $a", "~SEQx()", "~LST({a,b},{1}) ${b}", "totem {", "interface {"])
    | st.text(max_size=12),
    max_size=12,
).map("\n".join)


@pytest.mark.slow
@given(TEXTS)
def test_config_parsers_do_not_crash_on_arbitrary_text(text: str) -> None:
    for read in (
        conf_nodes,
        lambda text: vrrp_instances("/k", lambda path: [(path, text)], "mx1"),
    ):
        with suppress(Refusal):
            read(text)
