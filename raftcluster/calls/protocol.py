"""The wire protocol of the control and worker sockets, between a node and other processes on its host.

This module is pure.

A frame is a length (4 bytes, big endian) followed by a msgpack array of messages. Messages that are ready at the same
time share a frame.

    client   [number, call, arguments, request id]      a call or a stream
             [number, call, [arguments], None]          a call that has a `Shortcut`
             [number, call, [*columns, seconds], None]  a list call
             [number, "more", count, None]              the number of items read from a stream since the last "more"
             [number, "cancel", None, None]             end a stream
             [1, "hello", minor, None]                  the client's release, for nodes since 0.5; it has no answer
    node     [number, kind, value]                      kind: VALUE, ERROR, ITEM or END
             [number, BEGUN, index]                     this call and all later ones begin after this index of the log
             [number, PART or LAST_PART, bytes]         a part of a packed message that exceeds a frame
             [0, ITEM, {...}]                           facts about the node: at first, and when they change
             [0, ERROR, {..., "facts": {...}}]          a refusal; it has "facts" unless it is a `MissingPrivilege`

Since 0.5, a node accepts frames of up to `limits.REQUEST_FRAME_BYTES`. Its answers to a worker are limited to
`limits.WORKER_FRAME_BYTES`, or to `limits.FRAME_BYTES` after a "hello".

Since 0.6, a node sends BEGUN before it executes a call that has a request id, if the client's "hello" is also from 0.6
or later. It does so for the first such call on a connection, and then at most once a second. A worker that retries a
call appends the index of its first attempt to the request id, as 8 bytes. If the cluster has discarded results since
that index and has no result for the id, the command is not executed, and its outcome is unknown.

Since 0.7, clients of the control socket say "hello" too. A client whose "hello" is from 0.7 or later receives answers
of any size, in parts, between which other calls may be answered. An empty PART says that the node is still reading a
long listing. Such a client also sends "more" whenever it has read all items that have arrived, which lets the node
limit a stream's unread bytes. Watches and older clients send it only after 32 items.

Since 1.0, a list call stands for up to `LIST_ITEMS` calls that have a `Shortcut` and the same timeout, which is their
last argument. Each of their other arguments is sent as a column. The node answers the items as they finish, with ITEM
messages and a final VALUE. Each holds rows of `[places, kind, value]`: the indexes of the items that have the same
answer, and that answer. An ERROR applies to all items that have no answer yet.

A string with surrogates, such as an 8-bit address, is not valid msgpack. Arguments that contain one are sent as the
bytes of `codec.pack_with_surrogates`. A client that has done so may also receive values in that format, with WRAPPED
added to their kind.

The client chooses the call numbers, starting at 1, and uses each only once per connection. Answers may arrive in any
order. The client's first frame contains no messages. The control socket answers it with the node's facts, while the
worker socket sends them unprompted.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import NoneType
from typing import Any, Final, NamedTuple

from raftcluster import codec, errors
from raftcluster.codec import Value
from raftcluster.errors import FrameError, RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.retries.request_ids import ID_BYTES

WORKER_MESSAGES: Final = 1_024
"""Maximum number of messages in a frame, in either direction and on any of the node's sockets."""
LIST_ITEMS: Final = 1_024
"""Maximum number of items in a list call. The node starts them in one go, while its other clients wait."""

VERSION: Final = 2
LENGTH_BYTES: Final = 4
VALUE, ERROR, ITEM, END, BEGUN, PART, LAST_PART = range(7)
INDEX_BYTES: Final = 8
MINOR_0_6: Final = 5
"""The `minor` of release 0.6.

From that release on, a retry includes the log index at which the call's first attempt started.
"""
MINOR_0_7: Final = 6
"""The `minor` of release 0.7, which added answers in parts and flow control in bytes."""
WRAPPED: Final = 16
MORE: Final = "more"
CANCEL: Final = "cancel"
HELLO: Final = "hello"
ERRORS: Final = {
    each.__name__: each
    for each in vars(errors).values()
    if isinstance(each, type) and issubclass(each, RaftclusterError)
}
_SUBCLASSES: Final = (errors.InProgress, errors.TryAgain)
"""The error classes that clients up to 0.6 do not know, and would raise as a plain `RaftclusterError`."""
_SEND_LESS: Final = "send less at once, or make the call in the node's own process"
_SCALARS: Final = frozenset((str, bytes, int, float, bool, NoneType))


class CallRequest(NamedTuple):
    """A client's message."""

    number: int
    method: str
    arguments: Any
    id: bytes | None


class ListAnswer(NamedTuple):
    """The answer that some items of a list call share. The value of an ERROR is the exception."""

    places: Sequence[int]
    kind: int
    value: Value


class FrameReader:
    """Splits a byte stream into frames."""

    def __init__(self, limit: int = limits.WORKER_FRAME_BYTES) -> None:
        self._buffer = bytearray()
        self._limit = limit
        self.size = 0
        """The length of the frame that `next` just returned or is waiting for, or 0 if it is not known yet."""

    @property
    def is_unfinished(self) -> bool:
        """True if part of a frame has arrived. Meaningful only after `next` has returned None."""
        return bool(self._buffer)

    def feed(self, data: bytes | memoryview) -> None:
        """Add received bytes."""
        self._buffer += data

    def next(self) -> list[Value] | None:
        """Return the messages of the next complete frame, or None. After a `FrameError` the stream is unusable."""
        buffer = self._buffer
        if len(buffer) < LENGTH_BYTES:
            self.size = 0
            return None
        size = int.from_bytes(buffer[:LENGTH_BYTES], "big")
        if size > self._limit:
            raise FrameError(f"{size} bytes where at most {self._limit} are allowed", subject="frame")
        self.size = size
        end = LENGTH_BYTES + size
        if len(buffer) < end:
            return None
        messages = codec.unpack(bytes(memoryview(buffer)[LENGTH_BYTES:end]), limit_bytes=self._limit)
        del buffer[:end]
        if type(messages) is not list or len(messages) > WORKER_MESSAGES:
            raise FrameError("a malformed frame", subject="frame")
        return messages

    def take_awaited(self) -> bytes | None:
        """Remove the frame that `next` was waiting for and return it still packed, or None if it is incomplete."""
        end = LENGTH_BYTES + self.size
        if len(self._buffer) < end:
            return None
        body = bytes(memoryview(self._buffer)[LENGTH_BYTES:end])
        del self._buffer[:end]
        self.size = 0
        return body


def frames(packed: Iterable[bytes]) -> Iterator[bytes]:
    """Yield frames that contain the packed messages, in order.

    Messages share a frame up to a count of `WORKER_MESSAGES`, and up to a quarter of `limits.WORKER_FRAME_BYTES` in
    total. A larger message gets its own frame.
    """
    packed = list(packed)
    if 0 < len(packed) <= WORKER_MESSAGES and sum(map(len, packed)) <= limits.WORKER_FRAME_BYTES // 4:
        yield framed(codec.join(packed))
        return
    batch = list[bytes]()
    size = 0
    for each in packed:
        if batch and (size + len(each) > limits.WORKER_FRAME_BYTES // 4 or len(batch) == WORKER_MESSAGES):
            yield framed(codec.join(batch))
            batch = []
            size = 0
        batch.append(each)
        size += len(each)
    if batch:
        yield framed(codec.join(batch))


def frame_of_one(packed: bytes) -> bytes:
    """Return the frame for a single packed message. Cheaper than `frames`."""
    return framed(b"\x91" + packed)  # The msgpack header of a one-item array.


def framed(body: bytes) -> bytes:
    """Return `body` prefixed with its length."""
    return len(body).to_bytes(LENGTH_BYTES, "big") + body


OPENING: Final = framed(codec.join([]))
"""A client's first frame."""


def packed_request(
    number: int,
    method: str,
    arguments: Value,
    ident: bytes | None,
    frame_bytes: int = limits.WORKER_FRAME_BYTES,
    is_plain: bool = False,
) -> bytes:
    """Pack a client's message. With `is_plain`, the caller guarantees that the arguments are plain values.

    Raises `FrameError` if the message is too large or is not a plain value.
    """
    try:
        packed = _packed([number, method, arguments, ident], frame_bytes)
    except _HasSurrogates:
        wrapped = _packed(arguments, frame_bytes, codec.pack_with_surrogates)
        return _packed([number, method, wrapped, ident], frame_bytes)
    # Check this here, or the node would close the connection and fail the calls of all threads.
    if not is_plain and not codec.is_readable(codec.join([packed])):
        raise FrameError(f"an argument of {method} is not a plain value", subject="frame", remedy=codec.PLAIN)
    return packed


def packed_answer(
    number: int, kind: int, value: Value, frame_bytes: int = limits.WORKER_FRAME_BYTES, *, may_wrap: bool = False
) -> bytes:
    """Pack a node's message. If it is too large or is not a plain value, return a packed ERROR instead."""
    try:
        try:
            return _packed([number, kind, value], frame_bytes)
        except _HasSurrogates:
            if not may_wrap:
                raise
            wrapped = _packed(value, frame_bytes, codec.pack_with_surrogates)
            return _packed([number, kind + WRAPPED, wrapped], frame_bytes)
    except FrameError as error:
        if error.remedy == _SEND_LESS:
            error.remedy = "upgrade this client: since release 0.7, an answer may have any size"
        return codec.pack([number, ERROR, describe(error)])


def packed_result(number: int, value: bytes) -> bytes:
    """Return a VALUE message for an already packed result. This lets many calls share a result that is packed once."""
    return codec.pack((number, VALUE, None))[:-1] + value  # None is one byte.


def request(message: Value) -> CallRequest:
    """Parse a client's message. Raises `FrameError`."""
    if type(message) is list and len(message) == 4:
        number, method, _, ident = message
        if (
            type(number) is int
            and 0 < number < 2**63
            and type(method) is str
            and (ident is None or type(ident) is bytes)
        ):
            return tuple.__new__(CallRequest, message)  # This costs half as much as the constructor.
    raise FrameError("a malformed message", subject="frame")


def repeated_id(ident: bytes, first_index: int) -> bytes:
    """Return the request id for a retry: `ident`, followed by the log index at which the first attempt started."""
    return ident + first_index.to_bytes(INDEX_BYTES, "big")


def split_id(sent: bytes | None) -> tuple[bytes | None, int | None]:
    """Return a message's request id and, if the message is a retry, the index of the call's first attempt."""
    if sent is None or len(sent) != ID_BYTES + INDEX_BYTES:
        return sent, None
    return sent[:ID_BYTES], int.from_bytes(sent[ID_BYTES:], "big")


def answer(message: Value) -> tuple[int, int, Value]:
    """Return the number, kind and value of a node's message. Raises `FrameError`."""
    if type(message) is list and len(message) == 3:
        number, kind, value = message
        if type(number) is int and type(kind) is int and VALUE <= kind <= END:
            return number, kind, value
        if type(number) is int and type(kind) is int and VALUE <= kind - WRAPPED <= END and type(value) is bytes:
            return number, kind - WRAPPED, codec.unpack_with_surrogates(value)
        if type(number) is int and number > 0 and kind == BEGUN and type(value) is int and value >= 0:
            return number, BEGUN, value
        if type(number) is int and number > 0 and kind in (PART, LAST_PART) and type(value) is bytes:
            return number, kind, value
    raise FrameError("a malformed message", subject="frame")


def list_answers(rows: Value) -> list[ListAnswer]:
    """Parse the value of a node's answer to a list call. Raises `FrameError`."""
    try:
        return [ListAnswer(places, kind, revive(value) if kind == ERROR else value) for places, kind, value in rows]
    except (TypeError, ValueError) as error:
        raise FrameError("a malformed answer to a list", subject="frame") from error


def lone_value(data: bytes, number: int) -> tuple[int, Value] | None:
    """Return `(VALUE, value)` if `data` is exactly one frame that holds nothing but the result of call `number`.

    Otherwise, return None.
    """
    if int.from_bytes(data[:LENGTH_BYTES], "big") != len(data) - LENGTH_BYTES:
        return None
    try:
        ((answered, kind, value),) = codec.unpack(data[LENGTH_BYTES:])
    except (FrameError, TypeError, ValueError):
        return None
    return (VALUE, value) if answered == number and kind == VALUE else None


class _HasSurrogates(FrameError):
    """A value contains a string with surrogates, so it cannot be packed in the usual way."""


def _packed(message: Value, frame_bytes: int, pack: Callable[[Value], bytes] = codec.pack) -> bytes:
    try:
        packed = pack(message)
    except UnicodeEncodeError as error:
        raise _HasSurrogates(f"not serializable: {error}", subject="frame", remedy="use plain values") from error
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise FrameError(f"not serializable: {error}", subject="frame", remedy="use plain values") from error
    if len(packed) > frame_bytes - 16:
        raise FrameError(f"{len(packed)} bytes, a frame has at most {frame_bytes}", subject="frame", remedy=_SEND_LESS)
    return packed


def plain(value: object) -> Value:
    """Convert `value` for msgpack: records become dicts, sequences become lists, and sets become sorted lists."""
    if type(value) in _SCALARS:
        return value
    if type(value) is list:  # Fast path: checks have to wait while long pages of records are converted.
        return [each if type(each) in _SCALARS else plain(each) for each in value]
    if type(value) is dict and _SCALARS.issuperset(map(type, value)):
        return {key: each if type(each) in _SCALARS else plain(each) for key, each in value.items()}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if callable(named := getattr(value, "_asdict", None)):
        return plain(named())
    if isinstance(value, Mapping):
        return {plain(key): plain(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [plain(each) for each in value]
    if isinstance(value, set | frozenset):
        return sorted(plain(each) for each in value)
    return value


def describe(error: RaftclusterError) -> Value:
    """Serialize an error. Its class is sent as the nearest one that `raftcluster.errors` defines.

    If older clients do not know that class, it is sent as `subclass`, which they ignore, and its base as `class`.
    """
    known = next(each for each in type(error).__mro__ if ERRORS.get(each.__name__) is each)
    if known in _SUBCLASSES:
        return {"class": known.__bases__[0].__name__, "subclass": known.__name__, **error.as_dict()}
    return {"class": known.__name__, **error.as_dict()}


def revive(described: Value) -> RaftclusterError:
    """Rebuild an error from the result of `describe`. Raises `FrameError`."""
    if not isinstance(described, dict) or not isinstance(described.get("message"), str):
        raise FrameError("a malformed error", subject="frame")
    kind = ERRORS.get(str(described.get("subclass"))) or ERRORS.get(str(described.get("class")), RaftclusterError)
    error = kind(
        described["message"], subject=str(described.get("subject", "")), remedy=str(described.get("remedy", ""))
    )
    error.code = str(described.get("code", kind.code))
    return error
