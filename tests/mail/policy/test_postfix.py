"""The address of the policy server in Postfix's main.cf."""

import logging
from pathlib import Path

import pytest

from raftcluster.mail.policy.postfix import QUEUE_DIRECTORY, queue_directory, to_smtpd_address


@pytest.fixture
def queue(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The queue directory that `postconf` reports."""
    postconf(tmp_path, monkeypatch, f"echo {tmp_path}/queue")
    return tmp_path / "queue"


def postconf(folder: Path, monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    command = folder / "bin" / "postconf"
    command.parent.mkdir()
    command.write_text(f"#!/bin/sh\n{script}\n")
    command.chmod(0o755)
    monkeypatch.setenv("PATH", str(command.parent))


def test_socket_path_is_made_relative_to_the_postfix_queue_directory(
    queue: Path, caplog: pytest.LogCaptureFixture
) -> None:
    assert to_smtpd_address(f"unix:{queue}/private/raftcluster") == "unix:private/raftcluster"
    assert caplog.records == []


def test_queue_directory_can_be_reached_through_a_symlink(queue: Path, tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    queue.symlink_to(tmp_path / "disk")
    for folder in (queue, tmp_path / "disk"):
        assert to_smtpd_address(f"unix:{folder}/private/raftcluster") == "unix:private/raftcluster"


@pytest.mark.parametrize("folder", ["run", "queue-2", "queue/../run"])
def test_socket_outside_the_postfix_queue_directory_causes_a_warning(
    queue: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture, folder: str
) -> None:
    address = f"unix:{tmp_path}/{folder}/policy"
    with caplog.at_level(logging.WARNING, "raftcluster.policy"):
        assert to_smtpd_address(address) == address
    (record,) = caplog.records
    assert address in record.getMessage()
    assert f"--policy unix:{queue}/private/raftcluster" in record.getMessage()


def test_inet_address_is_passed_to_postfix_unchanged(queue: Path) -> None:
    assert to_smtpd_address("inet:127.0.0.1:10023") == "inet:127.0.0.1:10023"


@pytest.mark.parametrize(
    ("host", "protocols", "printed"),
    [
        ("[::]", "ipv4", "127.0.0.1"),
        ("[::]", "all", "127.0.0.1"),
        ("[::]", "ipv6", "[::1]"),
        ("0.0.0.0", "all", "127.0.0.1"),
    ],
)
def test_all_addresses_become_a_loopback_address_that_postfix_can_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, host: str, protocols: str, printed: str
) -> None:
    postconf(tmp_path, monkeypatch, f"echo {protocols}")
    assert to_smtpd_address(f"inet:{host}:10023") == f"inet:{printed}:10023"


@pytest.mark.parametrize("script", ["echo /wrong; exit 1", "exit 0"])
def test_default_queue_directory_is_used_when_postconf_reports_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str
) -> None:
    postconf(tmp_path, monkeypatch, script)
    assert queue_directory() == QUEUE_DIRECTORY


def test_default_queue_directory_is_used_when_postconf_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    assert queue_directory() == QUEUE_DIRECTORY
