"""Decodes a client's large frames without holding up other clients.

One byte of msgpack can encode an empty list, which takes 70 bytes and 0.4 us to build, so decoding a 10 MiB frame could
take 770 MB and 4 s. A large frame is therefore decoded on a separate thread. The decoder lets other threads run between
containers, and gives up after `FRAME_CONTAINERS` containers unless the call is exempt from that limit.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.calls.protocol import WORKER_MESSAGES, CallRequest, request
from raftcluster.codec import ContainerBudget, TooManyContainers, Value
from raftcluster.errors import FrameError, RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.machines.machine_parts import rejected

LARGE_FRAME_BYTES: Final = limits.WORKER_FRAME_BYTES // 4
"""Size above which a frame counts as large. Clients put only one message in such a frame."""
FRAME_CONTAINERS: Final = LARGE_FRAME_BYTES
"""Maximum number of lists and dicts in a frame, unless its only call is exempt (see `decode`).

Only a large frame can exceed the limit.
"""


class LargeFrame(NamedTuple):
    """The messages of a large frame."""

    messages: list[Value]
    has_surrogates: bool = False
    """True if a message's arguments arrived in `codec.pack_with_surrogates` format. They are already unpacked."""


class RefusedCall(NamedTuple):
    """A call that was alone in its frame and is refused with `error`. The connection remains usable."""

    number: int
    error: RaftclusterError


def decode(body: bytes, takes_any_size: Callable[[str], bool]) -> LargeFrame | RefusedCall:
    """Decode a frame, and return its messages.

    If the frame has a single call whose arguments are undecodable surrogate data or exceed `FRAME_CONTAINERS`, return a
    `RefusedCall` instead. Raises `FrameError` for any other frame that is malformed or exceeds the limit.

    `takes_any_size(name)` returns whether a call is exempt from `FRAME_CONTAINERS` when it is alone in its frame.
    """
    call = _only_call(body)
    budget = ContainerBudget(None if call is not None and takes_any_size(call.method) else FRAME_CONTAINERS)
    try:
        messages = codec.unpack_within(body, budget)
        if type(messages) is not list or len(messages) > WORKER_MESSAGES:
            raise FrameError("a malformed frame", subject="frame")
        wrapped = [each for each in messages if type(each) is list and len(each) == 4 and type(each[2]) is bytes]
        for message in wrapped:
            try:
                message[2] = codec.unpack_within(message[2], budget, has_surrogates=True)
            except FrameError as error:
                if call is None or isinstance(error, TooManyContainers):
                    raise
                return RefusedCall(call.number, error)
        return LargeFrame(messages, bool(wrapped))
    except TooManyContainers:
        if call is None:
            raise
    text = f"the arguments of {call.method:.80} have more than {FRAME_CONTAINERS} lists and dicts"
    code = "value-too-large" if call.method.startswith("config.") else "too-large"  # The call's own error code.
    return RefusedCall(call.number, rejected(code, text, subject=call.method[:80], remedy="send less at once"))


def _only_call(body: bytes) -> CallRequest | None:
    """Return a request with only the call's number and name if the frame has exactly one message, or else None."""
    try:
        return request([*codec.unpack_head(body, lengths=(1, 4), scalars=2), None, None])
    except FrameError:
        return None
