"""The way of the calls that wait: each runs on its caller's thread, over a socket that it has to itself.

A call takes an idle socket or makes one, and puts it back at its end. It holds no lock, so a signal's handler or a
destructor that interrupts it simply takes another socket. The socket of a call that an exception has ended is closed.
One whose call has only timed out is kept, because a late answer is known by its number.

A process may be unable to make more sockets, because it has given up its rights or because a limit is reached. The pool
also leaves the upper half of the descriptors to the program. A call that gets no socket of its own goes over the shared
one. Until that is connected, the threads take turns with the sockets that the pool has.
"""

from __future__ import annotations

import resource
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, Protocol

from raftcluster.calls.conversation import Conversation, PendingCall
from raftcluster.calls.known_node import KnownNode
from raftcluster.calls.node_socket import NodeSocket
from raftcluster.internal.waiting.flags import Flag

FIRST_RETRY_SECONDS: Final = 0.02
"""This is the pause after a failed attempt to connect. It doubles with each further one."""
LONGEST_RETRY_SECONDS: Final = 0.5
KEPT_SOCKETS: Final = 16
"""A pool may always have this many sockets. It closes further ones as the calls that needed them end."""


def retry_pauses() -> Iterator[float]:
    """Yield the pauses between attempts to connect."""
    pause = FIRST_RETRY_SECONDS
    while True:
        yield pause
        pause = min(2 * pause, LONGEST_RETRY_SECONDS)


class OtherWay(Protocol):
    """What the pool needs of the `SharedSocket`, which takes the calls that get no socket of their own."""

    def is_connected(self) -> bool: ...
    def start_if_possible(self) -> None: ...


class SocketPool:
    """The sockets of one client in one process. Any thread may call it."""

    def __init__(self, node: KnownNode) -> None:
        self._node = node
        self._idle: list[NodeSocket] = []
        self._busy: dict[Conversation | PendingCall, NodeSocket | None] = {}
        """This has an entry for each thread that makes a call, with its socket."""
        self._line: list[Flag] = []
        """These threads could not connect. The first of them gets the next idle socket."""
        self._is_crowded = False
        """True if the newest socket has got one of the upper half of the descriptors."""

    @property
    def is_busy(self) -> bool:
        """True while a call is under way."""
        return bool(self._busy)

    def run_one(self, pending: PendingCall, other_way: OtherWay) -> list[PendingCall]:
        """Do as `run` does for a single call, at less cost if a socket is idle."""
        if self._line or (socket := self.take_idle()) is None:
            return self.run((pending,), other_way)
        try:
            self._busy[pending] = socket
            is_answered = not self._node.is_closed and socket.exchange(pending)
        except BaseException:
            socket.socket.close()
            raise
        finally:
            self._busy.pop(pending, None)
        if not is_answered:
            return self.run((pending,), other_way, socket)
        self._put_back(socket)
        return []

    def run(
        self, calls: Sequence[PendingCall], other_way: OtherWay, first: NodeSocket | None = None
    ) -> list[PendingCall]:
        """Make the calls, and wait until each has its `answer`. They may have begun on the socket `first`.

        If no socket can be made and the `other_way` is connected, return the calls that are still without one.
        """
        conversation = Conversation(self._node)
        for pending in calls:
            conversation.add(pending)
        try:
            self._busy[conversation] = None
            if first is not None:
                self._converse(first, conversation)
            # The sockets of a node that has restarted are all lost, so the next one is tried without a pause.
            while conversation.pending and not self._line and (socket := self.take_idle()):
                self._converse(socket, conversation)
            if conversation.pending:
                self._keep_connecting(conversation, other_way)
        finally:
            self._busy.pop(conversation, None)
        return list(conversation.pending.values())

    def read_facts(self, seconds: float) -> None:
        """Take in the facts that the node has sent. A new socket waits up to `seconds` for the first."""
        conversation = Conversation(self._node)
        end = time.monotonic() + seconds
        while socket := self.take_idle():
            if self._read_facts_on(socket, conversation, end):
                return
        if socket := NodeSocket.connect(self._node):
            self._read_facts_on(socket, conversation, end)

    def take_idle(self) -> NodeSocket | None:
        """Return an idle socket, which then belongs to the caller, or None."""
        while True:
            try:
                socket = self._idle.pop()
            except IndexError:
                return None
            if socket.socket.is_open():
                return socket

    def close_idle(self) -> None:
        """Close the sockets that no call uses."""
        while socket := self.take_idle():
            socket.socket.close()

    def close(self) -> None:
        """Close all sockets and wake all calls, after the client was marked as closed."""
        self.close_idle()
        for socket in self._busy.copy().values():
            if socket is not None:
                socket.socket.interrupt()
        for turn in self._line.copy():
            turn.set()

    def _keep_connecting(self, conversation: Conversation, other_way: OtherWay) -> None:
        """Try new sockets, and those that other threads put back, until the calls have ended."""
        turn = Flag()
        try:
            for pause in retry_pauses():
                turn.clear()
                if self._node.is_closed:
                    conversation.fail_all("the worker's connection was closed")
                elif self._line[:1] == [turn] and (socket := self.take_idle()):
                    self._leave_line(turn)
                    self._converse(socket, conversation)
                elif socket := self._connect(conversation, other_way):
                    self._converse(socket, conversation, turn)
                elif self._node.failure is None:
                    conversation.on_socket(None)  # The node runs, so the calls may wait until their deadline.
                else:
                    conversation.on_no_socket(time.monotonic())
                seconds_left = conversation.expire(time.monotonic())
                if not conversation.pending or other_way.is_connected():
                    return
                if turn not in self._line:
                    self._line.append(turn)
                    self._call_next()
                turn.wait(min(pause, seconds_left))
        finally:
            self._leave_line(turn)

    def _connect(self, conversation: Conversation, other_way: OtherWay) -> NodeSocket | None:
        """Return a new socket, or None if none can be made or the descriptors are left to the program."""
        if self._may_have_socket(conversation):
            socket = NodeSocket.connect(self._node)
            if socket is None:
                return None
            open_files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
            self._is_crowded = socket.socket.fileno() >= open_files // 2
            if self._may_have_socket(conversation):
                return socket
            socket.socket.close()
        other_way.start_if_possible()
        return None

    def _may_have_socket(self, conversation: Conversation) -> bool:
        """Return True while descriptors are plentiful, and otherwise for the `KEPT_SOCKETS` oldest callers."""
        return not self._is_crowded or conversation in islice(self._busy.copy(), KEPT_SOCKETS)

    def _converse(self, socket: NodeSocket, conversation: Conversation, turn: Flag | None = None) -> None:
        """Use the socket until the calls have ended or it is lost. The caller keeps its `turn` until it is greeted."""
        is_reusable = False
        try:
            self._busy[conversation] = socket
            conversation.on_socket(socket.minor)
            while conversation.pending and not self._node.is_closed:
                if turn is not None and socket.minor is not None:
                    self._leave_line(turn)
                socket.write(conversation)
                seconds_left = conversation.expire(time.monotonic())
                if conversation.pending:
                    socket.wait(seconds_left)
                    if not socket.read(conversation):
                        return
            is_reusable = conversation.is_clean and not conversation.pending and not socket.has_unwritten
        finally:
            self._busy[conversation] = None
            if is_reusable:
                self._put_back(socket)
            else:
                socket.socket.close()

    def _read_facts_on(self, socket: NodeSocket, conversation: Conversation, end: float) -> bool:
        """Read what has arrived, and wait for the greeting until `end`. Return False if the socket is lost."""
        socket.write(conversation)
        while socket.read(conversation):
            if socket.minor is not None or time.monotonic() >= end:
                self._put_back(socket)
                return True
            socket.wait(end - time.monotonic())
        return False

    def _put_back(self, socket: NodeSocket) -> None:
        if self._idle:
            kept = 1 if self._node.takes_few_sockets else max(KEPT_SOCKETS, len(self._busy))
            while len(self._idle) >= kept and (surplus := self.take_idle()):
                surplus.socket.close()
        self._idle.append(socket)
        if self._node.is_closed:  # `close` may have come before the socket.
            self.close_idle()
        if self._line:
            self._call_next()

    def _leave_line(self, turn: Flag) -> None:
        with suppress(ValueError):  # The thread is not in the line.
            self._line.remove(turn)
            self._call_next()

    def _call_next(self) -> None:
        """Wake the first thread in the line if there is a socket for it."""
        if self._idle:
            for turn in self._line[:1]:
                turn.set()
