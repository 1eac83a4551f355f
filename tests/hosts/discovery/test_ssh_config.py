"""Hosts are reached as ssh_config says. The real ssh reads a file of the test."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from raftcluster.errors import Refusal
from raftcluster.hosts.discovery import named_hosts
from raftcluster.hosts.discovery.candidate import Candidate
from raftcluster.hosts.discovery.merge import candidates
from raftcluster.hosts.discovery.ssh_config import configured, ssh_to
from raftcluster.hosts.remote.hostkeys import pin
from raftcluster.hosts.remote.ssh import Failure, Login, Ssh
from tests.hosts.discovery.fake_lookup import MX

pytestmark = pytest.mark.slow

Configure = Callable[[str], None]


@pytest.fixture
def configure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Configure:
    """Return a function that writes the ssh_config. No variable names that file, so a script gives ssh the option."""
    config = tmp_path / "config"
    script = tmp_path / "ssh"
    script.write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {config} "$@"\n')
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")

    def write(text: str) -> None:
        config.write_text(text.replace("; ", "\n") + "\n")

    return write


def found(typed: str) -> Candidate:
    sighting = named_hosts.host(typed)
    (candidate,) = candidates([sighting], MX)
    return configured(candidate, [sighting.name or sighting.addresses[0]], Login(), MX)[0]


@pytest.mark.parametrize(
    ("config", "typed", "given_to_ssh", "target", "addresses"),
    [
        ("", "192.0.2.1", "mx1.example.org", "mx1.example.org", ("192.0.2.1",)),
        ("", "third", "third", "third", ()),
        ("Host third; HostName 192.0.2.3", "third", "third", "192.0.2.3", ("192.0.2.3",)),
        ("Host Third; HostName 192.0.2.3", "Third", "Third", "192.0.2.3", ("192.0.2.3",)),
        ("Host mx?; HostName %h.example.org", "mx1", "mx1", "mx1.example.org", ("192.0.2.1",)),
        ("Match user ann; HostName 192.0.2.3", "ann@third", "third", "192.0.2.3", ("192.0.2.3",)),
        ("Host 192.0.2.1; Port 2222", "192.0.2.1", "192.0.2.1", "mx1.example.org", ("192.0.2.1",)),
        ("Host 192.0.2.*; IdentityFile /key", "192.0.2.1", "192.0.2.1", "mx1.example.org", ("192.0.2.1",)),
        ("Host 192.*; User ann; Host *; Port 2222", "192.0.2.1", "192.0.2.1", "mx1.example.org", ("192.0.2.1",)),
        ("Host mx1.*; IdentityFile /key", "192.0.2.1", "mx1.example.org", "mx1.example.org", ("192.0.2.1",)),
        ("Host 192.*; User a; Host mx1.*; Port 2", "192.0.2.1", "mx1.example.org", "mx1.example.org", ("192.0.2.1",)),
        ("Host *; Port 2222", "192.0.2.1", "mx1.example.org", "mx1.example.org", ("192.0.2.1",)),
        ("Host mx1.*; HostName 10.0.0.1", "mx1.example.org", "mx1.example.org", "mx1.example.org", ("192.0.2.1",)),
        ("Host tunnel; HostName 127.0.0.1; Port 2222", "tunnel", "tunnel", "tunnel", ()),
        ("Host third; NoSuchOption 1", "third", "third", "third", ()),
    ],
)
def test_ssh_alias_is_resolved_to_the_real_address(
    configure: Configure, config: str, typed: str, given_to_ssh: str, target: str, addresses: tuple[str, ...]
) -> None:
    configure(config)
    candidate = found(typed)
    assert ssh_to(candidate, Login()).host == given_to_ssh
    assert candidate.target == target
    assert candidate.addresses == addresses
    assert not candidate.here


@pytest.mark.parametrize(
    ("config", "port", "key_name"),
    [
        ("", None, "third"),
        ("HostName 192.0.2.3", None, "192.0.2.3"),
        ("HostName 192.0.2.3; Port 2222", None, "[192.0.2.3]:2222"),
        ("Port 2222", 2200, "[third]:2200"),
        ("HostName 192.0.2.3; Port 2222; HostKeyAlias shared", None, "shared"),
    ],
)
def test_host_key_settings_are_read_from_ssh_config(
    configure: Configure, config: str, port: int | None, key_name: str
) -> None:
    configure(f'Host third; UserKnownHostsFile "/my keys/first" /second; {config}')
    ssh = Ssh("third", Login(port=port))
    assert ssh.route().key_name == key_name
    assert ssh.route().known_hosts == Path("/my keys/first")
    assert key_name in ssh.remedy(Failure.KEY_CHANGED)


def test_using_dev_null_as_known_hosts_fails_with_a_hint(configure: Configure) -> None:
    configure("Host third; UserKnownHostsFile /dev/null")
    ssh = Ssh("third", Login())
    assert "--known-hosts" in ssh.remedy(Failure.KEY_UNKNOWN)
    with pytest.raises(Refusal, match="--known-hosts"):
        pin(ssh.route().known_hosts, "third", [])
