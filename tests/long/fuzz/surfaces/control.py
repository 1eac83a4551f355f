"""A caller's input on the control socket: a message, the call that it names, its arguments, and the answer."""

import asyncio
from collections.abc import Iterable
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from raftcluster.calls import protocol
from raftcluster.codec import pack, unpack
from raftcluster.errors import RaftclusterError
from raftcluster.internal.records import plain
from raftcluster.server.client_connection import ClientConnection
from tests.long.fuzz.source import Source
from tests.support.builders import make_control_server
from tests.support.local_node import LocalNode
from tests.support.program import CALLS

METHODS = sorted(name for name, call in CALLS.items() if not call.is_stream and not call.shortcut)
ARGUMENTS = (
    "key name value prefix node ttl_s author reason expect_revision consistency changes client sender recipient "
    "instance limit token_id host port confirm every_node since deadline machine reads command"
).split()


def seeds() -> Iterable[bytes]:
    for number in range(len(METHODS)):
        yield bytes([0, number, 1, 0, 6, 3])
    for method in METHODS:  # This fails in CI already if the fake node lacks a new call.
        yield b"\x01" + pack([1, method, {}, None])
    yield b"\x01" + pack([1, "config.set", {"key": "a/b", "value": [1, {"x": 2.5}], "reason": "r"}, None])
    yield b"\x01" + pack([1, "greylist.explain", {"client": "192.0.2.1", "sender": "a@b", "recipient": "c@d"}, None])
    yield b"\x01" + pack([1, "members.invite", {"name": "mx2.example.org", "ttl_s": 60}, None])
    yield b"\x01" + pack([1, "query", {"machine": "lease", "reads": [["leases", b"a"]]}, None])
    yield b"\x01" + pack([1, "objects.read", {"machine": "jobs", "version": 1, "request": ["get", {}]}, None])
    yield b"\x01" + pack([1, "\u0000", {"": b""}, None])


def run(data: bytes) -> None:
    """Every request has an answer that fits a frame, and a caller reads it back."""
    source = Source(data)
    for _ in range(1 if source.flag() else 4):
        body = source.rest() if source.data[:1] and source.data[0] & 1 else pack(_request(source))
        kind, value = _answer(body)
        number, again, said = protocol.answer(unpack(protocol.packed_answer(1, kind, value)))
        assert number == 1
        assert again in (kind, protocol.ERROR)
        if again == protocol.ERROR:
            assert str(protocol.revive(said))
        if not source.more:
            break


def _request(source: Source) -> Any:
    chosen = {source.choice(ARGUMENTS): source.value() for _ in range(source.below(5))}
    return source.spoilt([1, source.spoilt(source.choice(METHODS), 32), source.spoilt(chosen), None], 32)


def _answer(body: bytes) -> tuple[int, Any]:
    node = LocalNode()
    node.held.set()
    control = make_control_server(node, "unused")
    of_root = cast(ClientConnection, SimpleNamespace(user=0))
    try:
        asked = protocol.request(unpack(body))
        if asked.method == "backups.schedule":  # It would create any folder that the input names.
            return protocol.VALUE, None
        work = control._bind(control._find(asked), asked, of_root)
        if asked.method != "propose":
            result = control._run(asked.method, work)
            if asyncio.iscoroutine(result):  # The server awaits such a call in its event loop.
                result = control._run(asked.method, partial(asyncio.run, result))
            return protocol.VALUE, plain(result)
        results: list[tuple[Any, RaftclusterError | None]] = []
        control._run(asked.method, lambda: work()(lambda *result: results.append(result)))
        value, failure = results[0]
        return (protocol.VALUE, value) if failure is None else (protocol.ERROR, protocol.describe(failure))
    except RaftclusterError as error:
        return protocol.ERROR, protocol.describe(error)
