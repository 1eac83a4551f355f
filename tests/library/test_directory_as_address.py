"""`Worker` and `Client` find their sockets in the directory that `Service` was given."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Client, NotRunning, Service, Worker
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@contextmanager
def running(directory: str, *, has_workers: bool = True) -> Iterator[Service]:
    (port,) = free_ports(1)
    raftcluster.init(directory, cluster="demo", node="host1", listen=("127.0.0.1", port), mail=False)
    with Service(directory, ready_seconds=30, **({} if has_workers else {"workers": None})) as service:
        yield service


@pytest.mark.parametrize("path", ["data", "data/", Path("data")], ids=repr)
def test_worker_and_client_accept_the_data_directory(path, monkeypatch) -> None:
    with running("data"), Worker(path) as worker:
        client = Client(path)
        with monkeypatch.context() as patch:
            patch.chdir("/")
            worker.config.set("shop/greeting", "hello")
            assert client.config.get("shop/greeting") == "hello"
            assert client.status()["workers"]["connections"] >= 1


def test_worker_and_client_may_be_used_before_the_directory_exists() -> None:
    client = Client("data")
    with Worker("data", patience=0.05) as worker:
        for each in (worker, client):
            with pytest.raises(NotRunning):
                each.config.get("shop/greeting")
        with running("data"):
            client.config.set("shop/greeting", "hello")
            assert eventually(lambda: value_or_none(worker)) == "hello"


def value_or_none(worker: Worker) -> object:
    try:
        return worker.config.get("shop/greeting")
    except NotRunning:  # It pauses between two attempts to connect.
        return None


@pytest.mark.parametrize("length", [94, 95, 107, 108])
def test_relative_directory_works_even_if_the_absolute_path_of_its_socket_is_too_long(tmp_path: Path, length) -> None:
    directory = "d" * (length - len(f"{tmp_path}/"))
    early_worker, early_client = Worker(directory), Client(directory)
    with running(directory), early_worker, Worker(directory) as late_worker:
        for caller in (early_worker, early_client, late_worker, Client(directory)):
            caller.config.set("shop/greeting", "hello")
            assert caller.config.get("shop/greeting") == "hello"


def test_worker_of_a_node_without_a_worker_socket_says_how_to_get_one(tmp_path: Path) -> None:
    worker = Worker("data", patience=0.05)
    with running("data", has_workers=False), worker, pytest.raises(NotRunning) as caught:
        worker.config.get("shop/greeting")
    assert f"if its worker socket is not {tmp_path}/data/workers.sock" in caught.value.remedy


def test_client_of_a_missing_directory_names_that_directory_in_its_advice(tmp_path: Path) -> None:
    with pytest.raises(NotRunning) as caught:
        Client("data").status()
    assert f"-C {tmp_path}/data serve" in caught.value.remedy


@pytest.mark.parametrize("path", ["control.sock", "link", "file", "\0abstract", "\0a/b", "a\0/b"], ids=repr)
def test_advice_does_not_take_a_socket_for_a_directory(tmp_path: Path, path: str) -> None:
    Path("link").symlink_to("control.sock")
    Path("file").touch()
    with pytest.raises(NotRunning) as caught:
        Client(path).status()
    assert f"{path} serve" not in caught.value.remedy


def test_directory_with_too_long_a_socket_path_is_not_blamed_on_permissions(tmp_path: Path) -> None:
    directory = tmp_path / ("d" * 100)
    directory.mkdir()
    with Worker(directory, patience=0.05) as worker, pytest.raises(raftcluster.RaftclusterError) as caught:
        worker.config.get("shop/greeting")
    assert "107 bytes" in caught.value.remedy
