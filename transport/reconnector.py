"""Keeps a peer connected. Each peer has a thread that dials it, with growing and randomised pauses after failures.

Either end dials, as one of them may be behind NAT. The smaller id lets the other one go first, and neither dials while
the other's link is up.

A link may be replaced while it is up. The peer, which has the new connection first, then closes the old one, possibly
before this node has passed on the new one. So only the newest connection counts. The end of an older one opens no
further link, and neither does a peer's request for a newer certificate if the connection under way has that certificate
already.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable
from typing import Final

from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.background import Background
from raftcluster.transport import sockets
from raftcluster.transport.connect import NoReverseLink
from raftcluster.transport.dial_turns import DialTurns
from raftcluster.transport.refusals import LOGGER, RefusalLog, Refused
from raftcluster.transport.sockets import Socket
from raftcluster.transport.trust import PeerConnection

_STABLE_SECONDS: Final = 1.0
"""A link that ends sooner than this counts as a failed dial, so that it is not opened again without a pause."""


class Reconnector(Background):
    """Dials one peer until it is connected, and again whenever the link is lost or to be replaced."""

    def __init__(
        self,
        node_id: str,
        dial: Callable[[Callable[[Socket], None]], PeerConnection],
        on_link: Callable[[PeerConnection], None],
        log: RefusalLog,
        seed: int,
        label: Callable[[], str] | None = None,
        *,
        delay: float = 0.0,
        turns: DialTurns | None = None,
    ) -> None:
        """`label` returns the peer's present name and address, for the log.

        For `delay` seconds the peer may dial first. `turns` is shared by all reconnectors of a node.
        """
        super().__init__(f"dial-{node_id}")
        self._turns = turns or DialTurns()
        self._delay = delay
        self._peer_dials_first_until = time.monotonic() + delay
        """Until this time this node does not dial, so that the peer can do so first."""
        self._accepted: PeerConnection | None = None
        """The link, if the peer has opened it."""
        self._label = label or (lambda: node_id)
        self.node_id = node_id
        self._dial = dial
        self._on_link = on_link
        self._log = log
        self._random = random.Random(seed)
        self._condition = threading.Condition()
        self._wanted = True
        self._dialling = False
        self._newest: PeerConnection | None = None
        self._relink_asked_on: PeerConnection | None = None
        """The link over which the peer has asked for a new one while a dial was under way."""
        self._failures = 0
        self._not_before = 0.0
        self._hurried = False
        """This is True if `hurry` was called since the last dial began.

        If that dial fails, the next follows at once.
        """
        self._socket: Socket | None = None
        self._failure_level = logging.INFO
        """Only the first of the failures between two links is logged at the level INFO."""

    def start(self) -> None:
        """Begin to dial. Raises `Unavailable` when no thread can be started."""
        try:
            super().start()
        except RuntimeError as error:
            text = f"cannot dial {self.node_id}: {error}"
            raise Unavailable(text, subject=self.node_id, remedy="allow this process more threads") from error

    def replace_link(self) -> None:
        """Dial now, even if there is a link. Any thread may call this."""
        with self._condition:
            self._wanted = True
        self.hurry()

    def hurry(self) -> None:
        """End a pause between two dials, because the peer's address may have changed. Any thread may call this."""
        with self._condition:
            self._hurried = True
            self._failures = 0
            self._not_before = 0.0
            self._condition.notify()

    def on_up(self, connection: PeerConnection) -> None:
        """Note that `connection` has become the link to the peer. Any thread may call this."""
        with self._condition:
            self._accepted = None if connection.dialled else connection
            self._condition.notify()

    def on_lost(self, connection: PeerConnection, lived: float) -> None:
        """Note that the link over `connection` has ended after `lived` seconds. Runs on the tick thread."""
        with self._condition:
            if connection is self._accepted:
                self._accepted = None
                self._peer_dials_first_until = time.monotonic() + self._delay
                if not self._dialling:
                    self._dial_again(lived)
            elif not self._dialling and connection is self._newest:
                self._dial_again(lived)

    def on_relink(self, connection: PeerConnection, lived: float) -> None:
        """Handle the peer's request for a new link. Runs on the tick thread.

        The request has come over `connection`, which is `lived` seconds old. Frequent requests are delayed.
        """
        with self._condition:
            if self._dialling:
                self._relink_asked_on = connection
            elif self._newest is None or not _is_newer(self._newest, connection):
                self._dial_again(lived)

    def stop(self) -> None:
        """End the thread soon; `join` waits for it. Any thread may call this."""
        with self._condition:
            self._closed.set()
            self._condition.notify()
            if self._socket is not None:
                sockets.abort(self._socket)

    @property
    def is_running(self) -> bool:
        """True from the start of the thread until its end."""
        return self._thread is not None and self._thread.is_alive()

    def _step(self) -> float:
        if self._wait_until_due() and (connection := self._try_to_dial()) is not None:
            self._failure_level = logging.INFO
            with self._condition:
                self._failures = 0
                self._socket = None
                self._newest = connection
                self._dialling = False
                if not self._delay:  # The peer closes its own link for this one.
                    self._accepted = None
                if self._relink_asked_on is not None and not _is_newer(connection, self._relink_asked_on):
                    self._wanted = True
            self._on_link(connection)
        return 0.0

    def _try_to_dial(self) -> PeerConnection | None:
        """Dial once. If that fails in any way, plan the next dial."""
        connection = None
        longest = limits.DIAL_MAX_SECONDS
        try:
            connection = self._dial(self._on_socket)
        except Refused as refused:
            self._log.note(self._label(), refused)
            longest = limits.REFUSED_SECONDS
        except NoReverseLink:
            longest = limits.REFUSED_SECONDS
        except (OSError, RaftclusterError) as error:
            LOGGER.log(self._failure_level, "cannot dial %s: %s", self._label(), error)
            self._failure_level = logging.DEBUG
        finally:
            if connection is None:
                with self._condition:
                    self._wanted = True
                    self._dialling = False
                    self._socket = None
                    self._back_off(longest)
        return connection

    def _wait_until_due(self) -> bool:
        """Wait until a dial is wanted and may begin. Returns False when the thread is to end."""
        turn_at = None
        with self._condition:
            while not self._closed.is_set():
                now = time.monotonic()
                pause = max(self._not_before, self._peer_dials_first_until) - now
                is_wanted = self._wanted and self._accepted is None
                if not is_wanted:
                    turn_at = None
                    self._supervised.note_working()
                elif pause <= 0:
                    turn_at = turn_at or self._turns.take(self.node_id, now)
                    pause = turn_at - now
                if is_wanted and pause <= 0:
                    self._wanted = False
                    self._hurried = False
                    self._dialling = True
                    self._relink_asked_on = None
                    return True
                self._condition.wait(pause if is_wanted else None)
            return False

    def _dial_again(self, lived: float) -> None:
        self._wanted = True
        if lived < _STABLE_SECONDS:
            self._back_off(limits.REFUSED_SECONDS)
        self._condition.notify()

    def _back_off(self, longest: float) -> None:
        if self._hurried:
            return
        pause = min(longest, limits.DIAL_MIN_SECONDS * 2.0**self._failures)
        self._failures = min(self._failures + 1, 16)
        self._not_before = time.monotonic() + pause * self._random.uniform(0.5, 1.0)

    def _on_socket(self, sock: Socket) -> None:
        with self._condition:
            self._socket = sock
            if self._closed.is_set():
                raise OSError("stopping")


def _is_newer(connection: PeerConnection, than: PeerConnection) -> bool:
    """Return True if the peer's certificate on `connection` is of a later generation than that on `than`."""
    return connection.certificate.subject.generation > than.certificate.subject.generation
