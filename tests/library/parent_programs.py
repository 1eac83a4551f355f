"""Programs that run their node in a `ServiceProcess`: `python parent_programs.py NAME DIRECTORY`.

Each prints "ready" when the test may act, and then answers each line of its input with the result of a write.
"""

import ctypes
import logging
import os
import signal
import sys
import threading
from contextlib import ExitStack

import raftcluster
from raftcluster.server.stoppable import LOOK_SECONDS


def answer_lines(service: raftcluster.ServiceProcess) -> None:
    print("ready", flush=True)
    for line in sys.stdin:
        service.worker.config.set("key", line.strip(), deadline=60)
        print(service.worker.config.get("key"), service.wait(0), flush=True)


def plain(service: raftcluster.ServiceProcess) -> None:
    with service:
        answer_lines(service)


def started_by_thread(service: raftcluster.ServiceProcess) -> None:
    with ExitStack() as running:
        thread = threading.Thread(target=running.enter_context, args=(service,))
        thread.start()
        thread.join()
        answer_lines(service)


def with_exited_fork(service: raftcluster.ServiceProcess) -> None:
    with service:
        if (fork := os.fork()) == 0:
            service.worker.config.set("fork", True, deadline=60)
            service.stop()
            sys.exit()  # The fork leaves the `with` block, as the workers of gunicorn do.
        assert os.waitpid(fork, 0)[1] == 0
        assert service.worker.config.get("fork")
        answer_lines(service)


def with_living_forks(service: raftcluster.ServiceProcess) -> None:
    with service:
        for fork in (os.fork, ctypes.PyDLL(None).fork):  # The second skips Python's hooks, as uWSGI does.
            if fork() == 0:
                os.close(sys.stdout.fileno())
                signal.pause()
        answer_lines(service)


def with_closed_streams(service: raftcluster.ServiceProcess) -> None:
    kept = [os.dup(0), os.dup(1)]
    os.closerange(0, 2)
    with service:
        service.worker.close()  # Its socket may have taken one of the two numbers.
        for number, stream in enumerate(kept):
            os.dup2(stream, number)
        service.worker = raftcluster.Worker(sys.argv[2])
        answer_lines(service)


def handling_signals(service: raftcluster.ServiceProcess) -> None:
    os.setsid()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: os.write(1, b"handled\n"))
    plain(service)


def replaced_by_exec(service: raftcluster.ServiceProcess) -> None:
    with service:
        print("ready", flush=True)
        sys.stdin.readline()
        os.execvp("cat", ["cat"])


def exiting_without_leaving(service: raftcluster.ServiceProcess) -> None:
    service.__enter__()
    print("ready", flush=True)
    sys.stdin.readline()


def under_gevent(service: raftcluster.ServiceProcess) -> None:
    plain(service)


def waiting_in_greenlet(service: raftcluster.ServiceProcess) -> None:
    """Wait as the master of gunicorn does, with gevent's patch applied after the service was created."""
    from gevent import monkey

    monkey.patch_all()
    has_returned = threading.Event()
    with service:
        threading.Thread(target=lambda: service.wait() and has_returned.set(), daemon=True).start()
        if (fork := os.fork()) == 0:
            os._exit(has_returned.wait(3 * LOOK_SECONDS))
        assert os.waitpid(fork, 0)[1] == 0, "the wait has returned in the fork"
        service.stop()
        has_returned.wait()
        answer_lines(service)


def with_app(service: raftcluster.ServiceProcess) -> None:
    plain(raftcluster.ServiceProcess(sys.argv[2], app=os.environ["APP"]))


def ignoring_sigchld(service: raftcluster.ServiceProcess) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with_app(service)


def forking_while_logging(service: raftcluster.ServiceProcess) -> None:
    """Fork while a handler writes a record of the node, and log in the fork."""
    is_writing = threading.Event()
    is_forking = threading.Event()
    stream_lock = threading.Lock()  # Like that of a buffered file, Python does not reset it in a fork.

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            with stream_lock:
                if not is_writing.is_set():
                    is_writing.set()
                    is_forking.wait()

    raftcluster.internal.reporting.log_queue.FORK_SECONDS = 3600
    logging.getLogger("raftcluster").addHandler(Handler())
    with service:
        is_writing.wait()
        os.register_at_fork(before=is_forking.set)
        if (fork := os.fork()) == 0:
            os._exit(stream_lock.locked())
        print("the fork can log" if os.waitpid(fork, 0)[1] == 0 else "the fork would hang", flush=True)


def waiting_for_roster(service: raftcluster.ServiceProcess) -> None:
    roster = raftcluster.Roster.read("shop", os.environ["PEERS"], os.environ["SECRET"], node="a", mail=False)
    try:
        with raftcluster.ServiceProcess(sys.argv[2], roster=roster):
            raise AssertionError("the other hosts never start")
    except KeyboardInterrupt:
        print("interrupted", flush=True)
        sys.stdin.readline()


if __name__ == "__main__":
    if sys.argv[1] == "under_gevent":
        from gevent import monkey

        monkey.patch_all()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A shell ignores it for jobs in the background.
    logging.basicConfig(level=logging.INFO, format="program's log: %(name)s: %(message)s")
    globals()[sys.argv[1]](raftcluster.ServiceProcess(sys.argv[2]))
