"""`Tunnel`, which gives a client sockets that lead to the node of another host.

Each socket is one SSH session, in which `relay.sh` copies bytes to and from the node's control socket. sshd's own
forwarding could not use sudo, and is often disabled. The tunnel knows nothing of the calls that it carries.
"""

import errno
import os
import re
import secrets
import socket
import subprocess
import tempfile
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Final

from raftcluster.calls.access import sockets_beside
from raftcluster.calls.guarded_socket import RECEIVE_BYTES, GuardedSocket
from raftcluster.calls.known_node import KnownNode
from raftcluster.calls.socket_path import CONTROL
from raftcluster.errors import MissingPrivilege, NotRunning, RaftclusterError
from raftcluster.hosts.remote.passwords import Sudo
from raftcluster.hosts.remote.shell import LINE_BYTES, CommandResult
from raftcluster.hosts.remote.ssh import Failure, Ssh, SshFailed
from raftcluster.hosts.script_files import read_script
from raftcluster.internal.concurrency.supervision import SupervisedPart

CONNECT_PAUSE_SECONDS: Final = 0.2
"""The pause between two attempts to open the node's socket, which share one login."""
LOGIN_PAUSE_SECONDS: Final = 2.0
"""The pause between two attempts to log in to a host that is unreachable."""
_RELAY: Final = read_script("relay.sh")


class Tunnel:
    """The sockets of one `NodeConnection` to another host. Thread-safe.

    A socket is handed out at once, and a thread then logs in and waits for the node. Meanwhile the node counts as
    restarting, so that calls wait for it beyond their deadlines. The tunnel logs in only while it is needed, because
    the connection asks for a new socket twice a second for as long as it has none.
    """

    def __init__(self, shell: Ssh, sudo: Sudo | None, directory: str, wait_seconds: float) -> None:
        """Set up the tunnel to the node in `directory`, which gets `wait_seconds` to answer."""
        self._shell = shell
        self._sudo = sudo
        self._directory = directory
        self._wait_seconds = wait_seconds
        self._needed_until = 0.0
        # The last reason that the tunnel has seen or given for the lack of a socket.
        self._failure: RaftclusterError | None = None
        self._sessions: set[subprocess.Popen[bytes]] = set()

    def note_needed(self) -> None:
        """Record that a call begins, for which the tunnel is to wait for the node."""
        self._needed_until = time.monotonic() + self._wait_seconds

    def connect(self, node: KnownNode) -> GuardedSocket | None:
        """Return a new socket, or None if `node.failure` stands. Never blocks."""
        if node.failure is None:  # A greeted socket has ended, and calls may be waiting for the next node.
            self.note_needed()
        elif node.failure is not self._failure:  # The node itself has refused the last socket.
            self._give_up(node, node.failure)
        if time.monotonic() >= self._needed_until:
            node.is_restarting = False
            return None
        node.failure = self._failure = self._not_running(node)
        node.is_restarting = True
        near, far = socket.socketpair()
        SupervisedPart("raftcluster-ssh").new_thread(partial(self._serve, node, far)).start()
        return GuardedSocket.adopt(near.detach())

    def close(self) -> None:
        """End all sessions. The connection must already be closed."""
        for session in self._sessions.copy():
            session.kill()
            session.wait()

    def _serve(self, node: KnownNode, far: socket.socket) -> None:
        """Carry one socket. Unless its end was orderly, `node.failure` has the reason before the client sees it."""
        with far:
            try:
                while not self._try_session(node, far):
                    time.sleep(LOGIN_PAUSE_SECONDS)
            except RaftclusterError as error:
                self._give_up(node, error)
            finally:
                far.shutdown(socket.SHUT_RDWR)  # A forked child may have a copy of the descriptor.

    def _try_session(self, node: KnownNode, far: socket.socket) -> bool:
        """Log in, and relay until the socket ends. Return False if the host is unreachable, and may still return."""
        try:
            self._run_session(node, far)
        except SshFailed as error:
            if error.failure is not Failure.UNREACHABLE or not self._is_needed(node):
                raise
            node.failure = self._failure = error
            return False
        return True

    def _run_session(self, node: KnownNode, far: socket.socket) -> None:
        mark = secrets.token_hex(16)
        path = Path(self._directory)
        sockets = sockets_beside(str(path if path.suffix == ".sock" else path / CONTROL))
        prefix, preamble = self._sudo.access() if self._sudo else ([], "")
        command = [*prefix, "sh", "-c", _RELAY, "sh", mark, *sockets]
        with tempfile.TemporaryFile() as errors:
            session = self._shell.attach(command, preamble, errors)
            assert session.stdin is not None and session.stdout is not None
            self._sessions.add(session)
            try:
                if not self._wait_for_node(node, session.stdin, session.stdout, mark):
                    status = session.wait()
                    errors.seek(0)
                    text = errors.read(LINE_BYTES).decode(errors="replace")
                    raise self._shell.error_of(CommandResult(status, "", text))
                _relay(far, session)
            finally:
                session.kill()
                session.wait()
                session.stdin.close()
                session.stdout.close()
                self._sessions.discard(session)

    def _wait_for_node(self, node: KnownNode, stdin: IO[bytes], stdout: IO[bytes], mark: str) -> bool:
        """Have the relay connect to the node. Return False if the session has ended instead."""
        answer = re.compile(rf"{mark} (\d+)\n".encode())
        while self._is_needed(node):
            with suppress(BrokenPipeError):
                stdin.write(b"\n")
            # The account's startup files may print anything first.
            lines = iter(partial(stdout.readline, LINE_BYTES), b"")
            found = next(filter(None, map(answer.search, lines)), None)
            if found is None:
                return False
            if (code := int(found[1])) == 0:
                return True
            if code in (errno.EACCES, errno.EPERM):
                remedy = f"pass root=True, or log in to {self._shell.host} as the node's user"
                text = f"cannot open the node's socket: {os.strerror(code)}"
                raise MissingPrivilege(text, subject=node.path, remedy=remedy)
            time.sleep(CONNECT_PAUSE_SECONDS)
        raise self._not_running(node)

    def _is_needed(self, node: KnownNode) -> bool:
        return not node.is_closed and time.monotonic() < self._needed_until

    def _give_up(self, node: KnownNode, error: RaftclusterError) -> None:
        """Let the waiting calls fail with `error`, and log in no more until the next call."""
        self._needed_until = 0.0
        node.failure = self._failure = error
        node.is_restarting = False

    def _not_running(self, node: KnownNode) -> NotRunning:
        remedy = f"start the service on {self._shell.host}, and check that its data directory is {self._directory}"
        return NotRunning("no node answers", subject=node.path, remedy=remedy)


def _relay(far: socket.socket, session: subprocess.Popen[bytes]) -> None:
    """Copy bytes until either side ends. Each direction has a thread, so that neither can block the other."""
    stdin, stdout = session.stdin, session.stdout
    assert stdin is not None and stdout is not None

    def send() -> None:
        with suppress(OSError):
            while data := far.recv(RECEIVE_BYTES):
                while data:
                    data = data[stdin.write(data) :]
        session.kill()

    sender = SupervisedPart("raftcluster-ssh").new_thread(send)
    sender.start()
    with suppress(OSError):
        while data := stdout.read(RECEIVE_BYTES):
            far.sendall(data)
    far.shutdown(socket.SHUT_RDWR)
    sender.join()
