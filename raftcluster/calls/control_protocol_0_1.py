"""The protocol of the control socket in the earliest build of 0.1, kept for its clients. This module is pure.

During a package upgrade, commands of one release reach a node of the other, so nodes and clients both still support it.

A frame contains one msgpack value: the request `[call, arguments]`, or an answer `[kind, value]`. Each connection
carries one call.
"""

from __future__ import annotations

from typing import Final

from raftcluster.calls.protocol import CANCEL, MORE, framed, packed_answer
from raftcluster.codec import Value, pack, unpack

KINDS: Final = ["value", "error", "item", "end"]
"""The index is the kind in `protocol`."""


def is_request(messages: list[Value]) -> bool:
    """Return True for a client's first frame in this protocol."""
    return len(messages) == 2 and type(messages[0]) is str and type(messages[1]) is dict


def is_answer(messages: list[Value]) -> bool:
    """Return True for a node's frame in this protocol."""
    return len(messages) == 2 and messages[0] in KINDS


def request(packed: bytes) -> bytes:
    """Return the frame for a message of `protocol.packed_request`, or no bytes if this protocol lacks it."""
    _, method, arguments, _ = unpack(packed)
    return b"" if method in (MORE, CANCEL) else framed(pack([method, arguments]))


def answer(number: int, kind: int, value: Value, frame_bytes: int) -> bytes:
    """Return the frame for an answer."""
    _, kind, value = unpack(packed_answer(number, kind, value, frame_bytes))
    return framed(pack([KINDS[kind], value]))
