"""Commands on other hosts through ssh, host keys, and the facts that a host reports."""

import os
import pwd
import subprocess
import time
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster.errors import MissingPrivilege, Refusal, Unavailable
from raftcluster.hosts.discovery.candidate import Candidate
from raftcluster.hosts.discovery.host_checks import CheckedHost, check
from raftcluster.hosts.preflight.checks import Outcome, host_findings
from raftcluster.hosts.remote import hostkeys
from raftcluster.hosts.remote.envelope import OPENER, CommandEnvelope
from raftcluster.hosts.remote.facts import SCRIPT, enrolled_realm, parse, query, realm_of
from raftcluster.hosts.remote.hostkeys import HostKey
from raftcluster.hosts.remote.shell import CommandResult, LocalShell, RunningCommand
from raftcluster.hosts.remote.ssh import Failure, Login, Ssh, failure_of
from raftcluster.hosts.search import known_hosts
from tests.support.helpers import free_ports
from tests.support.shells import ScriptedShell

KEY = "AAAAC3NzaC1lZDI1NTE5AAAAIBkK1x2Hh0p0aWqPTnVYx0tE2kWc6mVnB6u0A1sQyJ1b"


def test_ssh_runs_without_prompts_and_refuses_unknown_hosts() -> None:
    words = Ssh("mx2", Login("admin", 2222, Path("/keys/id"), Path("/a folder/known"))).command_line()
    options = {each for before, each in pairwise(words) if before == "-o"}
    assert {"BatchMode=yes", "StrictHostKeyChecking=yes", "GlobalKnownHostsFile=/dev/null"} <= options
    assert {'UserKnownHostsFile="/a folder/known"', "IdentityFile=/keys/id", "IdentitiesOnly=yes"} <= options
    assert words[words.index("-l") + 1] == "admin"
    assert words[words.index("-p") + 1] == "2222"
    assert words[-3:-1] == ["--", "mx2"], "a host's name is never an option"


def test_user_without_a_home_gets_host_names_and_advice(monkeypatch: pytest.MonkeyPatch) -> None:
    # A container can run with a user id that has no account. ssh then refuses to start, even with -G.
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setattr(pwd, "getpwuid", {}.__getitem__)
    monkeypatch.setattr(Ssh, "_settings", lambda ssh: [])
    assert "localhost" in known_hosts()
    assert "ssh-copy-id" in Ssh("mx2", Login()).remedy(Failure.ACCOUNT)


@pytest.mark.parametrize(
    ("said", "failure"),
    [
        ("ssh: Could not resolve hostname mx9: Name or service not known", Failure.UNRESOLVED),
        ("ssh: connect to host mx2 port 22: Connection refused", Failure.UNREACHABLE),
        ("ssh: connect to host mx2 port 22: Connection timed out", Failure.UNREACHABLE),
        ("ssh: connect to host mx2 port 22: No route to host", Failure.UNREACHABLE),
        ("No ED25519 host key is known for mx2 and you have requested strict checking.", Failure.KEY_UNKNOWN),
        ("Host key verification failed.", Failure.KEY_UNKNOWN),
        (
            "@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\nHost key verification failed.",
            Failure.KEY_CHANGED,
        ),
        ("root@mx2: Permission denied (publickey).", Failure.ACCOUNT),
        ('Load key "/keys/id": invalid format', Failure.OTHER),
        ("sh: exit 255 of a command there", None),
    ],
)
def test_ssh_errors_are_classified_by_cause(said: str, failure: Failure | None) -> None:
    assert failure_of(said) is failure


@pytest.mark.parametrize("failure", list(Failure))
def test_every_ssh_error_suggests_a_fix(failure: Failure) -> None:
    text = Ssh("mx2", Login("admin", 2222, known_hosts=Path("/etc/known"))).remedy(failure)
    assert "mx2" in text
    assert ("2222" in text) == (failure is not Failure.UNRESOLVED)


TEXTS = st.text("ab \n\r\t'\"\\$!`;*#ä", max_size=12)


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(TEXTS, TEXTS, TEXTS)
def test_login_banners_are_stripped_from_command_output(word: str, stdin: str, greeting: str) -> None:
    envelope = CommandEnvelope(["sh", "-c", 'printf %s "$1" >&2; cat; exit 3', "sh", word], "mark")
    login = f'greet() {{ printf %s "$0"; printf %s "$0" >&2; }}; greet; trap greet EXIT; {OPENER}'
    session = LocalShell().run(["sh", "-c", login, greeting], envelope.line + stdin)
    assert envelope.result(session) == CommandResult(3, stdin, word)


@pytest.mark.slow  # It needs OpenSSH.
def test_ssh_to_a_closed_port_raises_unavailable() -> None:
    (port,) = free_ports(1)
    with pytest.raises(Unavailable) as failed:
        Ssh("127.0.0.1", Login(port=port)).run(["true"])
    assert failed.value.code == "ssh"
    assert "Connection refused" in failed.value.message


@pytest.mark.slow  # It needs OpenSSH.
def test_fingerprints_and_known_hosts_lines_match_openssh(tmp_path: Path) -> None:
    file = tmp_path / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(file)], check=True)
    public = file.with_suffix(".pub").read_text()
    (key,) = hostkeys.parse_keys(f"# a comment\nmx2 {public}mx2 ssh-rsa not!base64\nshort line\n")
    said = subprocess.run(["ssh-keygen", "-l", "-f", f"{file}.pub"], check=True, capture_output=True, text=True).stdout
    assert key.fingerprint in said
    known = tmp_path / "state" / "known_hosts"
    hostkeys.pin(known, "mx2", [key])
    hostkeys.pin(known, hostkeys.known_as("mx3", 2222), [key])
    for name in ("mx2", "[mx3]:2222"):
        found = subprocess.run(["ssh-keygen", "-F", name, "-f", str(known)], capture_output=True, text=True)
        assert found.returncode == 0
        assert key.key in found.stdout
    assert known.stat().st_mode & 0o777 == 0o600


def test_pinning_a_host_key_fails_if_known_hosts_is_not_writable(tmp_path: Path) -> None:
    with pytest.raises(Refusal, match="cannot be written"):
        hostkeys.pin(tmp_path, "mx2", [HostKey("ssh-ed25519", KEY)])


def test_tab_completion_finds_names_in_known_hosts_and_etc_hosts(tmp_path: Path) -> None:
    known = tmp_path / "known_hosts"
    known.write_text(
        f"mx2,192.0.2.2 ssh-ed25519 {KEY}\n[mx3]:2222 ssh-ed25519 {KEY}\n|1|hash= ssh-ed25519 {KEY}\n*.x k v\n"
    )
    hosts = tmp_path / "hosts"
    hosts.write_text("192.0.2.4 mx4.example.org mx4 # mx5\n")
    assert hostkeys.host_names([known, hosts, tmp_path / "none"]) == [
        "192.0.2.2",
        "mx2",
        "mx3",
        "mx4",
        "mx4.example.org",
    ]


def test_hostname_completion_skips_oversized_and_special_files(tmp_path: Path) -> None:
    for name in ("short", "long"):
        (tmp_path / name).write_text(f"{name} ssh-ed25519 {KEY}\n")
    os.truncate(tmp_path / "long", hostkeys.KNOWN_HOSTS_BYTES + 1)
    os.mkfifo(tmp_path / "pipe")
    assert hostkeys.host_names([*tmp_path.iterdir(), Path("/dev/zero")]) == ["short"]


def test_shell_raises_an_error_if_a_command_times_out_or_cannot_start() -> None:
    with pytest.raises(Unavailable, match="did not finish"):
        LocalShell().run(["sleep", "60"], seconds=0.05)
    with pytest.raises(Refusal, match="did not run"):
        LocalShell().run(["/nowhere/at/all"])


def test_shell_captures_command_output_up_to_the_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    text = "one line of many\n" * 40_000
    done = LocalShell().run(["sh", "-c", "tee /dev/stderr"], text)
    assert done.out == text
    assert done.err == text
    assert done.status == 0
    assert LocalShell().run(["true"], text).status == 0, "the command reads no input"
    assert LocalShell().run(["sh", "-c", "exit 7"]).status == 7
    monkeypatch.setattr("raftcluster.hosts.remote.shell.OUTPUT_BYTES", 1000)
    with pytest.raises(Unavailable, match="more than 1000 bytes"):
        LocalShell().run(["yes"])


def test_output_of_a_running_command_is_read_line_by_line() -> None:
    running = RunningCommand(["sh", "-c", "echo one; echo two; cat >/dev/null; echo three"])
    assert (running.line(60), running.line(60)) == ("one", "two")
    with pytest.raises(Unavailable, match="printed nothing"):
        running.line(0.05)
    running.close()
    running.close()
    ended = RunningCommand(["true"])
    assert ended.line(60) == ""
    ended.close()


@pytest.mark.slow
def test_probe_reports_correct_facts_for_the_local_host(tmp_path: Path) -> None:
    directory = tmp_path / "it's" / "node"
    before = time.time()
    facts = query(LocalShell(), str(directory))
    assert facts.place == str(tmp_path)
    assert (facts.architecture, facts.is_musl) == (os.uname().machine, False)
    assert facts.free_bytes
    assert facts.filesystem
    assert facts.root == (os.geteuid() == 0 or facts.sudo == "free")
    known = Path("/etc/machine-id")
    assert facts.machine == (known.read_text().strip() if known.exists() else "")
    assert facts.clock_off is not None
    assert facts.clock_off[0] <= 0 <= facts.clock_off[1] < time.time() - before + 1
    assert f"glibc 2.{facts.glibc}" == os.confstr("CS_GNU_LIBC_VERSION")
    assert (facts.node, facts.directory, facts.realm) == (None, "", "standalone")
    directory.mkdir(parents=True)
    (directory / "node.json").write_text('{"cluster_id": "c1",\n "name": "mx1"}\n')
    (directory / "VERSION").write_text("1")
    facts = query(LocalShell(), str(directory))
    assert facts.node == {"cluster_id": "c1", "name": "mx1"}
    assert facts.directory == "yes"


def test_probe_script_does_not_write_to_files() -> None:
    assert [
        line for line in SCRIPT.splitlines() if ">" in line.replace("2>/dev/null", "").replace(">/dev/null", "")
    ] == [line for line in SCRIPT.splitlines() if "n >= best" in line]


RECORDED = Path(__file__).parent / "recorded"
ENROLLED = """example.org
  type: kerberos
  realm-name: Example.org
  domain-name: example.org
  configured: kerberos-member
  server-software: active-directory
other.example
  type: kerberos
  realm-name: OTHER.EXAMPLE
  configured: no
"""


@pytest.mark.parametrize(
    ("listing", "realm"),
    [
        # `realm list` of realmd 0.17.1 printed this on a host that is enrolled according to sssd. On any other host it
        # prints nothing.
        ((RECORDED / "realmd-0.17.1" / "list").read_text(), "EXAMPLE.ORG"),
        (ENROLLED, "EXAMPLE.ORG"),
        (ENROLLED.replace("kerberos-member", "no"), None),
        ("", None),
    ],
)
def test_enrolled_realm_is_parsed_from_realmd_output(listing: str, realm: str | None) -> None:
    assert enrolled_realm(listing) == realm


@pytest.mark.parametrize(
    ("values", "realm"),
    [
        (
            "= realmd\n\tx\n\t  realm-name: A.EXAMPLE\n\t  configured: kerberos-member\n= keytab\n\tB.EXAMPLE",
            "A.EXAMPLE",
        ),
        ("= keytab\n\tb.example", "B.EXAMPLE"),
        ("= keytab\n\tunreadable", None),
        ("", "standalone"),
    ],
)
def test_realm_is_detected_from_realmd_or_the_keytab(values: str, realm: str | None) -> None:
    facts = parse(f"= hello\n\traftcluster-probe 1\n{values}\n= end\n", 0, 1)
    assert facts is not None
    assert facts.realm == realm


def test_kerberos_realm_of_a_host_is_detected() -> None:
    assert realm_of(LocalShell()) == "standalone"
    assert realm_of(ScriptedShell("mx1", {"realmd": ENROLLED})) == "EXAMPLE.ORG"
    with pytest.raises(MissingPrivilege, match="--realm"):
        realm_of(ScriptedShell("mx1", {"keytab": "unreadable"}))


NAMES = [line.rpartition("tell ")[2] for line in SCRIPT.splitlines() if "| tell " in line and "tell()" not in line]
ODD = (
    *("1" * 5000, "nan", "1e999", "[" * 5000, "yes", "free", "  configured: x", f"glibc 2.{'9' * 5000}"),
    *('{"nftables": [1, {}, {"chain": {}}]}', '{"nftables": [{"rule": 1}]}', '{"cluster_id": []}'),
    f"/dev/vda 1 1 {'9' * 5000} 1% /",
)
VALUES = st.text(max_size=30) | st.sampled_from(ODD)


def test_section_names_are_extracted_from_the_probe_script() -> None:
    assert {"now", "nft", "glibc", "node", "keytab"} <= {name.split(";")[0].strip() for name in NAMES}


@pytest.mark.slow
@given(st.dictionaries(st.sampled_from([name.split(";")[0].strip() for name in NAMES]), VALUES))
def test_failed_host_checks_always_suggest_a_fix(values: dict[str, str]) -> None:
    facts = query(ScriptedShell("mx1", values), "/d")
    host = CheckedHost(Candidate("mx1", ("192.0.2.1",)), facts, realm=facts.realm)
    checked = check(
        [host.candidate], lambda each: ScriptedShell("mx1", values), facts, directory="/d", product="p", strict=False
    )
    for _, (outcome, text, command) in host_findings(host, "/d", checked):
        assert text
        assert command or outcome is not Outcome.FAILED


@pytest.mark.parametrize("repeats", [1, 100, 10_000])
def test_long_remote_error_is_truncated_in_the_middle(repeats: int) -> None:
    text = f"mx3.example.org was removed{' details' * repeats}\nrun raftcluster rejoin"
    complaint = CommandResult(13, "", text).complaint
    assert complaint.startswith("mx3.example.org was removed details")
    assert complaint.endswith("details run raftcluster rejoin")
    assert set(complaint.split()) - set(text.split()) == ({"[...]"} if repeats == 10_000 else set())
    assert len(complaint) < 2100
