"""The rules of a call, from its start to its answer. This module reads no socket and no clock.

1. A call is sent once the node has greeted a socket, in the form that the node's release takes.
2. It waits for its answer until its deadline, and for a node that is down only for its patience.
3. If a worker loses its socket, the calls that change nothing or carry a request id are repeated on the next one. The
   outcome of the others is unknown. A client of the control socket repeats nothing.
4. A repetition tells the node when the first attempt began, so that it is not applied again however late it comes. A
   new call with the request id of one whose outcome is unknown is a repetition, too.
5. A call without an answer gets an error that tells whether the node may have executed any of its attempts.
"""

from __future__ import annotations

import logging
import math
from collections import OrderedDict
from collections.abc import Callable
from itertools import dropwhile
from typing import Final, NamedTuple

from raftcluster.calls.call import Call
from raftcluster.calls.known_node import MINOR_0_5, KnownNode
from raftcluster.calls.protocol import (
    BEGUN,
    CANCEL,
    END,
    ERROR,
    ITEM,
    MINOR_0_6,
    MORE,
    VALUE,
    packed_request,
    repeated_id,
)
from raftcluster.calls.releases import MINOR, NodeTooOld, for_older_node
from raftcluster.codec import Value, unpack
from raftcluster.errors import FrameError, OutcomeUnknown, RaftclusterError, Refusal, Unavailable
from raftcluster.internal import limits

log = logging.getLogger("raftcluster.workers")

LATE_ANSWER_SECONDS: Final = 0.02
"""A call waits this much beyond its deadline, so that even one with no time left gets the node's own answer."""
GREETING_SECONDS: Final = 0.25
"""A node that has accepted a socket gets at least this long to greet it, however small the caller's patience is."""
UNRESOLVED_CALLS: Final = 16_384
"""A worker remembers the first attempts of this many calls whose outcome is unknown."""
_BEFORE_REPEATING: Final = "look at `raftcluster status` before you repeat it"

Answer = tuple[int, Value]
"""The kind and the value of an answer. The value of an ERROR is the exception."""
OnAnswer = Callable[[int, Value], None]
"""Gets the two parts of an `Answer`. It is called on the thread that reads the socket, so it must not block."""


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


class FirstAttempts:
    """Knows at which index of the log the changes of one worker begin. Any thread may use it."""

    __slots__ = ("index", "unresolved")

    def __init__(self) -> None:
        self.index = 0
        """The node has last reported this index. A call that is sent from now on can only be applied after it."""
        self.unresolved: OrderedDict[bytes, int] = OrderedDict()
        """Maps the request ids of calls that have ended with an unknown outcome to their `first_index`."""

    def note_unresolved(self, ident: bytes, first_index: int) -> None:
        """Remember a call for its repetitions, and forget the oldest beyond the limit."""
        self.unresolved[ident] = min(first_index, self.unresolved.get(ident, first_index))
        if len(self.unresolved) > UNRESOLVED_CALLS:
            self.unresolved.popitem(last=False)


class PendingCall:
    """A call that has begun. Its times are those of the monotonic clock."""

    __slots__ = (
        "answer",
        "attempts",
        "deadline",
        "first_index",
        "is_repeated",
        "is_sent",
        "items",
        "number",
        "on_answer",
        "outgoing",
        "packed",
        "since",
        "unanswered",
    )

    def __init__(
        self,
        number: int,
        outgoing: OutgoingCall,
        now: float,
        attempts: FirstAttempts | None,
        on_answer: OnAnswer | None = None,
    ) -> None:
        """Only a worker has `attempts`. Raises `FrameError` if the arguments cannot be sent."""
        call, arguments, ident, seconds, _ = outgoing
        is_plain = call.shortcut is not None and type(arguments) is list  # The method of such a call has checked them.
        self.packed = packed_request(number, call.name, arguments, ident, limits.REQUEST_FRAME_BYTES, is_plain)
        self.number = number
        self.outgoing = outgoing
        self.on_answer = on_answer
        self.since = now
        self.deadline = now + (seconds if seconds > 0 else 0.0) + LATE_ANSWER_SECONDS
        self.is_sent = False
        self.is_repeated = False
        """True if an earlier attempt may have been executed, as when it was sent on a socket that has been lost."""
        self.attempts = attempts
        self.first_index = 0
        """No attempt of this call was applied at this index of the log or before."""
        if ident is not None and attempts is not None:
            earlier = attempts.unresolved.get(bytes(ident)) if attempts.unresolved else None
            self.is_repeated = earlier is not None
            self.first_index = attempts.index if earlier is None else earlier
        self.unanswered: set[int] | None = None
        """If the caller sets a set here, the call's number is taken out of it after the answer."""
        self.answer: Answer | None = None
        self.items: list[Value] | None = None
        """If the caller sets a list here, the items of a stream are collected in it, and become one VALUE."""

    def deliver(self, kind: int, value: Value) -> None:
        """Give the caller an answer."""
        if kind == ERROR:
            value = self.for_all_attempts(value)
        if self.answer is None:
            self.answer = (kind, value)
        if self.on_answer is not None:
            try:
                self.on_answer(kind, value)
            except BaseException:  # It may even raise `CancelledError`, and other callers need this thread, too.
                log.exception("a caller's callback failed")
        if self.unanswered is not None:
            self.unanswered.discard(self.number)

    def for_all_attempts(self, error: RaftclusterError) -> RaftclusterError:
        """Return the error of the last attempt as it holds for the whole call, and remember an unknown outcome."""
        if not self.outgoing.call.draws_id:
            return error
        if self.is_repeated and isinstance(error, Unavailable | Refusal | NodeTooOld):
            # Only the repetition is known not to be applied. The first attempt may have been.
            error = Disconnected(error.message, subject=error.subject, remedy=_BEFORE_REPEATING)
        if isinstance(error, OutcomeUnknown) and self.attempts is not None and self.outgoing.id is not None:
            self.attempts.note_unresolved(bytes(self.outgoing.id), self.first_index)
        return error


class Conversation:
    """The pending calls of one thread, which it sends on one socket at a time. Only that thread may use it."""

    __slots__ = ("_down_since", "_least_patience", "_minor", "_node", "_unsent", "is_clean", "out", "pending")

    def __init__(self, node: KnownNode) -> None:
        self.pending: dict[int, PendingCall] = {}
        self.out: list[bytes] = []
        """These messages are to be written next."""
        self.is_clean = True
        """False once a stream was given up, which goes on at the node until its socket is closed."""
        self._node = node
        self._unsent: list[PendingCall] = []
        """These calls have their messages in `out`."""
        self._minor: int | None = None
        """The release that has greeted the present socket, or None if there is no such socket."""
        self._least_patience = 0.0
        """Every call has this much patience. It is infinite while there is a socket to a node that has answered."""
        self._down_since = -math.inf

    # ---- What the callers do

    def add(self, pending: PendingCall) -> None:
        """Begin a call."""
        self.pending[pending.number] = pending
        if self._minor is not None:
            self._queue(pending, self._minor)

    def notify(self, number: int, method: str, arguments: Value) -> None:
        """Send MORE or CANCEL about a stream."""
        if method == CANCEL:
            self.pending.pop(number, None)
        if self._minor is not None:
            self.out.append(packed_request(number, method, arguments, None))

    def fail_all(self, text: str) -> None:
        """End all calls with an error that has this text."""
        for pending in list(self.pending.values()):
            self._give_up(pending, self._error(pending, text))

    # ---- What happens on the socket

    def on_socket(self, minor: int | None) -> None:
        """Note that there is a socket. Once a node has greeted it with its release `minor`, the calls are sent."""
        self._minor = minor
        self._least_patience = GREETING_SECONDS if minor is None and self._node.about is None else math.inf
        if minor is not None:
            for pending in list(self.pending.values()):
                if pending.is_repeated or not pending.is_sent:  # `NodeSocket.exchange` may have sent it already.
                    self._queue(pending, minor)

    def on_written(self) -> None:
        """Note that the messages in `out` may reach the node."""
        for pending in self._unsent:
            pending.is_sent = True
        self._unsent.clear()
        self.out.clear()

    def on_answer(self, number: int, kind: int, value: Value, now: float) -> None:
        """Pass on a message of the node. It may be about a call that has ended."""
        pending = self.pending.get(number)
        if pending is None:
            return
        if kind == BEGUN:
            self._on_begun(pending, value)
            return
        if kind != ITEM:
            del self.pending[number]
            if kind == END and pending.items is not None:
                pending.deliver(VALUE, pending.items)
            else:
                pending.deliver(kind, value)
            return
        pending.deadline = now + pending.outgoing.seconds
        if pending.items is not None:
            pending.items.append(value)
            if len(pending.items) % (limits.WORKER_WINDOW // 2) == 0:
                self.notify(number, MORE, limits.WORKER_WINDOW // 2)
            return
        if pending.on_answer is None:  # A stream was asked for as a call, which gets only the first item.
            del self.pending[number]
            self.is_clean = False
        pending.deliver(kind, value)

    def on_no_socket(self, now: float, *, is_refused: bool = False) -> None:
        """Note that the socket is lost, or that none could be made. The calls that cannot be repeated fail."""
        if self._minor is not None or (self._least_patience == math.inf and not is_refused):
            self._down_since = now
        self._minor = None
        self._least_patience = 0.0
        self._unsent.clear()
        self.out.clear()
        for pending in list(self.pending.values()):
            call = pending.outgoing.call
            if self._node.is_worker and pending.items == []:  # A long result that has not begun is asked for again.
                pending.is_sent = False
            if not self._node.is_worker or (pending.is_sent and (call.is_stream or not call.repeatable)):
                self._give_up(pending, self._error(pending, "the node has disconnected"))
            elif pending.is_sent:
                pending.is_repeated = True

    # ---- What time does

    def expire(self, now: float) -> float:
        """Fail the calls that are overdue, and return the seconds until the next one may be."""
        next_end = math.inf
        is_down = self._least_patience < math.inf
        for pending in list(self.pending.values()):
            end = pending.deadline
            if is_down:
                patience = max(pending.outgoing.patience, self._least_patience)
                end = min(end, max(pending.since, self._down_since) + patience)
            if now >= pending.deadline:
                self._give_up(pending, self._time_out(pending))
            elif now >= end:
                self._give_up(pending, self._error(pending, "the node is down"))
            elif end < next_end:
                next_end = end
        return next_end - now

    # ---- Inside

    def _on_begun(self, begun: PendingCall, index: int) -> None:
        """Note that the node had applied `index` before it began this call, and those that were sent after it."""
        if begun.attempts is not None:
            begun.attempts.index = index
        for pending in dropwhile(lambda each: each is not begun, self.pending.values()):
            if not pending.is_repeated:
                pending.first_index = index

    def _queue(self, pending: PendingCall, minor: int) -> None:
        if pending.attempts is not None and not pending.is_repeated:
            pending.first_index = pending.attempts.index
        try:
            self.out.append(
                pending.packed if minor >= MINOR and not pending.is_repeated else self._for_release(pending, minor)
            )
        except (NodeTooOld, FrameError) as error:
            self._give_up(pending, error)
        else:
            self._unsent.append(pending)

    def _for_release(self, pending: PendingCall, minor: int) -> bytes:
        """Return the call's message as this node takes it. Raises `NodeTooOld` or `FrameError` if it cannot."""
        if minor >= MINOR_0_5:
            frame_bytes = limits.REQUEST_FRAME_BYTES
        else:
            frame_bytes = limits.WORKER_FRAME_BYTES if self._node.is_worker else limits.FRAME_BYTES
        if pending.outgoing.call.shortcut is not None and len(pending.packed) < frame_bytes // 2:
            return pending.packed  # These frequent calls are the same in all releases.
        number, name, arguments, ident = unpack(pending.packed, limit_bytes=len(pending.packed))
        if pending.is_repeated and ident is not None and minor >= MINOR_0_6:
            ident = repeated_id(ident, pending.first_index)
        return packed_request(number, name, for_older_node(minor, name, arguments), ident, frame_bytes, is_plain=True)

    def _give_up(self, pending: PendingCall, error: RaftclusterError) -> None:
        del self.pending[pending.number]
        if pending.is_sent and pending.outgoing.call.is_stream:
            self.is_clean = False
        pending.deliver(ERROR, error)

    def _time_out(self, pending: PendingCall) -> RaftclusterError:
        """Return the error for a call whose deadline has passed. Unlike `Disconnected`, it ends a stream for good."""
        error = self._error(pending, "no answer came in time")
        if pending.outgoing.call.is_stream and isinstance(error, Disconnected):
            return Unavailable(error.message, subject=error.subject, remedy="ask again")
        return error

    def _error(self, pending: PendingCall, text: str) -> RaftclusterError:
        """Return the error for a call that has got no answer."""
        node = self._node
        call = pending.outgoing.call
        if not pending.is_sent and self._least_patience < math.inf and not node.is_closed:
            return node.unreachable_error()
        is_read = pending.items is not None or (call.is_read_only and not call.is_stream)
        if not pending.is_sent or (is_read and node.is_worker):
            return Unavailable(f"{call.name}: {text}", subject=node.path, remedy="ask again")
        return Disconnected(f"{call.name}: {text}", subject=node.path, remedy=_BEFORE_REPEATING)
