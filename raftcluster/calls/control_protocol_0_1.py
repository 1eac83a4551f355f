"""The control socket protocol of the earliest build of 0.1, kept for compatibility. This module is pure.

During a package upgrade, the command-line tool of one release talks to a node of another release, so both nodes and
clients still support this protocol.

A frame contains one msgpack value: the request `[call, arguments]`, or an answer `[kind, value]`. Each connection
carries one call.
"""

from __future__ import annotations

from typing import Final

from raftcluster.calls.protocol import CANCEL, MORE, framed, packed_answer
from raftcluster.codec import Value, pack, unpack

KINDS: Final = ["value", "error", "item", "end"]
"""The names of the answer kinds, indexed by their numbers in `protocol`."""


def is_request(messages: list[Value]) -> bool:
    """Return True if a client's first frame uses the 0.1 protocol."""
    return len(messages) == 2 and type(messages[0]) is str and type(messages[1]) is dict


def is_answer(messages: list[Value]) -> bool:
    """Return True if a node's frame uses the 0.1 protocol."""
    return len(messages) == 2 and messages[0] in KINDS


def request(packed: bytes) -> bytes:
    """Convert a message from `protocol.packed_request` to a 0.1 frame, or to `b""` if 0.1 has no equivalent."""
    _, method, arguments, _ = unpack(packed)
    return b"" if method in (MORE, CANCEL) else framed(pack([method, arguments]))


def answer(number: int, kind: int, value: Value, frame_bytes: int) -> bytes:
    """Return the 0.1 frame for an answer."""
    _, kind, value = unpack(packed_answer(number, kind, value, frame_bytes))
    return framed(pack([KINDS[kind], value]))
