"""The calls that wait for a thread of the node. Only the thread of the socket's event loop uses this module."""

from __future__ import annotations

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
"""The calls in one queue may together be this large. Further ones are refused."""
CALL_BYTES: Final = 4 * limits.KIB
"""A waiting call counts as this much besides its arguments."""

Begin = Callable[[float], None]
"""Gives a call to a thread, with the seconds that it has waited. Raises `RuntimeError` if the system has no thread."""


@dataclass(slots=True)
class _WaitingCall:
    message: CallRequest
    begin: Begin
    size: int
    since: float
    timer: asyncio.TimerHandle


class CallQueue:
    """Lets `places` calls run at once, while the others wait.

    The connections take turns, so that a flood on one does not hold up the others. A client that does not read its
    answers gets no turn, so that they cannot pile up.
    """

    def __init__(self, places: int, what: str) -> None:
        """`what` names the calls in errors."""
        self.running = 0
        self._places = places
        self._what = what
        self._loop = asyncio.get_running_loop()
        self._waiting: OrderedDict[ClientConnection, OrderedDict[int, _WaitingCall]] = OrderedDict()
        """The calls of each connection by their numbers. The first connection has the next turn."""
        self._bytes = 0

    def add(self, connection: ClientConnection, message: CallRequest, begin: Begin, seconds: float) -> None:
        """Begin a call now or within `seconds`, or else answer it with `Unavailable`."""
        size = connection.request_bytes + CALL_BYTES
        if self.running < self._places and connection not in self._waiting:
            self._begin(connection, message, begin, 0.0)
        elif self._bytes + size > QUEUE_BYTES:
            _refuse(connection, message, f"{QUEUE_BYTES // limits.MIB} MiB of {self._what} wait at the node already")
        else:
            timer = self._loop.call_later(seconds, self._time_out, connection, message)
            call = _WaitingCall(message, begin, size, self._loop.time(), timer)
            self._waiting.setdefault(connection, OrderedDict())[message.number] = call
            self._bytes += size

    def withdraw(self, connection: ClientConnection, number: int) -> bool:
        """Forget a call if it still waits, and return True if it did."""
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
        """Pass on the place of a call that has ended."""
        self.running -= 1
        self.advance()

    def advance(self) -> None:
        """Begin waiting calls while there are places."""
        while self._waiting and self.running < self._places:
            connection = next((each for each in self._waiting if not each.unsent), None)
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
        """Begin no further call."""
        self._places = 0

    def _begin(self, connection: ClientConnection, message: CallRequest, begin: Begin, waited: float) -> None:
        try:
            begin(waited)
        except RuntimeError as error:
            _refuse(connection, message, str(error))
        else:
            self.running += 1

    def _time_out(self, connection: ClientConnection, message: CallRequest) -> None:
        self.withdraw(connection, message.number)
        _refuse(connection, message, f"the node runs {self._places} {self._what} at once, and had no place in time")


def _refuse(connection: ClientConnection, message: CallRequest, reason: str) -> None:
    remedy = "ask again; if that lasts, look at `raftcluster status`"
    error = Unavailable(f"{message.method} was not begun: {reason}", subject=message.method, remedy=remedy)
    connection.send(message.number, ERROR, describe(error))
