"""Checks of candidates: duplicates, trust realms, and the problems that keep a host from becoming a node."""

import json
import time

import pytest

from raftcluster.errors import MixedRealms
from raftcluster.hosts.discovery.candidate import Candidate, Reach
from raftcluster.hosts.discovery.host_checks import Checked, check
from raftcluster.hosts.discovery.named_hosts import HOSTS, BadHost, host, hosts, hosts_in_file
from raftcluster.hosts.remote.facts import HostFacts, parse, query
from raftcluster.hosts.remote.ssh import Failure, SshFailed
from tests.support.shells import ScriptedShell

AD = (
    "example.org\n  type: kerberos\n  realm-name: EXAMPLE.ORG\n  domain-name: example.org\n"
    "  configured: kerberos-member\n"
)
NODE = {"cluster_id": "c1", "cluster": "mail", "product": "raftcluster/0.1", "realm": "standalone"}


@pytest.mark.parametrize(
    ("text", "name", "addresses", "port", "user"),
    [
        ("mx3.example.org", "mx3.example.org", (), None, ""),
        ("MX3.Example.Org.:9778", "MX3.Example.Org", (), 9778, ""),
        ("admin@mx3", "mx3", (), None, "admin"),
        ("EXAMPLE\\admin@mx3:9778", "mx3", (), 9778, "EXAMPLE\\admin"),
        ("192.0.2.3:9778", "", ("192.0.2.3",), 9778, ""),
        ("2001:db8::3", "", ("2001:db8::3",), None, ""),
        ("root@[2001:db8::3]:9778", "", ("2001:db8::3",), 9778, "root"),
    ],
)
def test_host_argument_is_parsed_into_name_address_port_and_user(
    text: str, name: str, addresses: tuple[str, ...], port: int | None, user: str
) -> None:
    found = host(text)
    assert (found.name, found.addresses, found.port, found.user) == (name, addresses, port, user)


@pytest.mark.parametrize(
    "text",
    "| -oProxyCommand=x|mx 3|mx3:|mx3:0|mx3:65536|mx3:9999999999|@mx3|a b@mx3|-l@mx3|mx_3..de|[mx:3]:1|[::1]x|1.2.3|"
    "1.2.3.4.5|mx3;ls|"
    f"{'x' * 64}|{'.'.join(['x' * 60] * 5)}|m\u0445.example".split("|"),
)
def test_malformed_host_argument_is_rejected(text: str) -> None:
    with pytest.raises(BadHost) as refused:
        host(text)
    assert refused.value.code == "bad-host"
    assert refused.value.exit_code == 4


@pytest.mark.parametrize("separator", [" ", "\t", ",", ", ", ";", "; "])
def test_hosts_in_a_file_have_the_separators_of_a_roster(separator: str) -> None:
    assert [each.name for each in hosts_in_file(f"mx1{separator}mx2{separator}", "hosts.txt").sightings] == [
        "mx1",
        "mx2",
    ]


def test_hosts_are_read_from_a_file() -> None:
    found = hosts_in_file("# the old ones\nmx1 mx2:9778 # and\n\nadmin@mx3\n", "hosts.txt").sightings
    assert [(each.name, each.port, each.user) for each in found] == [
        ("mx1", None, ""),
        ("mx2", 9778, ""),
        ("mx3", None, "admin"),
    ]
    assert [each.origin for each in found] == ["hosts.txt, line 2", "hosts.txt, line 2", "hosts.txt, line 4"]
    with pytest.raises(BadHost, match="at most"):
        hosts([f"mx{number}" for number in range(HOSTS + 1)])


def candidate(name: str, address: str = "192.0.2.1", **more: object) -> Candidate:
    return Candidate(name, (address,), target=name, **more)  # type: ignore[arg-type]


def look(*shells: ScriptedShell, here: HostFacts | None = None, realm: str | None = None, **more: object) -> Checked:
    by_name = {each.host: each for each in shells}
    found = [candidate(each.host, f"192.0.2.{number}", **more) for number, each in enumerate(shells, 1)]
    return check(found, lambda each: by_name[each.name], here, directory="/d", product="raftcluster/0.1", realm=realm)


def facts(**values: str) -> HostFacts:
    return query(ScriptedShell("here", values), "/d")


def test_no_problems_are_reported_for_suitable_hosts() -> None:
    checked = look(ScriptedShell("mx1", {"machine": "a"}), ScriptedShell("mx2", {"machine": "b"}))
    assert ([each.name for each in checked.hosts], checked.realm, checked.error) == (["mx1", "mx2"], "standalone", None)


def test_one_machine_under_two_names_is_listed_once() -> None:
    shells = {
        "mx1": ScriptedShell("mx1", {"machine": "a", "boot": "1"}),
        "backup": ScriptedShell("mx1", {"machine": "a", "boot": "1"}),
    }
    found = [candidate("mx1", "192.0.2.1", provenance=("mx",)), candidate("backup", "10.0.0.1", provenance=("typed",))]
    checked = check(found, lambda each: shells[each.name], None, directory="/d", product="p")
    (only,) = checked.hosts
    assert only.candidate.addresses == ("192.0.2.1", "10.0.0.1")
    assert only.candidate.provenance == ("mx", "typed")
    assert only.candidate.conflicts == ("backup is the same host",)


def test_cloned_machine_counts_as_a_separate_host() -> None:
    one, other = (
        ScriptedShell("mx1", {"machine": "a", "boot": "1"}),
        ScriptedShell("mx2", {"machine": "a", "boot": "2"}),
    )
    assert len(look(one, other).hosts) == 2


def test_hosts_in_different_kerberos_realms_are_rejected() -> None:
    with pytest.raises(MixedRealms) as refused:
        look(
            ScriptedShell("mx1", {"realmd": AD}), ScriptedShell("mx2"), ScriptedShell("mx3", {"keytab": "EXAMPLE.ORG"})
        )
    assert "mx1, mx3: EXAMPLE.ORG; mx2: standalone" in str(refused.value)
    assert refused.value.exit_code == 16


def test_host_outside_the_clusters_kerberos_realm_is_rejected() -> None:
    here = facts(node=json.dumps({**NODE, "realm": "EXAMPLE.ORG"}))
    with pytest.raises(MixedRealms) as refused:
        look(ScriptedShell("mx1", {"realmd": AD}), ScriptedShell("mx2"), here=here)
    assert refused.value.subject == "mx2"
    assert "the cluster belongs to the realm EXAMPLE.ORG" in str(refused.value)


def test_realm_option_is_used_only_if_no_realm_is_detected() -> None:
    assert look(ScriptedShell("mx1"), realm="EXAMPLE.ORG").realm == "EXAMPLE.ORG"
    with pytest.raises(MixedRealms):
        look(ScriptedShell("mx1", {"realmd": AD}), ScriptedShell("mx2"), realm="standalone")
    (host,) = look(ScriptedShell("mx1", {"keytab": "unreadable"})).hosts
    assert host.realm is None
    assert "--realm" in host.problems[0]
    assert look(ScriptedShell("mx1", {"keytab": "unreadable"}), realm="standalone").problems == ()


def test_host_with_an_ssh_failure_is_still_listed_in_the_results() -> None:
    lost = SshFailed("ssh to mx2: Permission denied", Failure.ACCOUNT, subject="mx2", remedy="ssh-copy-id mx2")
    checked = look(ScriptedShell("mx1"), ScriptedShell("mx2", error=lost))
    assert checked.problems == (("mx2", "ssh to mx2: Permission denied (ssh-copy-id mx2)"),)
    assert checked.error is not None
    assert checked.error.subject == "mx2"
    assert json.loads(json.dumps(checked.as_dict()))["error"]["code"] == "checks-failed"


def test_hosts_that_already_belong_to_a_cluster_are_detected() -> None:
    here = facts(node=json.dumps(NODE))
    member = ScriptedShell("mx1", {"node": json.dumps(NODE)})
    foreign = ScriptedShell(
        "mx2", {"node": json.dumps({**NODE, "cluster_id": "c2", "cluster": "lab", "product": "other/1"})}
    )
    checked = look(member, foreign, here=here)
    assert checked.left_out == (("mx1", "a member of the cluster"),)
    (host,) = checked.hosts
    assert host.problems == (
        "it belongs to the cluster lab (c2)",
        "it runs the product other/1, not raftcluster/0.1",
    )


def test_port_in_use_is_reported() -> None:
    assert "already listening on its port 9777" in look(ScriptedShell("mx1"), cluster=Reach.OPEN).problems[0][1]


def test_clock_skew_from_the_median_is_reported() -> None:
    now = time.time()
    checked = look(
        *(ScriptedShell(f"mx{number}", {"now": f"{now + off:.9f}"}) for number, off in enumerate((-60, -60, -61, 0), 1))
    )
    assert [host for host, _ in checked.problems] == ["mx4"], "three others agree, this host's own clock is outvoted"
    assert "its clock is +" in checked.problems[0][1]


def test_unresolvable_hostname_is_rejected_before_any_host_is_contacted() -> None:
    shell = ScriptedShell("mx1")
    with pytest.raises(BadHost, match="no address is known for mx2"):
        check([candidate("mx1"), Candidate("mx2", ())], lambda each: shell, None, directory="/d", product="p")
    assert shell.given == []


@pytest.mark.parametrize("text", ["", "Welcome!\n", "= hello\n\traftcluster-probe 1\n= now\n\t1"])
def test_truncated_probe_output_is_rejected(text: str) -> None:
    assert parse(text, 0, 1) is None
