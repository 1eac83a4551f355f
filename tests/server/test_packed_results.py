"""However a result is packed, its client gets the plain form of it."""

import sys
from contextlib import closing
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster import Worker, WorkerServer, codec
from raftcluster.calls import protocol
from raftcluster.calls.call import SocketCall
from raftcluster.config.machine import PackedVersion
from raftcluster.errors import FrameError
from raftcluster.internal.records import plain
from raftcluster.node.backend import NodeBackend
from raftcluster.server import packed_results
from raftcluster.server.packed_results import in_pages, sendable
from raftcluster.testing import Cluster
from tests.support.raw_client import RawClient

OWN_CALL = SocketCall("own", api=plain)
APPLICATION_CALL = SocketCall("application")
LARGE = [f"item {number}" for number in range(20_000)]


class Pair(NamedTuple):
    left: Any
    right: Any


class Single(NamedTuple):
    only: Any


@dataclass
class Box:
    content: Any


class Color(StrEnum):
    RED = "red"


SCALARS = st.sampled_from([None, True, 0, -(2**63), 1.5, "", "é", "\udcff", b"\xff", Color.RED, frozenset("ba")])
VALUES = st.recursive(
    SCALARS,
    lambda inner: st.one_of(
        st.lists(inner, max_size=3),
        st.tuples(inner, inner),
        st.dictionaries(st.sampled_from(["a", 1, b"b"]), inner),
        *(st.builds(Pair, inner, inner), st.builds(Single, inner), st.builds(Box, inner)),
    ),
    max_leaves=5,
)
LISTS = st.lists(st.builds(Pair, VALUES, VALUES), max_size=6) | st.lists(VALUES, max_size=6)


def received(kind, value):
    """Return the kind and the value that a client makes of an answer."""
    message = protocol.packed_answer(1, kind, value, sys.maxsize, may_wrap=True)
    return protocol.answer(codec.unpack(message))[1:]


@settings(max_examples=100)
@given(VALUES | LISTS, st.sampled_from([OWN_CALL, APPLICATION_CALL]), st.booleans())
def test_result_arrives_in_its_plain_form(result, call, may_be_table):
    value = sendable(call, result, may_be_table=may_be_table)
    assert received(protocol.VALUE, value) == (protocol.VALUE, plain(result))


@settings(max_examples=100)
@given(LISTS, st.sampled_from([1, 10, 1_000]))
def test_pages_have_every_item_once_and_in_order(items, page_bytes):
    found = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(packed_results, "PAGE_BYTES", page_bytes)
        for page in in_pages(items):
            kind, value = received(protocol.ITEM, sendable(OWN_CALL, page))
            found += value if kind == protocol.PAGE else [value]
    assert found == plain(items)


def test_tuple_as_a_key_fails_on_the_node_instead_of_breaking_the_connection():
    with pytest.raises(TypeError):
        sendable(APPLICATION_CALL, {(1, 2): 3})


@pytest.mark.parametrize("innermost", [1, []])
def test_deepest_result_that_is_sent_can_be_unpacked_in_its_frame(innermost):
    result = innermost
    for _ in range(1_010):
        result = [result]
    with pytest.raises(RecursionError):  # noqa: PT012 - Only the last turn raises.
        for _ in range(20):
            message = protocol.packed_answer(1, protocol.VALUE, sendable(APPLICATION_CALL, result))
            codec.unpack(codec.join([message]))
            result = [result]


@pytest.mark.parametrize("kind", [protocol.TABLE, protocol.PAGE])
@pytest.mark.parametrize("value", [None, [], [["a"], None], [["a"], [1]], [[[]], [[1]]]])
def test_malformed_table_is_a_frame_error(kind, value):
    with pytest.raises(FrameError):
        protocol.answer([1, kind, value])


@pytest.fixture(scope="module")
def node(real_nodes):
    with Cluster(1, mail=False, replay=False) as cluster:
        node = cluster[0]
        node.config.transact([], [("set", f"key/{number}", [number, "x" * 1_000]) for number in range(150)])
        node.config.set("large", LARGE)
        node.notifications.publish("info", "first", payload={"a": [1]})
        node.notifications.publish("info", "second")
        yield node


@pytest.fixture
def server(node, tmp_path):
    with closing(WorkerServer(node, tmp_path / "w")) as server:
        server.start()
        yield server


@pytest.mark.slow
def test_worker_gets_the_results_of_the_node(node, server):
    with Worker(server.path) as worker:
        assert worker.notifications.list() == node.notifications.list()
        assert worker.call("notifications.list") == plain(node.notifications.list())
        assert worker.config.log(limit=200) == node.config.log(limit=200)
        assert list(worker.stream("config.log", limit=200)) == plain(node.config.log(limit=200))
        assert worker.config.diff(1) == node.config.diff(1)
        assert worker.config.at(revision := node.config.revision()) == node.config.at(revision)
        assert worker.config.get("large") == LARGE


@pytest.mark.slow
def test_records_are_sent_as_tables_and_pages(server):
    with RawClient(server.path) as raw:
        raw.send([1, "notifications.list", {}, None])
        assert raw.receive()[1] == protocol.TABLE
        raw.send([2, "config.history", {"key": "key/1"}, None])
        assert [raw.receive()[1], raw.receive()[1]] == [protocol.PAGE, protocol.END]


@pytest.mark.slow
def test_damaged_large_value_is_not_passed_on(node, server, monkeypatch):
    backend = NodeBackend.of(node).config_backend
    key, row, value = backend.read_effective("large", None, "local")
    damaged = PackedVersion(key, row, value[:-1] + b"\xff")
    monkeypatch.setattr(backend, "read_effective", lambda *_: damaged)
    with Worker(server.path) as worker, pytest.raises(FrameError, match="malformed value"):
        worker.config.get("large")
