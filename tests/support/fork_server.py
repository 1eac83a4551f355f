"""Processes that are forked from one that has already imported the library.

This saves the imports, which are most of what a node costs in a test.

`python -m tests.support.fork_server MODULE` is the process that forks. Its standard input is a socket, on which each
message asks for a new process.
"""

import atexit
import ctypes
import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from typing import IO, Any, NoReturn

from raftcluster.internal import failpoints
from tests.support.checkout import ROOT
from tests.support.children import Child

PR_SET_PDEATHSIG = 1
MESSAGE_BYTES = 1 << 17

_servers: dict[str, socket.socket] = {}


class ForkedChild(Child):
    """A child whose `arguments` are the name of a module, whose `main()` it runs, and the arguments for that.

    Of the variables that the library reads when it is imported, `env` can only set the failpoint. The child waits for
    its threads and runs its `atexit` handlers, but the destructors of its globals do not run.
    """

    def _start(self, arguments: Sequence[str], output: IO[bytes], env: Mapping[str, str] | None, pipes: bool) -> Any:
        return _Process(arguments, output, dict(env or os.environ), pipes)


class _Process:
    """The part of `subprocess.Popen` that tests use."""

    def __init__(self, words: Sequence[str], log: IO[bytes], env: dict[str, str], pipes: bool) -> None:
        self.stdin = self.stdout = None
        self.returncode: int | None = None
        reports, their_reports = os.pipe()
        if pipes:
            (their_input, our_input), (our_output, their_output) = os.pipe(), os.pipe()
            self.stdin, self.stdout = os.fdopen(our_input, "w"), os.fdopen(our_output)
        else:
            their_input, their_output = os.open(os.devnull, os.O_RDONLY), os.dup(log.fileno())
        theirs = [their_input, their_output, os.dup(log.fileno()), their_reports]
        socket.send_fds(_server(words[0]), [json.dumps([words, env]).encode()], theirs)
        for descriptor in theirs:
            os.close(descriptor)
        self._reports = os.fdopen(reports, "rb", buffering=0)
        self.pid = int(self._reports.readline())

    def poll(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            return self.wait(0)
        return None

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            poller = select.poll()
            poller.register(self._reports, select.POLLIN)
            if not poller.poll(None if timeout is None else 1000 * timeout):
                raise subprocess.TimeoutExpired(str(self.pid), timeout or 0)
            with self._reports:
                self.returncode = int(self._reports.readline())
        return self.returncode

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def send_signal(self, number: signal.Signals) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)


def _server(module: str) -> socket.socket:
    return _servers.get(module) or start_server(module, {})


def start_server(module: str, variables: Mapping[str, str]) -> socket.socket:
    """Start the process that forks the children of `module`. Call this only if it needs further `variables`."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-m", __name__, module],
            cwd=ROOT,
            stdin=theirs.fileno(),
            stdout=subprocess.DEVNULL,
            env={**os.environ, **variables},
        )
    atexit.register(process.wait)
    atexit.register(ours.close)
    _servers[module] = ours
    return ours


# ---- in the server


def _preload_node() -> None:
    """Load what a node with mail loads only when it starts, so that each child does not have to."""
    for module in ("assembly.service", "assembly.node", "assembly.operations", "mail.extensions", "mail.postfix.api"):
        import_module(f"raftcluster.{module}")
    import_module("raftcluster.mail.greylist.envelope.client_names").load_suffixes()


def _fork() -> int:
    """Fork a process that the kernel ends with this one."""
    if (pid := os.fork()) == 0:
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    return pid


def _supervise(main: Callable[[], None], request: bytes, streams: list[int], reports: int) -> NoReturn:
    """Run `main` in a child, and report its pid and then its exit status."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    pid = _fork()
    for number, descriptor in enumerate(streams):
        if pid == 0:
            os.dup2(descriptor, number)
        os.close(descriptor)
    if pid == 0:
        os.close(reports)
        _run(main, *json.loads(request))
    os.write(reports, b"%d\n" % pid)
    os.write(reports, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    os._exit(0)


def _run(main: Callable[[], None], words: list[str], env: dict[str, str]) -> NoReturn:
    sys.argv = words
    os.environ.clear()
    os.environ.update(env)
    if failpoint := env.get(failpoints.VARIABLE):
        name, _, count = failpoint.partition(":")
        failpoints.arm(name, int(count or 1))
    try:
        main()
    except SystemExit as end:
        if isinstance(end.code, int):
            _exit(end.code)
        raise
    _exit(0)


def _exit(status: int) -> NoReturn:
    """Exit as Python does, but leave the modules intact. Taking them apart costs five times as much as a command."""
    threading._shutdown()  # type: ignore[attr-defined]
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


def _serve(module: str) -> None:
    main = import_module(module).main
    _preload_node()  # The module comes first, because it may change limits that are read on import.
    import_module("raftcluster.transport.mint").check_interpreter()  # once for all nodes
    gc.freeze()  # A collection in a child would copy every page.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    requests = socket.socket(fileno=os.dup(0))
    while (received := socket.recv_fds(requests, MESSAGE_BYTES, 4))[0]:
        request, descriptors, *_ = received
        if _fork() == 0:
            requests.close()
            _supervise(main, request, descriptors[:3], descriptors[3])
        for descriptor in descriptors:
            os.close(descriptor)


if __name__ == "__main__":
    _serve(sys.argv[1])
