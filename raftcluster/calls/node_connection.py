"""The client's side of a connection to a node.

One thread runs an asyncio loop with the connection. Callers on any thread put their calls into a mailbox; calls that
are ready at the same time share a write. A call waits here for its answer, its deadline, or, while the node is down,
for its patience. A worker's connection is made again whenever it is lost. Calls that change nothing or carry a request
id are then repeated; the outcome of the others is unknown. A command's connection is made once.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable
from contextvars import Context
from itertools import count
from typing import Final, NamedTuple

from raftcluster.calls import absent_node, control_protocol_0_1
from raftcluster.calls.call import Call
from raftcluster.calls.connection_loop import loop_for_connection
from raftcluster.calls.protocol import (
    CANCEL,
    ERROR,
    ITEM,
    OPENING,
    VERSION,
    FrameReader,
    answer,
    frames,
    packed_request,
    revive,
)
from raftcluster.calls.releases import MINOR, NodeTooOld, for_older_node
from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import (
    FrameError,
    MissingPrivilege,
    NotRunning,
    OutcomeUnknown,
    RaftclusterError,
    Rejected,
    Unavailable,
)
from raftcluster.internal import limits
from raftcluster.internal.confinement import refuse_waiting
from raftcluster.internal.waiting.aio import Followers, Mailbox, Receiver, release_in_forks
from raftcluster.internal.waiting.flags import Flag
from raftcluster.internal.waiting.wakes import TaskWake

log = logging.getLogger("raftcluster.workers")

SWEEP_SECONDS: Final = 0.02
GRACE_SECONDS: Final = 1.0
"""A caller gives up this long after its deadline if the connection's thread is held up, as by a callback."""
RECONNECT_SECONDS: Final = (0.02, 1.0)
"""The first pause between two attempts, and the longest."""

OnAnswer = Callable[[int, Value], None]
"""Gets the kind and the value of an answer. The value of an ERROR is the exception.

It is called on the connection's thread, so it must not block.
"""
_Result = tuple["asyncio.Future[tuple[int, Value]]", tuple[int, Value]]


class Disconnected(OutcomeUnknown):
    """The connection was lost; the node may have executed the call."""


class OutgoingCall(NamedTuple):
    """A call with its limits."""

    call: Call
    arguments: Value
    id: bytes | None
    """The request id."""
    seconds: float
    """Its deadline, from now. A stream has this long for each item."""
    patience: float
    """The time for which it waits for a node that is down."""


class _PendingCall:
    """A call without an answer."""

    __slots__ = ("call", "deadline", "is_sent", "number", "on_answer", "packed", "patience", "seconds", "since")

    def __init__(self, number: int, outgoing: OutgoingCall, packed: bytes, on_answer: OnAnswer, now: float) -> None:
        self.number = number
        self.call = outgoing.call
        self.packed = packed
        self.on_answer = on_answer
        self.since = now
        self.seconds = outgoing.seconds
        self.deadline = now + outgoing.seconds
        self.patience = outgoing.patience
        self.is_sent = False


class NodeConnection:
    """A connection to a node. Any thread may call the methods up to `drop`; its own thread calls the others."""

    def __init__(self, path: str, *, reconnects: bool, frame_bytes: int) -> None:
        self.path = path
        self.reconnects = reconnects
        self.frame_bytes = frame_bytes
        self.about: dict[str, Value] | None = None
        """The latest facts about the node."""
        self.closed = False
        self._results: dict[asyncio.AbstractEventLoop, list[_Result]] = {}
        """Results for the event loops of callers, which are woken once for all of them."""
        self._has_facts = Flag()
        self._tasks_without_facts = Followers()
        self._numbers = count(1)
        self._pending: dict[int, _PendingCall] = {}
        self._out: list[bytes] = []
        self._transport: asyncio.Transport | None = None
        self._minor = 0
        """The number of the node's release: see `releases`."""
        self._is_0_1 = False
        """The node runs the earliest build of 0.1: see `control_protocol_0_1`."""
        self._failure: RaftclusterError | None = None
        """The reason why there is no connection."""
        self._closing = threading.Lock()
        """Held while a call is put into the mailbox, so that `close` fails every call that is in it."""
        self._thread = loop_for_connection()
        self._clock = time.monotonic
        self._down_since = self._clock()
        self._mailbox = Mailbox(self._thread.loop, self._take, self._write)
        self._thread.loop.call_soon_threadsafe(self._start, context=Context())  # Callbacks are outside of `once`.

    def send(self, outgoing: OutgoingCall, on_answer: OnAnswer) -> int:
        """Make a call, and return its number. `on_answer` gets the answer. Raises `FrameError` or `Unavailable`."""
        self.check_room(1)
        number = next(self._numbers)
        call = outgoing.call
        is_plain = call.shortcut is not None and call.shortcut.is_valid(outgoing.arguments)
        packed = packed_request(number, call.name, outgoing.arguments, outgoing.id, self.frame_bytes, is_plain)
        pending = _PendingCall(number, outgoing, packed, on_answer, self._clock())
        with self._closing:
            if self.closed:
                raise Unavailable("the worker's connection is closed", subject=self.path)
            self._mailbox.put(pending)
        return number

    def wait(self, outgoing: OutgoingCall) -> tuple[int, Value]:
        """Make a call and wait for the answer: its kind and value. Raises as `send` and `check_may_wait` do."""
        self.check_may_wait()
        answers: list[tuple[int, Value]] = []
        waiting = threading.Lock()  # gevent may have replaced this class since the import.
        waiting.acquire()

        def on_answer(kind: int, value: Value) -> None:
            answers.append((kind, value))
            if len(answers) == 1:
                waiting.release()

        self.send(outgoing, on_answer)
        if waiting.acquire(True, min(max(0.0, outgoing.seconds) + GRACE_SECONDS, threading.TIMEOUT_MAX / 2)):
            return answers[0]
        return ERROR, self.overdue_error(outgoing.call)

    def overdue_error(self, call: Call) -> RaftclusterError:
        """Return the error for a call that the connection's thread has not even timed out."""
        kind = Unavailable if call.is_read_only else OutcomeUnknown
        remedy = "a callback on the connection's thread must not block"
        return kind(f"{call.name}: no answer came in time", subject=self.path, remedy=remedy)

    async def await_(self, outgoing: OutgoingCall) -> tuple[int, Value]:
        """Do as `wait` does, from asyncio."""
        refuse_waiting()
        loop = asyncio.get_running_loop()
        future: asyncio.Future[tuple[int, Value]] = loop.create_future()

        def on_answer(kind: int, value: Value) -> None:
            self._results.setdefault(loop, []).append((future, (kind, value)))

        self.send(outgoing, on_answer)
        return await future

    def check_room(self, calls: int) -> None:
        """Raises `Unavailable` if these calls do not fit beside the pending ones, `Rejected` if they never would."""
        if len(self._pending) + calls <= limits.WORKER_PENDING:
            return
        if calls > limits.WORKER_PENDING:
            remedy = f"send at most {limits.WORKER_PENDING} at a time"
            raise Rejected(f"{calls} checks are too many for a worker", subject="mails", remedy=remedy)
        raise Unavailable(f"{len(self._pending)} calls are pending", subject=self.path, remedy="wait for some")

    def check_may_wait(self) -> None:
        """Raises `Rejected` in a command or read, and on the connection's own thread, which would wait for itself."""
        refuse_waiting()
        if self._thread.is_current():
            raise Rejected(
                "a callback on the connection's thread must not wait", subject="thread", remedy="use another thread"
            )

    def notify(self, number: int, method: str, arguments: Value) -> None:
        """Send a message without an answer about an earlier call."""
        self._mailbox.put(number, packed_request(number, method, arguments, None), method == CANCEL)

    def wait_about(self, seconds: float) -> dict[str, Value]:
        """Return the facts about the node. Raises `NotRunning` or `MissingPrivilege` if none come within `seconds`."""
        if not self._has_facts.is_set():
            refuse_waiting()
            self._has_facts.wait(seconds)
        if self.about is None:
            raise self._no_connection()
        return self.about

    async def await_about(self, seconds: float) -> dict[str, Value]:
        """Do as `wait_about` does, from asyncio."""
        if self.about is None:
            wake = self._tasks_without_facts.add(TaskWake())
            if not self._has_facts.is_set():
                await wake.wait(seconds)
        return self.wait_about(0)

    @property
    def is_older(self) -> bool:
        """True if the node's version is older than this process's."""
        return self._minor < MINOR

    def close(self) -> None:
        """Disconnect, so that pending calls fail. Calling it again does nothing."""
        if self._set_closed():
            self._thread.run(self._end())
            self._thread.close()

    def drop(self) -> None:
        """Do as `close` does, without waiting."""
        if self._set_closed():
            self._thread.end(self._end())

    def _set_closed(self) -> bool:
        with self._closing:
            was_closed = self.closed
            self.closed = True
        return not was_closed

    # ---- The connection's thread

    def _start(self) -> None:
        loop = asyncio.get_running_loop()
        self._has_pending = asyncio.Event()
        self._tasks = [loop.create_task(self._connect()), loop.create_task(self._sweep())]

    async def _end(self) -> None:
        for task in self._tasks:
            task.cancel()
        self._fail_all("the worker's connection was closed")

    def _fail_all(self, text: str) -> None:
        for each in list(self._pending.values()):
            self._answer(each, ERROR, self._error(each, text))
        self._wake_loops()

    def _take(self, first: _PendingCall | int, packed: bytes = b"", cancel: bool = False) -> None:
        """Take a call, or the arguments of `notify`, from the mailbox."""
        if isinstance(first, int):
            if cancel:
                self._pending.pop(first, None)
            self._out.append(packed)
            return
        self._has_pending.set()
        self._pending[first.number] = first
        if self._transport is not None:
            self._send(first)
        elif not self.reconnects and self._failure is not None:
            self._fail_all("")

    def _send(self, pending: _PendingCall) -> None:
        """Add a call to the next write, in the form that the node's release takes."""
        packed = pending.packed
        if self._minor < MINOR and pending.call.shortcut is None:
            number, name, arguments, ident = unpack(packed, limit_bytes=len(packed))
            try:
                packed = pack([number, name, for_older_node(self._minor, name, arguments), ident])
            except NodeTooOld as error:
                self._answer(pending, ERROR, error)
                self._wake_loops()
                return
        pending.is_sent = True
        self._out.append(packed)

    def _write(self) -> None:
        out = self._out
        self._out = []
        if out and self._transport is not None and not self._transport.is_closing():
            self._transport.writelines(list(map(control_protocol_0_1.request, out) if self._is_0_1 else frames(out)))

    async def _connect(self) -> None:
        """Keep a connection, or make one."""
        loop = asyncio.get_running_loop()
        pause = RECONNECT_SECONDS[0]
        while True:
            try:
                transport, protocol = await loop.create_unix_connection(lambda: _Protocol(self), self.path)
            except OSError as error:
                self._failure = _refusal(error, self.path, is_worker=self.reconnects)
            else:
                pause = RECONNECT_SECONDS[0]
                try:
                    if await protocol.lost:
                        continue
                finally:
                    transport.abort()
            if not self.reconnects:
                self._failure = self._no_connection()
                self._fail_all("the node has disconnected")
                return
            await asyncio.sleep(pause)
            pause = min(2 * pause, RECONNECT_SECONDS[1])

    async def _sweep(self) -> None:
        """Fail overdue calls. Sleeps while none can become overdue, as when there are only streams."""
        while True:
            if not any(map(self._can_expire, self._pending.values())):
                self._has_pending.clear()
                await self._has_pending.wait()
            await asyncio.sleep(SWEEP_SECONDS)
            now = self._clock()
            for each in list(self._pending.values()):
                if now >= each.deadline:
                    self._answer(each, ERROR, self._time_out(each))
                elif self._transport is None and now >= max(each.since, self._down_since) + each.patience:
                    self._answer(each, ERROR, self._error(each, "the node is down"))
            self._wake_loops()

    def _time_out(self, pending: _PendingCall) -> RaftclusterError:
        """Return the error for a call whose deadline has passed. Unlike `Disconnected`, it ends a stream for good."""
        error = self._error(pending, "no answer came in time")
        if pending.call.is_stream and isinstance(error, Disconnected):
            return Unavailable(error.message, subject=self.path, remedy="ask again")
        return error

    def _can_expire(self, pending: _PendingCall) -> bool:
        return pending.deadline < math.inf or (self._transport is None and pending.patience < math.inf)

    def _error(self, pending: _PendingCall, text: str) -> RaftclusterError:
        """Return the error for a call that has got no answer."""
        call = pending.call
        if not pending.is_sent and self._transport is None and not self.closed:
            return self._no_connection()
        if not pending.is_sent or (call.is_read_only and self.reconnects and not call.is_stream):
            return Unavailable(f"{call.name}: {text}", subject=self.path, remedy="ask again")
        remedy = "look at `raftcluster status` before you repeat it"
        return Disconnected(f"{call.name}: {text}", subject=self.path, remedy=remedy)

    def _no_connection(self) -> RaftclusterError:
        return self._failure or _not_running(self.path, is_worker=self.reconnects)

    def _answer(self, pending: _PendingCall, kind: int, value: Value) -> None:
        if kind == ITEM:
            pending.deadline = self._clock() + pending.seconds
        else:
            self._pending.pop(pending.number, None)
        try:
            pending.on_answer(kind, value)
        except Exception:  # Other callers need this connection, too.
            log.exception("a caller's callback failed")

    def _wake_loops(self) -> None:
        if self._results:
            results = self._results
            self._results = {}
            for loop, each in results.items():
                with contextlib.suppress(RuntimeError):  # A closed loop has no waiting callers.
                    loop.call_soon_threadsafe(_set_results, each)

    # ---- For the protocol

    def on_connected(self, transport: asyncio.Transport) -> None:
        """Open the conversation. The node sends its facts first."""
        if self._is_0_1:
            self._use(transport)
        else:
            transport.write(OPENING)

    def on_disconnected(self, transport: asyncio.BaseTransport | None) -> bool:
        """Fail the calls that cannot be repeated. Return True if the next connection is to be made at once."""
        if transport is not self._transport:
            return self._is_0_1
        self._transport = None
        self._down_since = self._clock()
        for each in list(self._pending.values()):
            if each.is_sent and (each.call.is_stream or not each.call.repeatable):
                self._answer(each, ERROR, self._error(each, "the node has disconnected"))
        self._wake_loops()
        return False

    def on_frame(self, transport: asyncio.Transport, messages: list[Value]) -> None:
        """Pass on the answers in a frame. Raises `FrameError` for a malformed one."""
        if self._is_0_1 and control_protocol_0_1.is_answer(messages):
            kind = control_protocol_0_1.KINDS.index(messages[0])
            value = messages[1]
            messages = [[number, kind, value] for number in [*self._pending][:1]]
        elif not self.reconnects and self.about is None and control_protocol_0_1.is_answer(messages):
            self._is_0_1 = True  # The node did not understand `OPENING`, so connect again and use its protocol.
            transport.abort()
            return
        self._mailbox.hold()  # Callbacks often make the next calls.
        try:
            self._on_messages(transport, messages)
        finally:
            self._wake_loops()
            self._mailbox.drain()

    def _on_messages(self, transport: asyncio.Transport, messages: list[Value]) -> None:
        for each in messages:
            number, kind, value = answer(each)
            if kind == ERROR:
                value = revive(value)
            if number:
                if (pending := self._pending.get(number)) is not None:
                    self._answer(pending, kind, value)
            elif kind == ERROR:
                self._failure = value
                transport.abort()
            else:
                self._on_facts(transport, value)

    def _on_facts(self, transport: asyncio.Transport, about: Value) -> None:
        if not isinstance(about, dict) or about.get("version") != VERSION:
            text = "the node has an incompatible version"
            self._failure = Rejected(text, subject=self.path, remedy="restart this process")
            transport.abort()
            return
        self._minor = about["minor"] if type(about.get("minor")) is int else 0
        self.about = about
        self._has_facts.set()
        self._tasks_without_facts.signal()
        if self._transport is None:
            self._use(transport)

    def _use(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._failure = None
        for each in list(self._pending.values()):
            self._send(each)
        self._write()


class _Protocol(Receiver):
    """Reads the node's frames."""

    def __init__(self, connection: NodeConnection) -> None:
        super().__init__()
        self.lost: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        """The result of `on_disconnected`."""
        self._connection = connection
        self._reader = FrameReader(connection.frame_bytes)
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        release_in_forks(transport)
        transport.set_write_buffer_limits(high=limits.FRAME_BYTES)
        self._transport = transport
        self._connection.on_connected(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        at_once = self._connection.on_disconnected(self._transport)
        with contextlib.suppress(asyncio.InvalidStateError):
            self.lost.set_result(at_once)

    def data_received(self, data: bytes | memoryview) -> None:
        assert self._transport is not None
        self._reader.feed(data)
        try:
            while (messages := self._reader.next()) is not None:
                self._connection.on_frame(self._transport, messages)
        except FrameError as error:
            log.warning("malformed data from the node at %s: %s", self._connection.path, error)
            self._transport.abort()


def _set_results(results: list[_Result]) -> None:
    for future, result in results:
        if not future.done():
            future.set_result(result)


def _refusal(error: OSError, path: str, *, is_worker: bool) -> RaftclusterError:
    if isinstance(error, FileNotFoundError | ConnectionRefusedError | NotADirectoryError | BlockingIOError):
        return _not_running(path, is_worker=is_worker)
    text = f"cannot open {path}: {error.strerror or error}"
    return MissingPrivilege(text, subject=path, remedy="run it with sudo, or have the node serve this user's group")


def _not_running(path: str, *, is_worker: bool) -> NotRunning:
    remedy = absent_node.advice(path, is_worker=is_worker)
    return NotRunning(f"no node answers at {path}", subject=path, remedy=remedy)
