"""Until a node has caught up for the first time, its empty tables are not served as the cluster's data."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, NodeHealth, Unavailable, Worker
from raftcluster.consensus.runtime import Runtime
from raftcluster.extension import Extension
from raftcluster.objects import Dict
from raftcluster.server.worker_server import WorkerServer
from tests.support.clusters import SECONDS, join_with_retries
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


class Routes(Dict[str, str], name="routes"): ...


class Reporter(Extension):
    name = "reporter"

    def open(self, context):
        self._node = context.node

    def start(self):
        self._node.config.get("gateway/domains")  # This must not keep a node without data from opening.

    def status(self):
        return {"reporter_domains": self._node.config.get("gateway/domains", [])}


class JoinedPair:
    """The first host has data and is stopped. The second has joined, and has never run."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        first, second = (("127.0.0.1", port) for port in free_ports(2))
        raftcluster.init(folder / "mx1", cluster="mail", node="mx1", listen=first)
        with self.open("mx1", SECONDS) as node:
            node.config.set("gateway/domains", ["example.org"])
            node.greylist.configure({"delay": 600})
            node.greylist.lists.add("allow", "client", "198.51.100.0/24")
            node.notifications.publish("info", "hello")
            Routes(node).set("example.org", "inner")
            token = str(node.members.invite("mx2", addresses=["127.0.0.1"]))
            join_with_retries(folder / "mx2", address=first, token=token, node="mx2", listen=second, **self._program())
            node.config.set("gateway/later", True)

    def _program(self):
        return {"machines": [Routes()], "extensions": [Reporter()]}

    def open(self, name: str, ready_seconds: float = 0) -> Node:
        return Node.open(self.folder / name, ready_seconds=ready_seconds, **self._program())


@pytest.fixture
def site(tmp_path: Path) -> JoinedPair:
    return JoinedPair(tmp_path)


@pytest.fixture
def empty(site: JoinedPair) -> Iterator[Node]:
    with site.open("mx2") as node:
        yield node


@pytest.mark.parametrize("consistency", ["local", float("inf")])
def test_read_before_initial_sync_times_out_with_unavailable(empty: Node, consistency: object) -> None:
    how = {"consistency": consistency, "deadline": 1.0}
    with pytest.raises(Unavailable, match="has not received the cluster's data yet"):
        empty.query("config", lambda tables, now: None, **how)
    with pytest.raises(Unavailable, match="has not received the cluster's data yet"):
        asyncio.run(empty.aquery("config", lambda tables, now: None, **how))


def test_reads_and_callbacks_wait_until_the_node_has_caught_up(
    site: JoinedPair, empty: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    refused = set()
    needs_data = Runtime._needs_data

    def note_and_ask(runtime: Runtime, machine: str) -> bool:
        if is_needed := needs_data(runtime, machine):
            refused.add(machine)
        return is_needed

    monkeypatch.setattr(Runtime, "_needs_data", note_and_ask)
    monkeypatch.setattr("raftcluster.config.reconciler.CONFIG_CATCH_UP_SECONDS", 0.0)
    with closing(WorkerServer(empty, site.folder / "workers.sock")) as server:
        server.start()
        with Worker(site.folder / "workers.sock") as worker, ThreadPoolExecutor(16) as threads:
            applied = []
            for caller in (empty, worker):
                caller.config.apply("gateway/", lambda values, _: applied.append(dict(values)))
            expected = {
                threads.submit(empty.config.get, "gateway/later"): True,
                threads.submit(worker.config.get, "gateway/domains"): ["example.org"],
                threads.submit(asyncio.run, empty.config.aget("gateway/later")): True,
                threads.submit(Routes(empty, consistency="local").get, "example.org"): "inner",
                threads.submit(Routes(worker, consistency="local").get, "example.org"): "inner",
                threads.submit(lambda: empty.greylist.settings().delay): 600,
                threads.submit(lambda: len(empty.greylist.lists.show()["entries"])): 1,
                threads.submit(lambda: empty.notifications.last() > 0): True,
            }
            eventually(lambda: {"config", "routes", "greylist", "notifications"} <= refused)
            with site.open("mx1"):
                assert [each.result(SECONDS) for each in expected] == list(expected.values())
                eventually(lambda: len(applied) == 2)
    assert applied == [{"gateway/domains": ["example.org"], "gateway/later": True}] * 2


def test_node_answers_status_requests_and_greylist_checks_before_initial_sync(empty: Node) -> None:
    assert empty.status()["reporter_domains"] == []
    assert empty.overview()["node"] == empty.id
    assert empty.greylist.check(**MAIL, deadline=0.05).degraded
    assert NodeHealth.from_status(empty.status()).level != "ok"
    assert not {"background", "extension"} & empty.status()["alarms"].keys()


def test_previously_synced_node_serves_local_reads_without_a_quorum(site: JoinedPair) -> None:
    with site.open("mx1"), site.open("mx2", SECONDS):
        pass
    with site.open("mx2") as node:
        assert node.config.get("gateway/later") is True
        assert Routes(node, consistency="local").get("example.org") == "inner"
