"""Pre-installation checks: a failing host and a remedy for each, and port tests over loopback."""

import json
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

import pytest

from raftcluster.hosts.discovery.candidate import Candidate, Reach
from raftcluster.hosts.discovery.host_checks import Checked, CheckedHost, check
from raftcluster.hosts.preflight import checks
from raftcluster.hosts.preflight.checks import FREE_BYTES, Check, CheckResult, Outcome, Report, examine, unreached_from
from raftcluster.hosts.preflight.connectivity import PERL, PortHost, PortResults, connect_all
from raftcluster.hosts.remote.facts import query
from raftcluster.hosts.remote.shell import CommandResult, LocalShell, RunningCommand
from raftcluster.hosts.remote.ssh import Failure, Login, Ssh, SshFailed
from raftcluster.internal import limits
from tests.support.helpers import free_ports
from tests.support.shells import ScriptedShell

FIT = {
    "user": "root",
    "machine": "a",
    "boot": "1",
    "commands": "apt-get\nnft\nchronyc",
    "place": "/var/lib",
    "disk": f"/dev/vda 100 100 {FREE_BYTES // 1024} 1% /",
    "filesystem": "ext2/ext3",
    "mount": "rw,relatime",
    "nft": json.dumps({"nftables": []}),
}
DROPPING = [
    {"metainfo": {"version": "1.0.6"}},
    {"chain": {"family": "inet", "table": "filter", "name": "input", "hook": "input", "policy": "drop"}},
]
WITH_PERL = f"{FIT['commands']}\nperl"


def candidate(name: str, address: str = "127.0.0.1", **more: object) -> Candidate:
    return Candidate(name, (address,) if address else (), target=name, **more)  # type: ignore[arg-type]


def examined(*shells: ScriptedShell, addresses: bool = True) -> Report:
    """The report of scripted hosts. Without an interpreter on them there are no port tests."""
    by_name = {each.host: each for each in shells}
    found = [candidate(each.host, "127.0.0.1" if addresses else "") for each in shells]
    checked = check_candidates(found, by_name)
    return examine(checked, lambda each: by_name[each.name], None, login=Login("admin"), directory="/d")


def check_candidates(found: list[Candidate], by_name: dict[str, ScriptedShell]) -> Checked:
    return check(found, lambda each: by_name[each.name], None, directory="/d", product="p", strict=False)


def fit(name: str = "mx1", **values: str) -> ScriptedShell:
    return ScriptedShell(name, FIT | {"now": f"{time.time():.9f}"} | values)


def row(report: Report, wanted: Check, host: str = "mx1") -> CheckResult:
    (found,) = [each for each in report.rows if each.host == host and each.check is wanted]
    return found


def lost(failure: Failure) -> SshFailed:
    text = Ssh("mx1", Login("admin")).remedy(failure)
    return SshFailed(f"ssh to mx1: {failure}", failure, subject="mx1", remedy=text)


@pytest.mark.slow
def test_alias_of_the_local_host_causes_no_port_conflict() -> None:
    here = query(LocalShell(), "/d")
    candidate = Candidate("alias", ("127.0.0.1",), "127.0.0.1", *free_ports(1))
    checked = Checked((CheckedHost(candidate, here),), "standalone")
    report = examine(checked, lambda each: LocalShell(), here, login=Login(), directory="/d", port=candidate.port)
    assert row(report, Check.INWARD, "alias").said == "there is no other host"


@pytest.mark.slow
@pytest.mark.parametrize("has_node", [False, True])
def test_port_checks_include_the_local_host_only_if_it_runs_a_node(has_node: bool) -> None:
    own_port, port = free_ports(2)
    facts = query(LocalShell(), "/d")
    here = replace(facts, host="admin", node={"listen": ["0.0.0.0", own_port]} if has_node else None)
    checked = Checked((CheckedHost(Candidate("mx1", ("127.0.0.1",), "127.0.0.1", port), facts),), "standalone")
    report = examine(checked, lambda each: LocalShell(), here, login=Login(), directory="/d", port=own_port)
    for direction in (Check.INWARD, Check.OUTWARD):
        assert row(report, direction).said == ("admin" if has_node else "there is no other host")


@pytest.mark.parametrize(("directory", "node"), [("/d", {"name": "mx1"}), ("/home/app/data", None)])
def test_data_directory_in_home_is_allowed_without_the_default_systemd_unit(
    directory: str, node: dict[str, str] | None
) -> None:
    facts = replace(query(fit(place="/home/data", systemd="yes"), directory), node=node)
    checked = Checked((CheckedHost(candidate("mx1"), facts),), "standalone")
    report = examine(checked, lambda each: fit(), None, login=Login(), directory=directory)
    assert row(report, Check.DISK) not in report.failed


@pytest.mark.slow
def test_preflight_warns_if_a_member_cannot_connect_to_a_new_host() -> None:
    facts = query(LocalShell(), "/d")
    member, reachable, blocked = (
        CheckedHost(Candidate(name, ("127.0.0.1",), "127.0.0.1", port), facts)
        for name, port in zip(("mx1", "mx2", "mx3"), free_ports(3), strict=True)
    )

    class ListeningElsewhere(LocalShell):
        def start(self, command):
            return super().start(["0" if word == str(blocked.candidate.port) else word for word in command])

    warnings = unreached_from(member, [reachable, blocked], lambda each: ListeningElsewhere())
    assert list(warnings) == ["mx3"]
    assert f"mx1 cannot connect to its TCP port {blocked.candidate.port}" in warnings["mx3"]


def test_ask_pass_option_is_suggested_only_if_a_password_would_help() -> None:
    assert "--ask-pass" in row(examined(ScriptedShell("mx1", error=lost(Failure.ACCOUNT))), Check.ACCOUNT).remedy
    assert "--ask-pass" in row(examined(fit(uid="1000", sudo="password")), Check.PRIVILEGE).remedy
    assert "--ask-pass" not in row(examined(fit(uid="1000")), Check.PRIVILEGE).remedy


def test_suitable_host_passes_preflight() -> None:
    report = examined(fit(commands=WITH_PERL))
    alone = [each for each in report.rows if each.check not in (Check.INWARD, Check.OUTWARD)]
    assert {each.outcome for each in alone} == {Outcome.PASSED}
    assert [each.check for each in report.rows] == list(Check)


@pytest.mark.parametrize(
    ("wanted", "values", "said", "remedy"),
    [
        (
            Check.PRIVILEGE,
            {"uid": "1000", "user": "bob"},
            "there is no sudo",
            "apt-get install -y sudo && echo 'bob ALL",
        ),
        (Check.PRIVILEGE, {"uid": "1000", "user": "bob", "sudo": "password"}, "asks for a password", "/etc/sudoers.d/"),
        (Check.REALM, {"keytab": "unreadable"}, "unknown: its keytab", "--realm"),
        (
            Check.INSTALLED,
            {"node": '{"cluster": "lab", "cluster_id": "c9"}'},
            "the cluster lab (c9)",
            "-C /d destroy --keep-software",
        ),
        (Check.INSTALLED, {"node": '{"cluster": "lab"}'}, "the cluster lab", "raftcluster -C /d status"),
        (
            Check.INSTALLED,
            {"node": '{"cluster": "lab"}', "trust": '{"peers": {"n2": {}}}'},
            "the cluster lab",
            "status",
        ),
        (Check.INSTALLED, {"node": '{"product": "q/1"}', "trust": '{"peers": {}}'}, "q/1, not p", "product="),
        (Check.INSTALLED, {"directory": "yes"}, "is partly initialized, but contains no node", "mv /d /d.old"),
        (Check.TOOLS, {"lacks": "useradd\nflock", "commands": "apk"}, "useradd, flock", "apk add shadow util-linux"),
        (Check.TOOLS, {"lacks": "tar", "commands": "dnf"}, "tar", "dnf install -y tar"),
        (Check.DISK, {"disk": "/dev/vda 100 100 1000 99% /"}, "0.0 GiB free at /var/lib, 2 GiB", "du -xh"),
        (Check.DISK, {"mount": "ro,relatime"}, "read-only", "mount -o remount,rw /var/lib"),
        (Check.DISK, {"filesystem": "tmpfs"}, "does not survive a reboot", "raftcluster -C"),
        (Check.DISK, {"filesystem": "nfs"}, "is not a local disk", "raftcluster -C"),
        (Check.DISK, {"missing_target": "/srv/data"}, "/d is a link to /srv/data", "mkdir -p -m 700 /srv/data"),
        (Check.DISK, {"place": "/home/data", "systemd": "yes"}, "the service may not write", "mount --bind"),
        (Check.CLOCK, {"now": "1000000000.0"}, "off the median", "chronyc makestep"),
        (Check.FIREWALL, {"commands": "dnf"}, "nft is not installed", "dnf install -y nftables"),
        (
            Check.FIREWALL,
            {"nft": json.dumps({"nftables": DROPPING})},
            "table inet filter, chain input: its policy is drop",
            "nft insert rule inet filter input tcp dport 9777 accept",
        ),
    ],
)
def test_every_failed_check_suggests_a_fix(wanted: Check, values: dict[str, str], said: str, remedy: str) -> None:
    found = row(examined(fit(**values)), wanted)
    assert found.outcome is Outcome.FAILED
    assert said in found.said
    assert remedy in found.remedy


@pytest.mark.parametrize("mount", ["rw,volatile", "rw,fsync=volatile"])
def test_volatile_overlay_passes_with_a_remark(mount: str) -> None:
    found = row(examined(fit(filesystem="overlayfs", mount=mount)), Check.DISK)
    assert found.outcome is Outcome.PASSED
    assert "ignores fsync" in found.said


@pytest.mark.parametrize(
    ("failure", "wanted", "remedy"),
    [
        (Failure.UNRESOLVED, Check.RESOLVES, "/etc/hosts"),
        (Failure.UNREACHABLE, Check.SSH, "systemctl enable --now ssh"),
        (Failure.KEY_UNKNOWN, Check.SSH, "ssh-keyscan -t ed25519 mx1 >>"),
        (Failure.KEY_CHANGED, Check.SSH, "/.ssh/known_hosts -R mx1"),
        (Failure.ACCOUNT, Check.ACCOUNT, "ssh-copy-id admin@mx1"),
    ],
)
def test_remaining_checks_are_inconclusive_after_an_ssh_failure(
    failure: Failure, wanted: Check, remedy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Ssh, "presented_keys", lambda ssh: [])  # It would run ssh-keyscan against a real mx1.
    report = examined(ScriptedShell("mx1", error=lost(failure)))
    assert [each.check for each in report.failed] == [wanted]
    assert remedy in row(report, wanted).remedy
    after = list(Check)[list(Check).index(wanted) + 1 :]
    assert {row(report, each).outcome for each in after} == {Outcome.UNKNOWN}
    assert report.error is not None
    assert (report.error.code, report.error.exit_code) == ("checks-failed", 16)


def test_unresolvable_host_fails_preflight_without_being_contacted() -> None:
    shell = fit()
    assert [each.check for each in examined(shell, addresses=False).failed] == [Check.RESOLVES]
    assert shell.given == []


def test_hosts_in_different_realms_fail_preflight() -> None:
    report = examined(fit(), fit("mx2", machine="b", keytab="EXAMPLE.ORG"))
    assert [row(report, Check.REALM, host).outcome for host in ("mx1", "mx2")] == [Outcome.FAILED] * 2
    assert row(report, Check.REALM, "mx2").said.startswith("EXAMPLE.ORG; these hosts cannot form one cluster")


def test_privileged_checks_are_inconclusive_without_root() -> None:
    report = examined(fit(uid="1000", user="bob", nft="", directory="unknown"))
    assert row(report, Check.FIREWALL).outcome is row(report, Check.INSTALLED).outcome is Outcome.UNKNOWN


def test_report_serializes_to_json() -> None:
    told = json.loads(json.dumps(examined(fit(filesystem="tmpfs")).as_dict()))
    (failed,) = [each for each in told["rows"] if each["outcome"] == "failed" and each["check"] == "disk"]
    assert failed["host"] == "mx1"
    assert failed["remedy"]
    assert told["error"]["code"] == "checks-failed"


def test_preflight_requires_at_least_one_gib_of_free_disk_space() -> None:
    assert FREE_BYTES >= 1 * limits.GIB


@pytest.fixture(params=[PERL, sys.executable], ids=["perl", "python"])
def party(request: pytest.FixtureRequest) -> Callable[..., PortHost]:
    """Make participants in the port tests, with each of the interpreters."""

    def make(name: str, port: int, *others: str, at: str = "127.0.0.1", closed: str = "") -> PortHost:
        return PortHost(name, LocalShell(name), request.param, port, dict.fromkeys(others, at), closed)

    return make


def reachability(meetings: PortResults) -> dict[str, Reach]:
    return {f"{caller}->{other}": each for (caller, other), each in meetings.reached.items()}


@pytest.fixture
def foreign() -> Iterator[int]:
    """A port at which another program listens."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.mark.slow
def test_port_check_reports_reachability_between_hosts(party, foreign: int) -> None:
    one, two, nowhere = free_ports(3)
    parties = [
        party("a", one, "b", "c", "d", "e"),
        party("b", two, "a", "c", "d", "e", at="localhost"),
        party("c", foreign, "a", "b", "d", "e"),
        party("d", nowhere, "a", "b", "c", "e", closed="on purpose"),
        # Child processes resolve this. Unlike an unknown name, an unknown zone fails without a DNS query.
        party("e", nowhere, "a", "b", "c", "d", at="::1%no-such-link"),
    ]
    found = connect_all(parties)
    ways = reachability(found)
    assert ways["a->b"] is ways["b->a"] is ways["d->a"] is Reach.OPEN
    assert ways["a->c"] is Reach.OPEN, "another program accepts the connection"
    assert ways["a->d"] is Reach.UNTRIED
    assert found.closed == {"d": "on purpose"}
    assert ways["a->e"] is Reach.UNRESOLVED
    assert found.errors == {}
    assert found.taken == {"c"}
    for port in (one, two, nowhere):
        with pytest.raises(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port), 1):
            pass


@pytest.mark.slow
@pytest.mark.parametrize("name", ["mx..example.org", f"{'x' * 64}.example.org"])
def test_port_check_reports_an_invalid_hostname_as_unresolved(party, name: str) -> None:
    """Python raises `UnicodeError` for such names."""
    one, two = free_ports(2)
    found = connect_all([party("a", one, "b"), party("b", two, "a", at=name)])
    assert reachability(found) == {"a->b": Reach.UNRESOLVED, "b->a": Reach.OPEN}
    assert found.errors == {}


class Elsewhere(LocalShell):
    """A host that is not at its presumed address."""

    def start(self, words: Sequence[str]) -> RunningCommand:
        (port,) = free_ports(1)
        return super().start([*words[:3], str(port), words[4]])


@pytest.mark.slow
def test_port_check_detects_an_answer_from_the_wrong_host(party, foreign: int) -> None:
    (port,) = free_ports(1)
    impostor = PortHost("b", Elsewhere("b"), sys.executable, foreign, {"a": "127.0.0.1"})
    ways = reachability(connect_all([party("a", port, "b"), impostor]))
    assert ways == {"a->b": Reach.ANOTHER, "b->a": Reach.OPEN}


def test_port_check_fails_if_another_program_uses_the_port(foreign: int) -> None:
    shell = LocalPorts("mx1", FIT | {"now": f"{time.time():.9f}", "commands": WITH_PERL})
    checked = check([candidate("mx1", port=foreign)], lambda each: shell, None, directory="/d", product="p")
    report = examine(checked, lambda each: shell, None, login=Login(), directory="/d")
    found = row(report, Check.INWARD)
    assert found.outcome is Outcome.FAILED
    assert f"already listening on TCP port {foreign}" in found.said
    assert f"ss -ltnp 'sport = :{foreign}'" in found.remedy


@pytest.mark.slow
def test_port_taken_on_loopback_fails_only_the_check_of_its_own_host(foreign: int) -> None:
    """The program may be a standalone node. It listens on 127.0.0.1, and so connections to 127.0.0.2 are refused."""
    (free,) = free_ports(1)
    found = [candidate("127.0.0.2", "127.0.0.2", port=foreign), candidate("127.0.0.3", "127.0.0.3", port=free)]
    facts = FIT | {"now": f"{time.time():.9f}", "commands": WITH_PERL}
    shells = {each.name: LocalPorts(each.name, facts | {"machine": each.name}) for each in found}
    checked = check(found, lambda each: shells[each.name], None, directory="/d", product="p")
    report = examine(checked, lambda each: shells[each.name], None, login=Login(), directory="/d")
    failed = [(each.host, each.said) for each in report.failed if each.check in (Check.INWARD, Check.OUTWARD)]
    assert failed == [("127.0.0.2", f"a program is already listening on TCP port {foreign}")]


def standalone(port: int, cluster_id: str, product: str = "p/1") -> dict[str, str]:
    """Return the facts of a host whose node has no other member, and listens on loopback."""
    node = {"cluster_id": cluster_id, "product": product, "listen": ["127.0.0.1", port]}
    facts = {"now": f"{time.time():.9f}", "commands": WITH_PERL, "machine": cluster_id, "directory": "yes"}
    return FIT | facts | {"node": json.dumps(node), "trust": '{"peers": {}}'}


@pytest.mark.slow
@pytest.mark.parametrize("is_on_cluster_port", [False, True])
def test_standalone_hosts_pass_when_one_of_them_asks(
    foreign: int, is_on_cluster_port: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both nodes hold 127.0.0.1:`foreign`, and so refuse connections to that port at the hosts' other addresses."""
    monkeypatch.setattr(checks.sockets, "source", lambda address: "127.0.0.3")
    own_port, port = (foreign, foreign) if is_on_cluster_port else free_ports(2)
    here = query(ScriptedShell("here", standalone(foreign, "c1")), "/d")
    shell = LocalPorts("127.0.0.2", standalone(foreign, "c2"))
    checked = check(
        [candidate("127.0.0.2", "127.0.0.2", port=port)], lambda each: shell, here, directory="/d", product=""
    )
    report = examine(checked, lambda each: shell, here, login=Login(), directory="/d", port=own_port)
    assert (checked.problems, report.failed) == ((), ())
    expected = Outcome.UNKNOWN if is_on_cluster_port else Outcome.PASSED
    assert [row(report, each, "127.0.0.2").outcome for each in (Check.INWARD, Check.OUTWARD)] == [expected] * 2


@pytest.mark.slow
def test_standalone_host_fails_if_another_program_has_the_cluster_port(foreign: int) -> None:
    shell = LocalPorts("mx1", standalone(foreign + 1, "c2"))
    checked = check([candidate("mx1", port=foreign)], lambda each: shell, None, directory="/d", product="p")
    report = examine(checked, lambda each: shell, None, login=Login(), directory="/d")
    assert [each.check for each in report.failed] == [Check.INWARD]


class LocalPorts(ScriptedShell):
    """A scripted host that runs the port tests on this host."""

    def run(self, words: Sequence[str], given: str = "", seconds: float = 30) -> CommandResult:
        return super().run(words, given) if words[0] == "sh" else LocalShell().run(words, given, seconds)

    def start(self, words: Sequence[str]) -> RunningCommand:
        return LocalShell().start(words)


@pytest.mark.slow
def test_port_check_reports_an_error_if_the_listener_cannot_start(party) -> None:
    (port,) = free_ports(1)
    broken = PortHost("b", LocalShell("b"), "/nowhere/python3", port, {"a": "127.0.0.1"})
    found = connect_all([party("a", port, "b"), broken])
    assert "did not run" in found.errors["b"]
    assert reachability(found) == {"a->b": Reach.UNTRIED, "b->a": Reach.UNTRIED}


@pytest.mark.parametrize(("addresses", "advised"), [(("127.0.1.1",), "ITS-ADDRESS"), (("192.0.2.2",), "192.0.2.2")])
def test_advice_for_an_unresolved_name_never_spreads_a_loopback_address(addresses, advised):
    candidate = Candidate("mx2", addresses, "mx2")
    remedy = checks._inward_remedy(candidate, {"mx1": Reach.UNRESOLVED}, "")
    assert remedy == f"echo '{advised} mx2' >> /etc/hosts, at mx1"
