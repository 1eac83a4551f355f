"""Limits on the work that one client frame can cause, in decoding and in reads."""

import asyncio
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftcluster import codec
from raftcluster.assembly.worker import Worker
from raftcluster.calls import protocol
from raftcluster.calls.call import SocketCall
from raftcluster.node import machine_calls
from raftcluster.server import large_frames
from raftcluster.server.call_server import OfferedCall
from raftcluster.server.large_frames import FRAME_CONTAINERS, LARGE_FRAME_BYTES
from raftcluster.server.worker_server import WorkerServer
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.local_host import LocalTables
from tests.support.local_node import LocalNode
from tests.support.raw_client import RawClient

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

COUNT = 10_000_000
EMPTY_LISTS = b"\xdd" + COUNT.to_bytes(4, "big") + b"\x90" * COUNT
EMPTY_DICTS = EMPTY_LISTS[:5] + b"\x80" * COUNT


@pytest.fixture
def node() -> LocalNode:
    return LocalNode()


@pytest.fixture
def server(node: LocalNode, tmp_path: Path) -> Iterator[WorkerServer]:
    with closing(WorkerServer(node, tmp_path / "workers.sock")) as server:
        server.start()
        yield server


def call(name: str, arguments: bytes) -> bytes:
    """Return the message number 1 with packed arguments."""
    return b"\x94\x01" + codec.pack(name) + arguments + b"\xc0"


def with_value(packed: bytes) -> bytes:
    return codec.pack({"key": "a", "value": None})[:-1] + packed


@pytest.mark.parametrize("how", ["lists", "dicts", "with surrogates"])
def test_call_with_too_many_lists_or_dicts_is_rejected_without_disconnecting(server: WorkerServer, how: str) -> None:
    arguments = with_value(EMPTY_DICTS if how == "dicts" else EMPTY_LISTS)
    if how == "with surrogates":
        arguments = codec.pack(arguments)
    with RawClient(server.path) as raw:
        raw.socket.sendall(protocol.frame_of_one(call("config.set", arguments)))
        number, kind, error = raw.receive()
        assert (number, kind, error["code"]) == (1, protocol.ERROR, "value-too-large")
        assert f"more than {FRAME_CONTAINERS} lists and dicts" in error["message"]
        raw.send([2, "config.get", {"key": "a", "default": 7}, None])
        assert raw.receive() == [2, protocol.VALUE, 7]


@pytest.mark.parametrize("how", ["no messages", "two messages"])
def test_frame_with_too_many_lists_closes_the_connection(server: WorkerServer, how: str) -> None:
    messages = [call("config.transact", b"\x80"), call("config.set", with_value(EMPTY_LISTS))]
    with RawClient(server.path) as raw:
        raw.socket.sendall(protocol.framed(EMPTY_LISTS if how == "no messages" else codec.join(messages)))
        assert f"more than {FRAME_CONTAINERS} lists and dicts" in raw.receive()[2]["message"]
        assert raw.is_hung_up()


def test_extension_call_accepts_arguments_with_very_many_lists(server: WorkerServer) -> None:
    class Counting:
        """Stands for the extension."""

    counting = SocketCall("counter.count", run=lambda _, *, key, value: [key, len(value)])
    server._calls = {**server._calls, counting.name: OfferedCall(counting, Counting())}
    arguments = codec.pack_with_surrogates({"key": "\udcff", "value": [[]] * (FRAME_CONTAINERS + 1)})
    with RawClient(server.path) as raw:
        raw.send([1, counting.name, arguments, None])
        assert protocol.answer(raw.receive()) == (1, protocol.VALUE, ["\udcff", FRAME_CONTAINERS + 1])


def test_decoding_a_large_frame_does_not_block_other_clients(
    server: WorkerServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    hangs, goes_on = threading.Event(), threading.Event()
    decode = large_frames.decode

    def hang(*arguments: Any) -> Any:
        hangs.set()
        goes_on.wait(PATIENCE_SECONDS)
        return decode(*arguments)

    monkeypatch.setattr(large_frames, "decode", hang)
    with RawClient(server.path) as raw, Worker(server.path) as worker:
        raw.send([1, "unknown", {"text": "x" * LARGE_FRAME_BYTES}, None])
        raw.send([2, "unknown", {}, None])
        assert hangs.wait(PATIENCE_SECONDS)
        verdict = worker.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
        assert verdict.reason == "new"
        goes_on.set()
        assert [raw.receive()[0], raw.receive()[0]] == [1, 2]


def test_query_with_an_oversized_response_is_aborted_early(
    node: LocalNode, server: WorkerServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.host.tables["lease"].put("leases", b"a", bytes(2**20))
    scans: list[Any] = []
    scan = LocalTables.scan
    monkeypatch.setattr(LocalTables, "scan", lambda *arguments: scans.append(arguments) or scan(*arguments))
    with RawClient(server.path) as raw:

        def query(number: int, reads: list[Any]) -> Any:
            raw.send([number, "query", {"machine": "lease", "reads": reads}, None])
            return raw.receive()[2]

        assert "a frame is limited to" in query(1, [["leases", b"", None, 1_000]] * 50)["message"]
        assert len(scans) == 4
        assert query(2, [["leases", b"b"]] * machine_calls.QUERY_READS)[1] == [None] * machine_calls.QUERY_READS
        assert "reads in one query" in query(3, [["leases", b"b"]] * (machine_calls.QUERY_READS + 1))["message"]


def test_query_flood_is_throttled_before_reaching_the_node(
    node: LocalNode, server: WorkerServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    goes_on = threading.Event()
    begun: list[str] = []

    async def aquery(machine: str, read: Any, *, consistency: Any, deadline: float = 2.0) -> Any:
        answer = node.host.query(machine, read)
        begun.append(consistency if answer[1] else "barrier")
        if answer[1]:
            await asyncio.to_thread(goes_on.wait, PATIENCE_SECONDS)
        return answer

    monkeypatch.setattr(node, "aquery", aquery)
    scan = {"machine": "lease", "reads": [["leases", b"", None, 1_000]], "consistency": "linearizable"}
    with RawClient(server.path) as raw:
        raw.send(*([number, "query", scan, None] for number in range(1, 101)))
        eventually(lambda: len(begun) >= 100 + begun.count("local"))
        reached = Counter(begun)
        goes_on.set()
        assert {raw.receive()[1] for _ in range(100)} == {protocol.VALUE}
        assert reached == {"linearizable": 4, "barrier": 96, "local": 1}
        raw.send([101, "query", scan, None])
        assert raw.receive()[1] == protocol.VALUE
        assert begun[-1] == "linearizable"
