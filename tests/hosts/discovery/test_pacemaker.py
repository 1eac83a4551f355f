"""The provider `pacemaker` with recorded output of pacemaker 2.1.5 and corosync 3.1.7 on three hosts."""

from pathlib import Path

import pytest

from raftcluster.errors import Refusal
from raftcluster.hosts.discovery import pacemaker
from raftcluster.hosts.discovery.candidate import Found, State
from raftcluster.hosts.discovery.pacemaker import Pacemaker
from raftcluster.hosts.discovery.provider import Inquiry, Site
from tests.support.checkout import ROOT

RECORDED = ROOT / "tests" / "hosts" / "recorded" / "pacemaker-2.1.5"
COMMAND = """#!/bin/sh
file={folder}/{moment}-$(basename "$0")
case "$(basename "$0") $1" in "crm_node "*) file=$file$1;; esac
[ -f "$file" ] || {{ echo "unexpected: $0 $*" >&2; exit 64; }}
if grep -q '^!!' "$file"; then sed 's/^!! [0-9]* //' "$file" >&2; exit 102; fi
cat "$file"
"""
CONF = "nodelist {\n node {\n name: mx1\n ring0_addr: 10.77.0.1\n nodeid: 1\n }\n}\n"
MEMBERS = [
    ("mx1", ("10.77.0.1",), State.MEMBER),
    ("mx2", ("10.77.0.2",), State.MEMBER),
    ("mx3", ("10.77.0.3",), State.MEMBER),
]


def site(folder: Path, moment: str) -> Site:
    """A host whose commands print the output recorded at `moment`."""
    (folder / "bin").mkdir()
    for name in ("crm_node", "corosync-cmapctl", "cibadmin"):
        command = folder / "bin" / name
        command.write_text(COMMAND.format(folder=RECORDED, moment=moment))
        command.chmod(0o755)
    return Site(folder, str(folder / "bin"))


def found(folder: Path, moment: str) -> Found:
    return Pacemaker().find(Inquiry(site(folder, moment)))


def members_of(said: Found) -> list[tuple[str, tuple[str, ...], State]]:
    return [(each.name, each.addresses, each.state) for each in said.sightings]


def test_running_members_are_discovered(tmp_path: Path) -> None:
    said = found(tmp_path, "all")
    assert members_of(said) == MEMBERS
    assert said.remarks == ()
    assert said.sightings[0].origin == "crm_node, corosync-cmapctl, node 1"


def test_stopped_member_is_reported_as_down(tmp_path: Path) -> None:
    assert members_of(found(tmp_path, "down")) == [*MEMBERS[:2], ("mx3", ("10.77.0.3",), State.DOWN)]


def test_removed_pacemaker_node_is_reported_as_a_former_member(tmp_path: Path) -> None:
    said = found(tmp_path, "past")
    assert members_of(said) == [*MEMBERS[:2], ("mx3", ("10.77.0.3",), State.PAST)]
    assert said.sightings[2].origin.endswith("node 3, past member")


def test_members_are_read_from_corosync_when_pacemaker_is_down(tmp_path: Path) -> None:
    said = found(tmp_path, "corosync")
    assert members_of(said) == MEMBERS
    assert said.sightings[0].origin == "corosync-cmapctl, node 1"
    assert "Could not connect to controller" in said.remarks[0], "the reason for pacemaker's failure is a remark"


def test_members_are_read_from_corosync_conf_when_the_cluster_stack_is_stopped(tmp_path: Path) -> None:
    conf = tmp_path / "etc" / "corosync" / "corosync.conf"
    conf.parent.mkdir(parents=True)
    conf.write_text(CONF)
    said = found(tmp_path, "stopped")
    assert members_of(said) == [("mx1", ("10.77.0.1",), State.LISTED)]
    assert len(said.remarks) == 4
    assert "CS_ERR_LIBRARY" in said.remarks[3]


def test_lost_node_is_reported_as_down_if_corosync_has_no_nodelist() -> None:
    known = pacemaker.known_nodes("1 mx1 member\n3 mx3 lost\n4\n")
    live = pacemaker.cluster_nodes(known, frozenset({"mx1"}), {}, [])
    assert [(each.name, each.state) for each in live] == [("mx1", State.MEMBER), ("mx3", State.DOWN)]


def test_pacemaker_remote_nodes_are_discovered_from_the_cib() -> None:
    """The format is from the manual, not recorded."""
    cib = '<nodes><node id="1" uname="mx1"/><node id="mx7" uname="mx7" type="remote"/></nodes>'
    remote = pacemaker.remote_nodes(cib)
    assert remote == ["mx7"]
    live = pacemaker.cluster_nodes(pacemaker.known_nodes("1 mx1 member"), frozenset({"mx1"}), {}, remote)
    assert [(each.name, each.state) for each in live] == [
        ("mx1", State.MEMBER),
        ("mx7", State.LISTED),
    ]


def test_addresses_of_both_corosync_links_are_parsed() -> None:
    keys = pacemaker.cmap_keys("runtime.members.1.ip (str) = r(0) ip(10.77.0.1) r(1) ip(2001:db8::1) \n")
    assert pacemaker.runtime_addresses(keys, "1") == ("10.77.0.1", "2001:db8::1")


@pytest.mark.parametrize("text", ["", "<nodes>", "Error performing operation: No such device"])
def test_malformed_xml_is_refused(text: str) -> None:
    with pytest.raises(Refusal, match="invalid XML"):
        pacemaker.remote_nodes(text)
