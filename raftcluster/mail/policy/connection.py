"""The state of one client connection to the policy server, with bounded buffers both ways. It makes no system calls.

A connection has one check at a time. Data that arrives in the meantime is kept with its arrival time, from which the
deadline counts. Reading pauses after `POLICY_WAITING_READS` such reads, and while the client is not reading its
answers.
"""

from collections.abc import Callable
from select import EPOLLIN, EPOLLOUT
from typing import Final

from raftcluster.mail.policy.protocol import Parser, Request, response, to_mail
from raftcluster.transport.sockets import Socket

POLICY_UNSENT_BYTES: Final = 65_536
"""High-water mark for unsent answers. Above it, the client's further requests wait."""
POLICY_WAITING_READS: Final = 32
"""Maximum number of reads, of up to 2 KiB each, that a connection buffers before it pauses reading."""


OnRequest = Callable[["PolicyConnection", Request], str | None]
"""Request handler. Returns Postfix's action, or None if `PolicyConnection.answer` will be called later."""


class PolicyConnection:
    """The buffers and request state of one client connection. Used only by the server's thread.

    Any method that starts processing the next request raises `FrameError` if that request is malformed.
    """

    def __init__(self, client: Socket, on_request: OnRequest, now: float) -> None:
        self.socket = client
        self.unsent = b""
        self.is_checking = False
        self.has_eof = False
        """Whether reading has ended. A client may half-close the connection and still wait for its answers."""
        self._on_request = on_request
        # None while no received bytes are waiting.
        self._parser: Parser | None = None
        # Set when data arrives while too many answers are unsent, and cleared once all waiting requests have started.
        self._is_backed_up = False
        # Data not yet fed to the parser, each piece with its arrival time.
        self._waiting: list[tuple[bytes, float]] = []
        self.arrived_at = now
        """Arrival time of the request for which `on_request` was last called."""
        # When the connection became idle, or the current request started.
        self._since = now

    @property
    def awaits_answer(self) -> bool:
        """True if closing the connection now would leave a policy request without an answer."""
        return self.is_checking or (self._parser is not None and self._parser.has_policy_request)

    def begin_check(self, now: float) -> bool:
        """Start the check of a request that arrived in a single read. Returns False if the connection is busy.

        The connection's `events` stay the same.
        """
        if self.is_checking or self.unsent or self._parser is not None:
            return False
        self.is_checking, self._since = True, now
        return True

    def data_received(self, data: bytes, now: float, request: Request | None = None) -> None:
        """Process the requests in `data`, which is empty at the end of the stream.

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
        """Queue the answer to the current request. The next request is not processed until `data_sent`."""
        self.unsent += response(action)
        self.is_checking, self._since = False, now

    def data_sent(self, count: int, now: float) -> bool:
        """Drop the first `count` bytes of `unsent`, and process any waiting requests.

        Returns True if the connection is now idle, waiting only for a request.
        """
        self.unsent = self.unsent[count:]
        if self._parser is not None:
            self._proceed(self._parser, now)
            return False
        return not (self.unsent or self.has_eof)

    def events(self) -> int:
        """Return the epoll events to wait for. A connection with no events and no running check is finished."""
        is_paused = self._is_backed_up or len(self._waiting) >= POLICY_WAITING_READS
        return (0 if is_paused or self.has_eof else EPOLLIN) | (EPOLLOUT if self.unsent else 0)

    def overdue(self, now: float, request_seconds: float) -> str | None:
        """Return how the client has exceeded the timeout of a request, or None if it has not."""
        waited = now - self._since
        if len(self.unsent) > POLICY_UNSENT_BYTES and waited > request_seconds:
            return "is not reading its answers"
        if not self.is_checking and self._parser is not None and waited > request_seconds:
            return "did not finish its request"
        return None

    def is_idle(self, now: float, idle_seconds: float) -> bool:
        """Return True if nothing has happened on the connection for more than `idle_seconds`."""
        return now - self._since > idle_seconds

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
