"""Keeps a peer connected. Each peer has a thread that dials it, with exponential backoff and jitter after failures.

Either side may dial, since one of them may be behind NAT. The node with the smaller id lets the other go first, and
neither dials while a link opened by the other is up.

A link may be replaced while it is up. The peer gets the new connection first and then closes the old one, possibly
before this node has passed the new one to `on_link`. Therefore only the newest connection counts. Losing an older
connection does not trigger another dial. A peer's request for a new link is also ignored if the connection being set up
already has the peer's newer certificate.
"""

import logging
import random
import threading
import time
from collections.abc import Callable
from typing import Final

from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import Background
from raftcluster.transport import sockets
from raftcluster.transport.dial_turns import DialTurns
from raftcluster.transport.refusals import LOGGER, RefusalCounter, Refused
from raftcluster.transport.sockets import Socket
from raftcluster.transport.trust import PeerConnection

_STABLE_SECONDS: Final = 1.0
"""Minimum lifetime of a link that counts as stable.

A link that closes sooner is treated like a failed dial, and is reopened with backoff.
"""


class Reconnector(Background):
    """Dials one peer until it is connected, and again whenever the link is lost or must be replaced."""

    def __init__(
        self,
        node_id: str,
        dial: Callable[[Callable[[Socket], None]], PeerConnection],
        on_link: Callable[[PeerConnection], None],
        refusals: RefusalCounter,
        seed: int,
        label: Callable[[], str],
        *,
        delay: float = 0.0,
        turns: DialTurns | None = None,
    ) -> None:
        """Prepare to dial the peer `node_id`.

        `label` returns the peer's current name and address, for logging. The peer gets a head start of `delay` seconds
        to dial first. `turns` is shared by all of a node's reconnectors.
        """
        super().__init__(f"dial-{node_id}")
        self._turns = turns or DialTurns()
        self._delay = delay
        # Do not dial before this time, so that the peer can dial first.
        self._peer_dials_first_until = time.monotonic() + delay
        # The current link, if the peer opened it.
        self._accepted: PeerConnection | None = None
        self._label = label
        self.node_id = node_id
        self._dial = dial
        self._on_link = on_link
        self._refusals = refusals
        self._random = random.Random(seed)
        self._condition = threading.Condition()
        self._wanted = True
        self._dialling = False
        self._newest: PeerConnection | None = None
        # The link over which the peer asked for a new one while a dial was in progress.
        self._relink_asked_on: PeerConnection | None = None
        self._failures = 0
        self._not_before = 0.0
        # Whether `hurry` was called since the last dial started. If so and that dial fails, retry without backoff.
        self._skip_backoff = False
        self._socket: Socket | None = None
        # Only the first failure between two links is logged at INFO level.
        self._failure_level = logging.INFO

    def start(self) -> None:
        """Start dialing. Raises `Unavailable` if the thread cannot be started."""
        try:
            super().start()
        except RuntimeError as error:
            text = f"cannot dial {self.node_id}: {error}"
            raise Unavailable(text, subject=self.node_id, remedy="allow this process more threads") from error

    def replace_link(self) -> None:
        """Request a new dial without backoff, even if a link that this node dialed is still up. Thread-safe."""
        with self._condition:
            self._wanted = True
        self.hurry()

    def hurry(self) -> None:
        """Reset the backoff, because the peer's address may have changed. Thread-safe."""
        with self._condition:
            self._skip_backoff = True
            self._failures = 0
            self._not_before = 0.0
            self._condition.notify()

    def on_up(self, connection: PeerConnection) -> None:
        """Record that `connection` has become the link to the peer. Thread-safe."""
        with self._condition:
            self._accepted = None if connection.dialled else connection
            self._condition.notify()

    def on_lost(self, connection: PeerConnection, lived: float) -> None:
        """Record that the link over `connection` closed after `lived` seconds, and redial if necessary.

        Runs on the tick thread.
        """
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

        The request arrived on `connection`, which is `lived` seconds old. Frequent requests are delayed.
        """
        with self._condition:
            if self._dialling:
                self._relink_asked_on = connection
            elif self._newest is None or not _is_newer(self._newest, connection):
                self._dial_again(lived)

    def stop(self) -> None:
        """Ask the thread to stop; use `join` to wait for it. Thread-safe."""
        with self._condition:
            self._closed.set()
            self._condition.notify()
            if self._socket is not None:
                sockets.abort(self._socket)

    @property
    def is_running(self) -> bool:
        """Whether the thread has started and not yet exited."""
        return self._thread is not None and self._thread.is_alive()

    def _step(self) -> float:
        if self._wait_until_due() and (connection := self._try_to_dial()) is not None:
            self._failure_level = logging.INFO
            with self._condition:
                self._failures = 0
                self._socket = None
                self._newest = connection
                self._dialling = False
                if not self._delay:  # The peer closes its own link in favor of this one.
                    self._accepted = None
                if self._relink_asked_on is not None and not _is_newer(connection, self._relink_asked_on):
                    self._wanted = True
            self._on_link(connection)
        return 0.0

    def _try_to_dial(self) -> PeerConnection | None:
        """Dial once. If that fails for any reason, schedule a retry."""
        connection = None
        longest = limits.DIAL_MAX_SECONDS
        try:
            connection = self._dial(self._on_socket)
        except Refused as refused:
            self._refusals.note(self._label(), refused)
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
        """Wait until a dial is needed and may start. Return False if the thread should exit."""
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
                    self._skip_backoff = False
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
        if self._skip_backoff:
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
    """Return True if the peer presented a certificate of a later generation on `connection` than on `than`."""
    return connection.certificate.subject.generation > than.certificate.subject.generation
