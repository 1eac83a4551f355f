"""examples/watchdog.py on real nodes, and docs/python/extensions.md, whose code is taken from it or run here."""

import ast
import importlib
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from examples import watchdog
from examples.watchdog import Jobs, Watchdog
from raftcluster import Client, Migration, MissingPrivilege, Node, NodeHealth, Rejected, Unavailable
from raftcluster.testing import Cluster
from tests.support import python_pages
from tests.support.builders import make_control_server
from tests.support.checkout import ROOT
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SOURCE = (ROOT / "examples" / "watchdog.py").read_text()
EXCERPT, SERVICE, MIGRATION, TEST = python_pages.blocks("extensions")
PUBLIC = {"raftcluster", "raftcluster.extension", "raftcluster.objects"}


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3, mail=False, extensions=[Watchdog]) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def importable(monkeypatch: pytest.MonkeyPatch) -> None:
    """The page's code imports the example as a program beside it would."""
    monkeypatch.setitem(sys.modules, "watchdog", watchdog)


def run(code: str) -> dict[str, Any]:
    names: dict[str, Any] = {}
    exec(code, names)  # noqa: S102 - it is the page's own code
    return names


def over_the_control_socket(node: Node, socket: Path) -> Any:
    with closing(make_control_server(node, socket)) as server:
        server.start()
        return Client(socket).status()


def watchdog_alarms(node: Node) -> list[tuple[str, str]]:
    rows = node.status()["cluster_alarms"]
    return [(row["subject"], row["text"]) for row in rows if row["code"] == "watchdog-overdue"]


@pytest.mark.nightly
def test_watchdog_raises_an_alarm_while_a_job_is_overdue(cluster: Cluster, tmp_path: Path) -> None:
    cluster.worker(0).call("watchdog.done", job="backup", within=3600)
    assert over_the_control_socket(cluster[1], tmp_path / "control.sock")["watchdog_overdue"] == []

    cluster.advance(3601)
    assert over_the_control_socket(cluster[1], tmp_path / "control.sock")["watchdog_overdue"] == ["backup"]
    text = "overdue: backup (last done on mx0); run each job, or call watchdog.forget"
    assert eventually(lambda: watchdog_alarms(cluster[2])) == [("", text)]
    assert NodeHealth.from_status(cluster[2].status()).level == "warning"

    cluster.worker(1).call("watchdog.done", job="backup", within=3600)
    eventually(lambda: not any(map(watchdog_alarms, cluster)), what="the end of the alarm")


def test_monitored_jobs_survive_a_node_restart(cluster: Cluster) -> None:
    worker = cluster.worker(0)
    worker.call("watchdog.done", job="backup", within=60)
    cluster.kill(0)
    cluster.advance(61)
    assert cluster.start(0).status()["watchdog_overdue"] == ["backup"]
    worker.call("watchdog.done", job="backup", within=60)
    assert Jobs(cluster[2]).overdue() == {}


def test_status_shows_overdue_jobs_without_a_quorum(cluster: Cluster) -> None:
    cluster.worker(0).call("watchdog.done", job="backup", within=60)
    cluster.advance(61)
    cluster.partition([0])
    status = cluster[0].status()
    assert status["watchdog_overdue"] == ["backup"]
    assert "extension" not in status["alarms"]


def test_invalid_or_unauthorized_worker_calls_are_rejected(cluster: Cluster, tmp_path: Path) -> None:
    worker = cluster.worker(0)
    worker.call("watchdog.done", job="backup", within=60)
    with pytest.raises(Rejected, match="cannot be due"):
        worker.call("watchdog.done", job="backup", within=-1)
    with pytest.raises(Rejected, match="within"):
        worker.call("watchdog.done", job="backup", within="soon")
    with pytest.raises(MissingPrivilege, match="may not call"):
        worker.call("watchdog.forget", job="backup")
    with closing(make_control_server(cluster[1], tmp_path / "control.sock")) as server:
        server.start()
        assert Client(server.path).call("watchdog.forget", job="backup") is True
    assert len(Jobs(cluster[2]).runs) == 0


def test_example_imports_only_public_names() -> None:
    tree = ast.parse(SOURCE)
    assert not any(isinstance(each, ast.Import) for each in ast.walk(tree))
    imports = [each for each in ast.walk(tree) if isinstance(each, ast.ImportFrom) and each.module != "dataclasses"]
    assert {each.module for each in imports} == PUBLIC
    for each in imports:
        assert {alias.name for alias in each.names} <= set(importlib.import_module(str(each.module)).__all__)
    assert [each.attr for each in ast.walk(tree) if isinstance(each, ast.Attribute) and each.attr[0] == "_"] == []


def test_documented_excerpt_matches_the_example_source() -> None:
    assert EXCERPT in SOURCE


def test_documented_watchdog_test_passes() -> None:
    run(TEST)["test_a_job_that_is_late_is_known_on_another_host"]()


def test_example_service_can_be_restored_from_a_backup(tmp_path: Path) -> None:
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    raftcluster.init(tmp_path / "old", cluster="jobs", node="mx1", listen=first, firewall=False)
    run(SERVICE.replace("/var/lib/jobs", str(tmp_path / "old")))
    with Node.open(tmp_path / "old", extensions=[Watchdog]) as node:
        node.backup(tmp_path / "backup")
    raftcluster.restore(tmp_path / "new", tmp_path / "backup", node="mx1", listen=second, extensions=[Watchdog])
    raftcluster.scrub(tmp_path / "new", extensions=[Watchdog]).check()
    with Node.open(tmp_path / "new", extensions=[Watchdog]) as node:
        assert Jobs(node).runs["backup"].host == "mx1"


def test_extension_can_be_added_to_and_removed_from_a_running_cluster() -> None:
    new_watchdog = run(MIGRATION)["NewWatchdog"]
    with Cluster(3, mail=False) as cluster:
        for number in range(3):
            if number > 0:
                status = cluster[0].status()
                assert status["watchdog_overdue"] == []
                assert "extension" not in status["alarms"]
                with pytest.raises(Unavailable):
                    cluster.worker(0).call("watchdog.done", job="backup", within=60)
                with pytest.raises(Unavailable):
                    Jobs(cluster[0], consistency="local").overdue()
            cluster.stop(number)
            cluster.start(number, extensions=[new_watchdog])
        eventually(lambda: all("watchdog" in node.schemas() for node in cluster))
        cluster.worker(0).call("watchdog.done", job="backup", within=60)
        cluster.stop(1)
        assert Jobs(cluster.start(1, extensions=[Watchdog])).runs["backup"].host == "mx0"

        for number in range(3):
            cluster.stop(number)
            cluster.start(number, Migration(old=Jobs()), extensions=[])
        eventually(lambda: not any("watchdog" in node.schemas() for node in cluster))
