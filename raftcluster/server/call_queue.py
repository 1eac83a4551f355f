"""A queue for calls that are waiting for a node thread. Used only on the thread of the socket's event loop."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftcluster.calls.protocol import ERROR, CallRequest, describe
from raftcluster.errors import Unavailable
from raftcluster.internal import limits
from raftcluster.server.client_connection import ClientConnection

QUEUE_BYTES: Final = limits.PENDING_BYTES
"""Maximum total size of the calls in one queue. Further calls are refused."""
CALL_BYTES: Final = 4 * limits.KIB
"""Overhead charged for each queued call, in addition to its arguments."""

Begin = Callable[[float], None]
"""A function that hands a call to a thread, given the seconds for which the call was queued.

It raises `RuntimeError` if no thread can be started.
"""


@dataclass(slots=True)
class _WaitingCall:
    message: CallRequest
    begin: Begin
    size: int
    since: float
    timer: asyncio.TimerHandle


class CallQueue:
    """Runs up to `slots` calls concurrently, and queues the rest.

    Connections are served round-robin, so that a flood on one does not hold up the others. A client that is not reading
    its answers is skipped, so that its answers cannot pile up.
    """

    def __init__(self, slots: int, what: str) -> None:
        """Create an empty queue. `what` describes its calls in error messages."""
        self.running = 0
        self._slots = slots
        self._what = what
        self._loop = asyncio.get_running_loop()
        # Each connection's queued calls, by call number. The first connection is served next.
        self._waiting: OrderedDict[ClientConnection, OrderedDict[int, _WaitingCall]] = OrderedDict()
        self._bytes = 0

    def add(self, connection: ClientConnection, message: CallRequest, begin: Begin, seconds: float) -> None:
        """Start a call, or queue it for up to `seconds`. If it cannot be started, answer it with `Unavailable`."""
        size = connection.request_bytes + CALL_BYTES
        if self.running < self._slots and connection not in self._waiting and not connection.backlog_bytes:
            self._begin(connection, message, begin, 0.0)
        elif self._bytes + size > QUEUE_BYTES:
            _refuse(connection, message, f"{QUEUE_BYTES // limits.MIB} MiB of {self._what} are already queued")
        else:
            timer = self._loop.call_later(seconds, self._time_out, connection, message)
            call = _WaitingCall(message, begin, size, self._loop.time(), timer)
            self._waiting.setdefault(connection, OrderedDict())[message.number] = call
            self._bytes += size

    def withdraw(self, connection: ClientConnection, number: int) -> bool:
        """Remove a call from the queue, and return True if it was still waiting."""
        calls = self._waiting.get(connection)
        if calls is None or number not in calls:
            return False
        call = calls.pop(number)
        call.timer.cancel()
        self._bytes -= call.size
        if not calls:
            del self._waiting[connection]
        return True

    def on_end(self) -> None:
        """Release the slot of a finished call to the next waiting one."""
        self.running -= 1
        self.advance()

    def advance(self) -> None:
        """Start waiting calls while there are free slots."""
        while self._waiting and self.running < self._slots:
            connection = next((each for each in self._waiting if not each.backlog_bytes), None)
            if connection is None:
                return
            self._waiting.move_to_end(connection)
            call = next(iter(self._waiting[connection].values()))
            if self._loop.time() >= call.timer.when():
                self._time_out(connection, call.message)
            else:
                self.withdraw(connection, call.message.number)
                self._begin(connection, call.message, call.begin, self._loop.time() - call.since)

    def close(self) -> None:
        """Stop starting calls."""
        self._slots = 0

    def _begin(self, connection: ClientConnection, message: CallRequest, begin: Begin, waited: float) -> None:
        try:
            begin(waited)
        except RuntimeError as error:
            _refuse(connection, message, str(error))
        else:
            self.running += 1

    def _time_out(self, connection: ClientConnection, message: CallRequest) -> None:
        self.withdraw(connection, message.number)
        _refuse(
            connection, message, f"the node runs {self._slots} {self._what} at a time, and no slot became free in time"
        )


def _refuse(connection: ClientConnection, message: CallRequest, reason: str) -> None:
    remedy = "try again; for other cases, see `raftcluster status`"
    error = Unavailable(f"{message.method} was not started: {reason}", subject=message.method, remedy=remedy)
    connection.send(message.number, ERROR, describe(error))
