"""A client's connection to the policy server: requests in, answers out, bounded both ways. It makes no system call.

A connection has one check at a time. What arrives meanwhile is kept with its time of arrival, from which the deadline
counts. Reading stops after `POLICY_WAITING_READS` such pieces, and while the client does not read its answers.
"""

from __future__ import annotations

from collections.abc import Callable
from select import EPOLLIN, EPOLLOUT
from typing import Final

from raftcluster.mail.policy.protocol import Parser, Request, response, to_mail
from raftcluster.transport.sockets import Socket

POLICY_UNSENT_BYTES: Final = 65_536
"""When a client has left this many bytes of answers unread, its further requests wait."""
POLICY_WAITING_READS: Final = 32
"""A connection keeps the data of this many reads, of up to 2 KiB each, while their requests have to wait."""


OnRequest = Callable[["PolicyConnection", Request], str | None]
"""Returns the action, or None if `answer` is called later."""


class PolicyConnection:
    """The server's thread only. A method that takes up the next request raises `FrameError` if that is malformed."""

    def __init__(self, client: Socket, on_request: OnRequest, now: float) -> None:
        self.socket = client
        self.unsent = b""
        self.is_checking = False
        self.has_eof = False
        """Nothing more is read. A client may half-close and still wait for its answers."""
        self._on_request = on_request
        self._parser: Parser | None = None
        """This is None while no received bytes wait."""
        self._is_backed_up = False
        """True if data came while too many answers were unread, until all waiting requests are taken up."""
        self._waiting: list[tuple[bytes, float]] = []
        """The data that the parser has yet to get, each piece with the time of its arrival."""
        self.arrived_at = now
        """The time at which the request arrived for which `on_request` was called last."""
        self._since = now
        """The time at which the connection became idle or the current request began."""

    @property
    def awaits_answer(self) -> bool:
        """True if closing the connection now would leave a policy request without an answer."""
        return self.is_checking or (self._parser is not None and self._parser.has_policy_request)

    def begin_check(self, now: float) -> bool:
        """Take up a mail that has arrived in one piece, unless anything else is under way.

        The connection's `events` stay the same.
        """
        if self.is_checking or self.unsent or self._parser is not None:
            return False
        self.is_checking, self._since = True, now
        return True

    def data_received(self, data: bytes, now: float, request: Request | None = None) -> None:
        """Take up the requests in `data`, which is empty at the end of the stream.

        If the caller has already parsed all of `data` as one request, it passes that as `request`.
        """
        if not data:
            self.has_eof = True
            return
        if len(self.unsent) > POLICY_UNSENT_BYTES:
            self._is_backed_up = True
        elif self._parser is None and not self.is_checking:
            self._since = now
            if request is not None:
                self.arrived_at = now
                self._begin(request, now)
                return
        self._parser = self._parser or Parser()
        self._waiting.append((data, now))
        self._proceed(self._parser, now)

    def answer(self, action: str, now: float) -> None:
        """Answer the current request. The next one follows in `data_sent`."""
        self.unsent += response(action)
        self.is_checking, self._since = False, now

    def data_sent(self, count: int, now: float) -> bool:
        """Drop `count` bytes of `unsent`, and take up the requests that have waited.

        Returns True if the connection now only waits for a request.
        """
        self.unsent = self.unsent[count:]
        if self._parser is not None:
            self._proceed(self._parser, now)
            return False
        return not (self.unsent or self.has_eof)

    def events(self) -> int:
        """Return the events of epoll that the connection waits for. Without any, and without a check, it has ended."""
        is_paused = self._is_backed_up or len(self._waiting) >= POLICY_WAITING_READS
        return (0 if is_paused or self.has_eof else EPOLLIN) | (EPOLLOUT if self.unsent else 0)

    def overdue(self, now: float, idle_seconds: float, request_seconds: float) -> str | None:
        """Return the reason to disconnect the client, or None."""
        waited = now - self._since
        if len(self.unsent) > POLICY_UNSENT_BYTES and waited > request_seconds:
            return "does not read its answers"
        if not self.is_checking and self._parser is not None and waited > request_seconds:
            return "does not end its request"
        return "is idle" if waited > idle_seconds else None

    def _proceed(self, parser: Parser, now: float) -> None:
        while not self.is_checking and len(self.unsent) <= POLICY_UNSENT_BYTES:
            if (attributes := parser.next()) is not None:
                self._begin(to_mail(attributes) or attributes, now)
            elif self._waiting:
                data, self.arrived_at = self._waiting.pop(0)
                parser.feed(data)
            else:
                self._parser = parser if parser.is_unfinished else None
                self._is_backed_up = False
                return

    def _begin(self, request: Request, now: float) -> None:
        self.is_checking = True
        if (action := self._on_request(self, request)) is not None:
            self.answer(action, now)
