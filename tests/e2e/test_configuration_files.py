"""keepalived.conf and corosync.conf are read as the real programs read them."""

import re
from pathlib import Path

from raftcluster.hosts.discovery.keepalived import Keepalived
from raftcluster.hosts.discovery.pacemaker import conf_nodes
from raftcluster.hosts.discovery.provider import Inquiry, Site
from tests.e2e.hosts import Hosts
from tests.support.helpers import eventually

KEEPALIVED = r"""
$PEER=10.77.${NET}.1
$INSTANCE= \
vrrp_instance MX${NET} { \
    interface eth0 ! a comment { \
    virtual_router_id ${NET} \
    authentication { \
        auth_type PASS \
        auth_pass "a { #!b" \
    } \
    unicast_peer { \
        $PEER \
        @^other<TAB>10.77.${NET}.2 \
        @other 10.77.${NET}.3 \
    } \
    virtual_ipaddress { \
        10.77.${NET}.100 \
    } \
}
~SEQ(NET, 1, 2) $INSTANCE
include {conf,missing}.d/*
""".replace("<TAB>", "\t")
INCLUDED = r"""
vrrp_instance "LAST"
{
    interface eth0
    virtual_router_id 9
    authentication {
        auth_type PASS
        auth_pass ab\#c
    }
    unicast_peer {
        ~LST({A, B}, {5,6},{7,8}) 10.77.${A}.${B}
        ~LST(C, 11, 12) ~SEQ(D, 9, -4, 5) 10.77.${C}.${D} # Büro
    }
    virtual_ipaddress {
        10.77.9.100
    }
}
"""
COROSYNC = """
totem {
    version: 2
    cluster_name: mail
    transport: udpu
}
# a form feed \f is no line end
nodelist: {
\tnode{
        ring0_addr :10.77.0.1
        name: mx1
        nodeid: 1
    }
}
"""


def test_discovered_peers_match_the_keepalived_config_dump(hosts: Hosts, tmp_path: Path) -> None:
    folder, log = tmp_path / "etc/keepalived", tmp_path / "keepalived.log"
    (folder / "conf.d/old").mkdir(parents=True)
    (folder / "keepalived.conf").write_text(KEEPALIVED)
    (folder / "conf.d/last").write_text(INCLUDED, encoding="cp1252", newline="\r\n")
    script = (
        f"mount -t tmpfs tmpfs /run; exec keepalived -n -l --no-syslog --vrrp --dump-conf -f {folder}/keepalived.conf"
    )
    child = hosts.start(1, "keepalived", ["unshare", "--mount", "sh", "-ec", script], log)
    try:
        eventually(
            lambda: child.alive() and "< Interfaces >" in log.read_text(), 60, "keepalived has dumped its instances"
        )
    finally:
        child.stop()
    dumped = re.findall(r"(\S+) min_ttl", log.read_text())
    assert len(dumped) == 10, log.read_text()
    with hosts.inside(1):
        sightings = Keepalived().find(Inquiry(Site(tmp_path))).sightings
    # The host's own address comes from its routes, and is not among the peers that keepalived dumps.
    assert [each.addresses[0] for each in sightings if "unicast_peer" in each.origin] == dumped


def test_parser_reads_unusual_syntax_that_corosync_accepts(hosts: Hosts, tmp_path: Path) -> None:
    (tmp_path / "corosync.conf").write_text(COROSYNC, newline="\r\n")
    done = hosts.run(1, "corosync", "-t", "-c", str(tmp_path / "corosync.conf"))
    assert done.returncode == 0, done.stderr
    text = Site(tmp_path).read("corosync.conf") or ""
    assert conf_nodes(text) == [{"ring0_addr": "10.77.0.1", "name": "mx1", "nodeid": "1"}]
