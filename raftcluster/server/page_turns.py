"""Backpressure for watches: decides which of them may load a page of changes next. Loop thread only.

One change may wake thousands of watches, and each loads its own copy of it. A watch therefore needs a turn to load a
page, and only a connection that has written all earlier pages to its socket gets turns. A watch without a turn holds
nothing but its position. A turn never waits for a client, so a stalled client holds up only its own watches.
"""

import asyncio
from collections import Counter, OrderedDict, deque
from typing import Final
from weakref import WeakSet

from raftcluster.server.client_connection import ClientConnection

TURNS: Final = 16
"""Maximum number of pages being loaded for all clients together. Checks wait behind them on the tick thread."""
CONGESTED_TURNS: Final = 2
"""The limit for a connection whose pages overflow its socket buffer. Its verdicts wait behind these pages."""


class PageTurns:
    """The turns of one socket. Connections are served round-robin, and the watches of each in order."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._running: Counter[ClientConnection] = Counter()
        self._congested: WeakSet[ClientConnection] = WeakSet()
        self._waiting: OrderedDict[ClientConnection, deque[asyncio.Future[bool]]] = OrderedDict()

    def request(self, connection: ClientConnection) -> asyncio.Future[bool]:
        """Return a future that becomes True when the turn starts. To withdraw the request, set it to False."""
        turn: asyncio.Future[bool] = self._loop.create_future()
        self._waiting.setdefault(connection, deque()).append(turn)
        self.advance()
        return turn

    def release(self, connection: ClientConnection) -> None:
        """End a turn once the running task has suspended, by which time it has sent its page."""
        self._loop.call_soon(self._end_turn, connection)

    def advance(self) -> None:
        """Start as many turns as the limits allow."""
        while self._running.total() < TURNS and (connection := next(filter(self._is_ready, self._waiting), None)):
            turns = self._waiting.pop(connection)
            turn = turns.popleft()
            if turns:
                self._waiting[connection] = turns
            if not turn.done():
                self._running[connection] += 1
                turn.set_result(True)

    def _is_ready(self, connection: ClientConnection) -> bool:
        limit = CONGESTED_TURNS if connection in self._congested else TURNS
        return not connection.unsent and self._running[connection] < limit

    def _end_turn(self, connection: ClientConnection) -> None:
        connection.flush()  # Only a write shows whether the client keeps up.
        if connection.unsent:
            self._congested.add(connection)
        elif connection not in self._waiting:
            self._congested.discard(connection)
        self._running[connection] -= 1
        if not self._running[connection]:
            del self._running[connection]
        self.advance()
