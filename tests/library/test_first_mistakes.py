"""The errors for common beginner mistakes state the cause and the remedy."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node, NotRunning, Rejected, Unavailable, Worker
from raftcluster.testing import Cluster
from raftcluster.testing.cluster import SETTINGS
from tests.library.versioned_rows import Added, Rows
from tests.support import commands
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@pytest.fixture(scope="module")
def single() -> Iterator[Cluster]:
    with Cluster(1, Rows, mail=False) as cluster:
        yield cluster


def error_of_waiting(node: Node) -> str:
    with pytest.raises(Unavailable, match="no leader within") as caught:
        node.wait_ready(0.05)
    return str(caught.value)


def test_wait_ready_error_distinguishes_a_missing_migration_from_a_lost_quorum(
    request: pytest.FixtureRequest,
) -> None:
    with Cluster(3, Rows, mail=False) as cluster:
        cluster.stop(2)
        request.getfixturevalue(
            "default_call_deadlines"
        )  # A node without a leader closes only after the deadline of a call.
        with Node.open(cluster.path(2), machines=[Rows(), Added()], ready_seconds=0, **SETTINGS) as node:
            eventually(lambda: "no link to mx0 and mx1" in error_of_waiting(node))
            text = error_of_waiting(node)
            assert "schemas differ: added" in text
            assert "Migration(old=..., new=...)" in text
            assert "start" not in text

            cluster.kill(1)
            eventually(lambda: "start the members that are down" in error_of_waiting(node))
            assert "no link to mx0: " in error_of_waiting(node)

            cluster.kill(0)
            eventually(lambda: "start a majority" in error_of_waiting(node))
        for number in range(3):
            cluster.start(number)
        assert cluster[2].schemas()["rows"] == 1


@pytest.mark.parametrize(("given", "remedy"), [(7, "uuid4()"), ("order-7", "sha256"), (b"7", "os.urandom(16)")])
def test_invalid_request_id_error_explains_how_to_create_a_valid_id(single: Cluster, given: Any, remedy: str) -> None:
    if not isinstance(given, str):
        with pytest.raises(Rejected) as caught, raftcluster.once(given):
            pass
        assert remedy in caught.value.remedy
    for host in (single[0], single.worker(0)):
        with pytest.raises(Rejected, match="a request id has 16 bytes") as caught:
            host.propose("rows", ["anything", {}], id=given)
        assert remedy in caught.value.remedy


def test_status_explains_how_to_enable_the_control_socket(single: Cluster) -> None:
    done = commands.run(single.path(0), "status")
    assert done.returncode == 7
    assert f"process {os.getpid()} uses {single.path(0)}" in done.stdout
    assert "raftcluster.Service" in done.stdout
    assert " serve" not in done.stdout
    advice = commands.run(single.path(0), "members").stderr
    assert f"try again in a few seconds; for other cases, see `raftcluster -C {single.path(0)} status`" in advice

    single.stop(0)
    assert f"raftcluster -C {single.path(0)} serve" in commands.run(single.path(0), "status").stdout
    single.start(0)


@pytest.mark.parametrize(
    ("path", "remedy"),
    [
        ("127.0.0.1:9777", "this is a network address"),
        ("http://mx1.example.org/", "this is a network address"),
        (".", "start the node as a service; if its worker socket is not "),
        ("workers.sock", "`Node.open` alone has no sockets"),
    ],
)
def test_error_for_a_wrong_socket_path_suggests_a_fix(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str, remedy: str
) -> None:
    monkeypatch.chdir(tmp_path)
    with Worker(path, patience=0.05) as worker, pytest.raises(NotRunning) as caught:
        worker.config.get("a")
    assert remedy in caught.value.remedy
    assert "workers=PATH" in caught.value.remedy
