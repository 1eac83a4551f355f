"""Calls that find no free thread wait for one, within their deadlines and with bounded memory."""

import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftcluster.calls.call import SocketCall
from raftcluster.calls.protocol import END, ERROR, VALUE
from raftcluster.server import call_queue
from raftcluster.server.call_server import OfferedCall
from raftcluster.server.worker_server import WorkerServer
from tests.support.helpers import eventually
from tests.support.local_node import LocalNode
from tests.support.raw_client import RawClient

pytestmark = pytest.mark.usefixtures("real_nodes")


class NarrowServer(WorkerServer):
    """Has one thread of each kind, and the calls `work` and `listing`, which end once `gate` is set."""

    _threads_per_queue = 1
    _max_streams = 1

    def __init__(self, path: Path) -> None:
        super().__init__(LocalNode(), path)
        self.gate = threading.Event()
        self.begun: list[tuple[str, float]] = []
        work = NarrowServer.work
        calls = [
            SocketCall("work", api=work, run=work),
            SocketCall("listing", api=work, run=work, is_stream=True),
            SocketCall("exit", api=work, run=lambda _: sys.exit()),
        ]
        self._calls = {call.name: OfferedCall(call, self) for call in calls}

    def work(self, *, name: str = "", size: int = 0, deadline: float = 60.0) -> bytes:
        self.begun.append((name, deadline))
        assert self.gate.wait(60)
        return bytes(size)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[NarrowServer]:
    server = NarrowServer(tmp_path / "workers.sock")
    server.start()
    yield server
    server.gate.set()
    server.close()


def flood(method: str, count: int, **arguments: Any) -> list[Any]:
    return [[number, method, arguments, None] for number in range(1, count + 1)]


@pytest.mark.parametrize(("method", "kind"), [("work", VALUE), ("listing", END)])
def test_calls_on_one_connection_are_queued_in_order(server: NarrowServer, method: str, kind: int) -> None:
    with RawClient(server.path) as raw:
        raw.send(*flood(method, 200))
        server.gate.set()
        assert [raw.receive()[:2] for _ in range(200)] == [[number, kind] for number in range(1, 201)]


def test_queue_time_counts_against_the_deadline(server: NarrowServer) -> None:
    with RawClient(server.path) as raw:
        raw.send(
            [1, "work", {"name": "first"}, None],
            [2, "work", {"name": "patient", "deadline": 50.0}, None],
            [3, "work", {"name": "hasty", "deadline": 0.2}, None],
        )
        number, _, error = raw.receive()
        assert (number, error["code"]) == (3, "unavailable")
        server.gate.set()
        raw.send([4, "work", {"name": "last"}, None])
        assert [raw.receive()[1] for _ in range(3)] == [VALUE] * 3
    deadlines = dict(server.begun)
    assert list(deadlines) == ["first", "patient", "last"]
    assert deadlines["patient"] < 49.9


def test_busy_connection_does_not_starve_another(server: NarrowServer) -> None:
    with RawClient(server.path) as busy, RawClient(server.path) as modest:
        busy.send(*flood("work", 100))
        modest.send([1, "work", {"name": "modest"}, None])
        eventually(lambda: server.stats().get("calls") == 101)
        server.gate.set()
        assert modest.receive()[1] == VALUE
    assert "modest" in dict(server.begun[:3])


def test_responses_do_not_accumulate_if_the_client_stops_reading(server: NarrowServer) -> None:
    server.gate.set()
    with RawClient(server.path) as slow, RawClient(server.path) as other:
        slow.send(*flood("work", 40, name="slow", size=1_000_000))
        for message in flood("work", 40):
            other.send(message)
            other.receive()
        assert [name for name, _ in server.begun].count("slow") < 20
        assert [slow.receive()[1] for _ in range(40)] == [VALUE] * 40


def test_total_size_of_queued_calls_is_bounded(server: NarrowServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(call_queue, "QUEUE_BYTES", 250_000)
    with RawClient(server.path) as raw:
        for _ in range(2):
            server.gate.clear()
            raw.send(*flood("work", 4, name="x" * 100_000))
            assert raw.receive()[:2] == [4, ERROR]
            server.gate.set()
            assert [raw.receive()[1] for _ in range(3)] == [VALUE] * 3


def test_list_request_canceled_while_queued_never_starts(server: NarrowServer) -> None:
    with RawClient(server.path) as raw:
        raw.send(*flood("listing", 3), [2, "cancel", None, None])
        assert raw.receive() == [2, END, None]
        server.gate.set()
        assert [raw.receive()[0] for _ in range(2)] == [1, 3]
    assert len(server.begun) == 2


def test_call_that_raises_system_exit_frees_its_slot(server: NarrowServer) -> None:
    with RawClient(server.path) as raw:
        raw.send(*flood("exit", 2))
        assert all("SystemExit" in raw.receive()[2]["message"] for _ in range(2))
