"""Reports to the service manager."""

import os
import socket
from pathlib import Path

import pytest

from raftcluster.server.service_manager import ServiceManager


@pytest.mark.parametrize("kind", ["", "@"])
def test_notify_sends_the_state_to_the_service_manager(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    address = f"{kind}notify-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", address)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(address.replace("@", "\0"))
        ServiceManager().notify("READY=1")
        assert manager.recv(64, socket.MSG_DONTWAIT) == b"READY=1"
    assert "NOTIFY_SOCKET" not in os.environ


def test_missing_notify_socket_is_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "none"))
    ServiceManager().notify("READY=1")
    assert "READY=1 did not reach the service manager" in caplog.text
