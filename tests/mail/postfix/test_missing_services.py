"""A node raises an alarm if the local Postfix depends on a service that the node does not run."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster.mail.postfix import extension
from tests.mail.postfix.site import OWN_CLIENTS, RECIPIENTS, PostfixDirectory
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@pytest.fixture(autouse=True)
def node_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(extension, "POLL_INTERVAL", 0.05)
    monkeypatch.setattr(extension, "CHECK_INTERVAL", 0.05)
    monkeypatch.setenv("MAIL_CONFIG", str(tmp_path))
    raftcluster.init(tmp_path / "node", cluster="mail", node="mx1", listen=("127.0.0.1", *free_ports(1)))


@contextmanager
def serving(folder: Path, **options: Any) -> Iterator[raftcluster.Node]:
    with raftcluster.Service(folder / "node", nameservers="none", **{"policy": None, **options}) as service:
        yield service.node


def alarm(node: raftcluster.Node) -> str:
    """Return the text of the alarm `postfix` after a check that has begun after this call."""
    watcher = next(each for each in node._extensions if isinstance(each, extension.PostfixExtension))._watcher
    for _ in range(2):
        last = watcher._next_check
        eventually(lambda last=last: watcher._next_check != last)
    return node.status()["alarms"].get("postfix", "")


def policy_restrictions(address: str, attributes: str = ", timeout=5s, default_action=DUNNO") -> str:
    return f"{RECIPIENTS} = {OWN_CLIENTS}, reject_unauth_destination, check_policy_service {{ {address}{attributes} }}"


def test_alarm_is_raised_when_postfix_tables_are_no_longer_updated(tmp_path: Path) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    (shared / "domains.txt").write_text("example.org\n")
    PostfixDirectory(tmp_path, f"relay_domains = {shared}/domains.txt")
    with serving(tmp_path) as node:
        node.files.put("domains.txt", "example.org\n")
        assert alarm(node) == "", "no node has written to this folder"
        (shared / "changed.db").touch()
        eventually(lambda: f"Give the node --files {shared}" in run(tmp_path / "node", "health").stdout)
        assert run(tmp_path / "node", "health").returncode == 1
        assert "the node runs without --files" in run(tmp_path / "node", "postfix", "check").stdout
    with serving(tmp_path, files=shared) as node:
        assert alarm(node) == ""


@pytest.mark.parametrize("has_another_address", [False, True])
def test_alarm_is_raised_when_the_configured_policy_server_is_not_running(
    tmp_path: Path, has_another_address: bool
) -> None:
    (port,) = free_ports(1)
    PostfixDirectory(tmp_path, policy_restrictions(f"inet:127.0.0.1:{port}"))
    with serving(tmp_path, policy=f"unix:{tmp_path}/policy" if has_another_address else None) as node:
        assert f"Give the node --policy inet:127.0.0.1:{port}" in alarm(node)
        with socket.create_server(("127.0.0.1", port)):
            assert alarm(node) == "", "another program does the job"
        PostfixDirectory(tmp_path, policy_restrictions(f"unix:{tmp_path}/missing"))
        assert f"Give the node --policy unix:{tmp_path}/missing" in alarm(node)
        PostfixDirectory(tmp_path, policy_restrictions(f"inet:127.0.0.1:{port}", attributes=""))
        assert alarm(node) == "", "this is the line of another policy service"
        PostfixDirectory(
            tmp_path, policy_restrictions(f"inet:127.0.0.1:{port}", attributes=", timeout=10s, default_action=DUNNO")
        )
        assert alarm(node) == "", "a node prints another timeout"
        PostfixDirectory(
            tmp_path,
            policy_restrictions("unix:private/spf"),
            "spf unix - n n - 0 spawn user=nobody argv=/usr/bin/policyd-spf",
        )
        assert alarm(node) == "", "Postfix starts this service"


def test_alarm_is_raised_when_the_configured_quarantine_is_not_running(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    PostfixDirectory(
        tmp_path, f"header_checks = regexp:{{ {{/^X-Spam: Yes/ FILTER quarantine:inet:127.0.0.1:{port}}} }}"
    )
    with serving(tmp_path) as node:
        assert f"--quarantine 127.0.0.1:{port}" in alarm(node)
        assert "runs no quarantine" in run(tmp_path / "node", "postfix", "check").stdout
        with socket.create_server(("127.0.0.1", port)):
            assert alarm(node) == "", "the node of another cluster does the job"
