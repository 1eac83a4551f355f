"""The commands `inspect` and `preflight`: sources of hosts, and exit codes. End-to-end tests cover their findings."""

import json
import os
from pathlib import Path

import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner, Result

import raftcluster
from raftcluster.cli.main import main
from raftcluster.transport import sockets

NOWHERE = "mx9.nowhere.invalid"


def run(*words: str, given: str = "") -> Result:
    return CliRunner().invoke(main, [*words], input=given)


@pytest.mark.parametrize("verb", ["inspect", "preflight"])
def test_omitting_the_host_list_is_a_usage_error(verb: str) -> None:
    result = run(verb)
    assert result.exit_code == 2
    assert "--autodetect" in result.stderr


@pytest.mark.parametrize("verb", ["inspect", "preflight"])
def test_malformed_hostname_is_rejected_in_arguments_files_and_stdin(verb: str, tmp_path: Path) -> None:
    file = tmp_path / "hosts.txt"
    file.write_text("# none\n\nmx2|reboot\n")
    for words, given in ((["mx2;reboot"], ""), (["--from", str(file)], ""), (["-"], file.read_text())):
        result = run(verb, *words, "--json", given=given)
        assert (result.exit_code, json.loads(result.stdout)["error"]["code"]) == (4, "bad-host")
        assert "is not a valid host" in result.stderr


def test_ignored_columns_of_a_file_of_hosts_are_named_once(tmp_path: Path) -> None:
    (tmp_path / "hosts.csv").write_text("Host,SSH Port,Role\n127.0.0.1,2222,primary\n")
    done = run("inspect", "--from", str(tmp_path / "hosts.csv"))
    assert done.stderr.count("these columns were ignored: SSH Port, Role.") == 1


def test_inspect_command_skips_the_local_host() -> None:
    result = run("inspect", "127.0.0.1", "--json")
    report = json.loads(result.stdout)
    assert (result.exit_code, report["hosts"], report["error"]) == (0, [], None)
    assert list(report["left_out"].values()) == ["this host"]
    assert "left out, this host" in run("inspect", "127.0.0.2").stderr


@pytest.mark.slow
def test_inspect_and_preflight_fail_for_an_unresolvable_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Neither this process nor ssh may ask the host's name servers.
    monkeypatch.setattr(sockets, "addresses", lambda host: [])
    ssh = tmp_path / "ssh"
    ssh.write_text(f"#!/bin/sh\necho 'ssh: Could not resolve hostname {NOWHERE}: Name not known' >&2\nexit 255\n")
    ssh.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    result = run("inspect", NOWHERE)
    assert result.exit_code == 4
    assert f"no address is known for {NOWHERE}" in result.stderr
    result = run("preflight", NOWHERE, "--json")
    report = json.loads(result.stdout)
    assert (result.exit_code, report["error"]["code"]) == (16, "checks-failed")
    assert [each["check"] for each in report["rows"] if each["outcome"] == "failed"] == ["name resolves"]
    result = run("preflight", NOWHERE)
    assert result.exit_code == 16
    assert "/etc/hosts" in result.stdout
    assert "error: 1 of 12 checks failed" in result.stderr


def test_shell_completion_offers_ssh_known_hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh" / "known_hosts").write_text(
        "mx7.example.org ssh-ed25519 AAAA\n[mx8.example.org]:22 ssh-ed25519 AAAA\n"
    )
    assert {"mx7.example.org", "mx8.example.org"} <= set(raftcluster.known_hosts())
    complete = ShellComplete(main, {}, "raftcluster", "_RAFTCLUSTER_COMPLETE")
    offered = [each.value for each in complete.get_completions(["preflight"], "admin@mx7")]
    assert offered == ["admin@mx7.example.org"]


def test_is_local_accepts_loopback_and_rejects_remote_addresses() -> None:
    assert sockets.is_local("127.0.0.1")
    assert sockets.is_local("127.0.1.1")
    assert sockets.is_local("::1")
    assert not sockets.is_local("192.0.2.1")
    assert not sockets.is_local("")
    assert not sockets.is_local("mx1")
