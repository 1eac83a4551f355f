"""A node recreates a deleted Unix socket or raises an alarm, and never touches the sockets of other programs."""

import os
import shutil
import socket
import stat
from contextlib import closing

import pytest

import raftcluster
from raftcluster import Client, Service, Worker
from raftcluster.calls.access import group_socket
from raftcluster.internal.concurrency import jobs
from raftcluster.node.alarms.fitness import alarmed_reason
from raftcluster.transport import sockets
from raftcluster.transport.socket_file import SocketFile
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.fixture
def run_directory(tmp_path):
    (tmp_path / "run").mkdir()
    return tmp_path / "run"


@pytest.fixture
def service(tmp_path, run_directory, monkeypatch):
    monkeypatch.setattr(jobs, "FAILING_SECONDS", 0)
    raftcluster.init(tmp_path / "n", cluster="test", node="one", listen=f"127.0.0.1:{free_ports(1)[0]}")
    groups = {"workers_group": os.getgid(), "read_group": os.getgid(), "change_group": os.getgid()}
    return Service(
        tmp_path / "n", workers=run_directory / "w", policy=f"unix:{run_directory}/p", ready_seconds=60, **groups
    )


def alarm(service):
    return service.node.status()["alarms"].get("background", "")


def listening_at(path):
    other = socket.socket(socket.AF_UNIX)
    other.bind(f"{path}.new")
    other.listen()
    os.rename(f"{path}.new", path)  # The path is never free, so the node cannot come first.
    return other


def ask_policy(path):
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(60)
        client.connect(str(path))
        client.sendall(b"request=smtpd_access_policy\nprotocol_state=CONNECT\n\n")
        return client.recv(100)


@pytest.mark.slow
def test_deleted_sockets_are_recreated_with_their_permissions(service, tmp_path, run_directory):
    controls = [tmp_path / "n/control.sock", *(group_socket(tmp_path / "n", right) for right in ("read", "change"))]
    paths = [*controls, run_directory / "w", run_directory / "p"]
    with service:
        for path in paths:
            path.unlink()
        eventually(lambda: all(sockets.is_listened_at(str(path)) for path in paths))
        assert [stat.S_IMODE(path.stat().st_mode) for path in paths] == [0o600, 0o660, 0o660, 0o660, 0o666]
        assert [Client(path).status()["name"] for path in controls] == ["one"] * 3
        with Worker(run_directory / "w") as worker:
            assert worker.name == "one"
        assert ask_policy(run_directory / "p") == b"action=DUNNO\n\n"
        assert alarm(service) == ""
    assert [path for path in paths if path.exists()] == []


@pytest.mark.slow
def test_missing_socket_directory_raises_an_alarm_until_it_is_recreated(service, run_directory):
    with service:
        run_directory.rename(run_directory.with_name("former"))
        eventually(lambda: alarm(service).count("its folder does not exist") == 2)
        eventually(lambda: alarmed_reason(service.node.status()))
        run_directory.mkdir()
        eventually(lambda: not alarm(service))
        with Worker(run_directory / "w") as worker:
            assert worker.name == "one"
        assert ask_policy(run_directory / "p") == b"action=DUNNO\n\n"


@pytest.mark.slow
def test_socket_of_another_process_is_neither_replaced_nor_deleted(service, run_directory):
    with service:
        others = [listening_at(run_directory / name) for name in "wp"]
        inodes = [(run_directory / name).stat().st_ino for name in "wp"]
        eventually(lambda: alarm(service).count("another process answers there") == 2)
    with others[0], others[1]:
        assert [(run_directory / name).stat().st_ino for name in "wp"] == inodes


def test_stale_socket_is_replaced_only_after_a_second_check(run_directory):
    file = SocketFile(str(run_directory / "s"), 1, lambda path: None, jobs.Jobs())
    with file.listen(), closing(file), socket.socket(socket.AF_UNIX) as other:
        assert file.renew() is None
        (run_directory / "s").unlink()
        other.bind(str(run_directory / "s"))
        assert file.renew() is None
        with file.renew():
            assert sockets.is_listened_at(str(run_directory / "s"))


def test_regular_file_at_the_socket_path_is_not_replaced(run_directory):
    file = SocketFile(str(run_directory / "s"), 1, lambda path: None, jobs.Jobs())
    with file.listen(), closing(file):
        (run_directory / "s").unlink()
        (run_directory / "s").write_text("notes")
        assert [file.renew(), file.renew()] == [None, None]
    assert (run_directory / "s").read_text() == "notes"


@pytest.mark.slow
def test_worker_socket_stays_out_of_a_folder_that_has_replaced_a_data_directory(service, run_directory):
    (run_directory / "node.json").touch()  # Moving the real data directory would also make the node fail.
    with service:
        run_directory.rename(run_directory.with_name("former"))
        run_directory.mkdir()
        eventually(lambda: "its folder has been replaced" in alarm(service))
        assert not (run_directory / "w").exists()


def test_socket_is_not_recreated_in_a_replaced_data_directory(run_directory):
    file = SocketFile(str(run_directory / "s"), 1, lambda path: None, jobs.Jobs(), keeps_folder=True)
    with file.listen(), closing(file):
        shutil.rmtree(run_directory)
        run_directory.mkdir()
        assert file.renew() is None
        assert list(run_directory.iterdir()) == []
