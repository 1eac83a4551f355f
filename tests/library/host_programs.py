"""Small programs that treat a node or a worker as real programs do. `test_host_process` runs each in a process.

    python -m tests.library.host_programs FOLDER NAME node|worker

A worker's node is the program `serve`, whose pid is in the variable NODE_PID. Nothing of raftcluster is imported before
a program asks for it.
"""

import os
import random
import signal
import sys
import traceback
from contextlib import contextmanager, suppress

MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
PATIENT = 30.0
INTERRUPTS = int(os.environ.get("INTERRUPTS", "600"))
LONGEST_SECONDS = 100 + INTERRUPTS / 20


def machines():
    from raftcluster.objects import Counter, Queue

    class Visits(Counter, name="visits"): ...

    class Jobs(Queue[str], name="jobs"): ...

    return Visits, Jobs


@contextmanager
def opened(kind):
    """Yield a node or a worker, each named by a relative path, with its handles."""
    import raftcluster

    classes = machines()
    if kind == "node":
        settings = {"machines": [each() for each in classes], "nameservers": "none", "ready_seconds": 60}
        with raftcluster.Service("data", workers="workers.sock", policy=None, **settings) as service:
            yield Program(service.node, classes)
        return
    with raftcluster.Worker("workers.sock") as worker:
        yield Program(worker, classes)


def node_process():
    import psutil

    return psutil.Process(int(os.environ["NODE_PID"]))


class Program:
    """The usual work of a program."""

    def __init__(self, host, classes):
        from raftcluster import Mail

        self.host = host
        self.visits, self.jobs = (each(host, deadline=PATIENT) for each in classes)
        self.mails = [Mail(MAIL["client"], None, MAIL["sender"], MAIL["recipient"], None)]

    def calls(self):
        host = self.host
        return [
            lambda: host.config.set("a/b", 1, deadline=PATIENT),
            lambda: host.config.get("a/b"),
            lambda: host.config.log(limit=1),
            lambda: host.maillog.write("scanner", "pass"),
            self.visits.add,
            self.visits.get,
            self.check,
            self.do_job,
            self.hold_lease,
        ]

    def check(self):
        assert not self.host.greylist.check(**MAIL, deadline=PATIENT).degraded
        assert not self.host.greylist.check_many(self.mails, deadline=PATIENT)[0].degraded

    def do_job(self):
        self.jobs.put("job")
        self.jobs.acknowledge(self.jobs.get(wait=PATIENT).id)

    def hold_lease(self):
        lease = self.host.lease(os.urandom(8).hex(), wait=PATIENT)
        try:
            with lease:
                lease.check()
        finally:
            lease._close()

    def work(self):
        for call in self.calls():
            call()

    async def awork(self):
        host = self.host
        await host.config.aset("a/b", 1, deadline=PATIENT)
        assert await host.config.aget("a/b") == 1
        assert await host.config.alog(limit=1)
        assert not (await host.greylist.acheck(**MAIL, deadline=PATIENT)).degraded
        await self.jobs.aput("job")
        await self.jobs.aacknowledge((await self.jobs.aget(wait=PATIENT)).id)
        async with host.lease("scan", wait=PATIENT):
            await self.visits.aadd()


def serve(kind):
    with opened(kind):
        print("ready", flush=True)
        sys.stdin.read()


def interrupts(kind):
    from concurrent.futures import ThreadPoolExecutor

    signals = []

    def interrupt(*_):
        signals.append(None)
        raise KeyboardInterrupt

    signal.signal(signal.SIGALRM, interrupt)
    with opened(kind) as program, ThreadPoolExecutor(1) as other_thread:
        program.work()
        for number in range(INTERRUPTS):
            call = random.choice(program.calls())
            with suppress(KeyboardInterrupt):
                signal.setitimer(signal.ITIMER_REAL, 10 ** random.uniform(-5.5, -2.3))
                while len(signals) == number:  # Python drops an exception that is raised in a finalizer.
                    call()
            if number % 50 == 0:
                other_thread.submit(program.work).result()
        before = program.visits.add()
        assert program.visits.add() == before + 1
        program.work()


def _code_of_refusal(call):
    from raftcluster import RaftclusterError

    try:
        call()
    except RaftclusterError as error:
        return error.code
    return None


def _in_child(fork, work):
    """Fork, and have the child do `work`, which must not fail."""
    if not (child := fork()):
        signal.alarm(60)
        try:
            work()
            os._exit(0)
        finally:
            traceback.print_exc()
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0


def _call_in_fork(kind, calls):
    codes = [_code_of_refusal(call) for call in calls]
    assert set(codes) == {"forked" if kind == "node" else None}, codes


def fork(kind):
    with opened(kind) as program:
        program.work()
        _in_child(os.fork, lambda: _call_in_fork(kind, program.calls()))
        program.work()


def fork_in_c(kind):
    """Fork without Python's hooks, as uWSGI does. Any call may be the child's first."""
    import asyncio
    import ctypes

    # A thread that has asked for the GIL at the moment of such a fork would hang the child's interpreter.
    sys.setswitchinterval(PATIENT)
    c_fork = ctypes.PyDLL(None).fork
    with opened(kind) as program:
        program.work()
        asyncio.run(program.awork())
        for call in [*program.calls(), lambda: asyncio.run(program.awork())]:
            _in_child(c_fork, lambda call=call: _call_in_fork(kind, [call]))
        with program.host.lease("parent", seconds=600) as lease:
            _in_child(c_fork, lease.release)
            _in_child(c_fork, program.host.close)
            assert [each.name for each in program.host.lease.list(consistency="linearizable")] == ["parent"]
        program.work()


def daemon(kind):
    """Close all descriptors, with and without a fork before it. The files that get their numbers stay untouched."""
    import asyncio
    import gc
    import socket

    def close_all_and_call():
        os.closerange(3, 1_000)
        own = [each for _ in range(40) for each in socket.socketpair()]
        _call_in_fork(kind, [*program.calls(), lambda: asyncio.run(program.awork())])
        gc.collect()
        for first, second in zip(own[::2], own[1::2], strict=True):
            first.send(b"ours")
            second.send(b"ours")
            assert [first.recv(100), second.recv(100)] == [b"ours", b"ours"]
        for each in own:
            each.close()

    with opened(kind) as program:
        program.work()
        asyncio.run(program.awork())
        _in_child(os.fork, lambda: [close_all_and_call() for _ in range(2)])
        program.work()


def _inner_call(kind, program):
    """Make a call that interrupts another. A worker answers it; a node may also refuse it at once."""
    from raftcluster import Unavailable

    def check():
        verdict = program.host.greylist.check(**MAIL, deadline=PATIENT)
        assert not verdict.degraded or (kind, verdict.reason) == ("node", "unavailable")

    try:
        random.choice([*program.calls()[:6], check])()
    except Unavailable as error:
        if (kind, error.subject) != ("node", "thread"):
            raise


def signal_handlers(kind):
    handled = []
    with opened(kind) as program:
        program.work()
        signal.signal(signal.SIGALRM, lambda *_: handled.append(_inner_call(kind, program)))
        for number in range(INTERRUPTS):
            call = random.choice(program.calls())
            signal.setitimer(signal.ITIMER_REAL, 10 ** random.uniform(-5.5, -3))
            while len(handled) == number:
                call()


def destructors(kind):
    """The garbage collector runs a destructor at any allocation, on the program's thread or on one of the library."""
    import gc
    import threading

    destroyed = []
    errors = []
    sys.unraisablehook = lambda unraisable: errors.append(unraisable.exc_value)

    class Session:
        def __init__(self):
            self.cycle = self

        def __del__(self):
            destroyed.append(None)
            if threading.current_thread() is threading.main_thread():
                _inner_call(kind, program)
            else:
                _code_of_refusal(lambda: program.host.config.get("a/b"))

    with opened(kind) as program:
        program.work()
        gc.freeze()
        for number in range(INTERRUPTS // 3):
            call = random.choice(program.calls())
            gc.set_threshold(1_000)
            gc.collect()
            Session()
            gc.set_threshold(random.randint(1, 30))
            call()
            if len(destroyed) == number:
                gc.collect()
        gc.set_threshold(1_000)
    assert errors == []


def at_exit(kind):
    """End without closing anything, and make calls from `atexit` and from the destructor of a global."""
    import asyncio
    import atexit
    import ctypes
    import types

    class Settings:
        def __del__(self, write=os.write, mail=MAIL, deadline=PATIENT):
            verdict = program.host.greylist.check(**mail, deadline=deadline)
            write(1, b"degraded " if verdict.degraded else f"{verdict.action} ".encode())
            program.host.close()
            write(1, b"closed")

    def last_calls():
        program.check()
        program.visits.add()
        os.write(1, b"atexit ")

    atexit.register(last_calls)
    never_left = opened(kind)
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(never_left))  # Otherwise its destructor would close the host.
    program = never_left.__enter__()
    asyncio.run(program.awork())
    program.host.on_leader(id)
    program.host.config.apply("a/", id)
    assert program.host.lease("held", seconds=600).acquire()
    module = sys.modules["settings"] = types.ModuleType("settings")
    module.settings = Settings()


def default_sigpipe(kind):
    """SIGPIPE ends the process, as in many filters, and the other ends of its sockets go away."""
    import asyncio
    import socket

    import raftcluster
    from raftcluster.testing import Cluster

    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    with opened(kind) as program:
        asyncio.run(program.awork())
        program.work()
        if kind == "worker":
            node = node_process()
            node.kill()
            node.wait()
            assert program.host.greylist.check(**MAIL, deadline=0.1).degraded
            assert asyncio.run(program.host.greylist.acheck(**MAIL, deadline=0.1)).degraded
            return
        with socket.socket(socket.AF_UNIX) as deaf:
            deaf.connect("data/control.sock")
            deaf.shutdown(socket.SHUT_RD)
            deaf.send(b"\0\0\0\1\x90")
            assert raftcluster.Client("data/control.sock").status()
    with Cluster(3, replay=False) as cluster:
        leader = cluster[cluster.leader()]

        def break_links(replica):
            for link in leader._runtime._links._links.values():
                link._socket.shutdown(socket.SHUT_WR)
            leader._runtime._links.probe(float("inf"))

        leader._runtime.call(break_links, deadline=PATIENT)
        leader.config.set("a/b", 1, deadline=PATIENT)


def chdir(kind):
    os.mkdir("elsewhere")
    with opened(kind) as program:
        os.chdir("elsewhere")
        program.host.config.local.set("local/a", 1)
        program.work()
    assert os.listdir() == []


def _in_greenlets(program):
    import gevent

    import raftcluster

    client = raftcluster.Client("data/control.sock")
    gevent.joinall([gevent.spawn(work) for work in [program.work, client.status] * 4], raise_error=True)


def _node_is_refused():
    from raftcluster import Refusal

    try:
        with opened("node"):
            remedy = ""
    except Refusal as error:
        remedy = error.remedy
    assert "worker" in remedy.lower()


def gevent_before_import(kind):
    from gevent import monkey

    monkey.patch_all()
    if kind == "node":
        return _node_is_refused()
    with opened(kind) as program:
        return _in_greenlets(program)


def gevent_after_import(kind):
    from gevent import monkey

    import raftcluster

    if kind == "node":
        assert raftcluster.Service
        monkey.patch_all()
        return _node_is_refused()
    with opened(kind) as program:
        monkey.patch_all()
        return _in_greenlets(program)


def gevent_native_threads(kind):
    """A socket that was made on a thread of gevent's pool serves the greenlets of the main thread afterwards."""
    import gevent
    from gevent import monkey
    from gevent.threadpool import ThreadPool

    monkey.patch_all()
    if kind == "node":
        return _node_is_refused()
    with opened(kind) as program:
        for _ in range(3):
            pool = ThreadPool(6)
            for job in [pool.spawn(program.host.config.keys) for _ in range(6)]:
                job.get()
            pool.kill()
            gevent.joinall([gevent.spawn(program.work) for _ in range(6)], raise_error=True)
    return None


def uvloop_policy(kind):
    import asyncio

    import uvloop

    asyncio.set_event_loop_policy(uvloop.EventLoopPolicy())
    with opened(kind) as program:
        program.work()
        asyncio.run(program.awork())


def cancellation(kind):
    import asyncio

    async def with_clean_up(program, begun, results):
        try:
            begun.set()
            await asyncio.Event().wait()
        finally:
            results.append(await program.jobs.aget(wait=0.05))

    async def main(program):
        begun = asyncio.Event()
        results = []
        task = asyncio.create_task(with_clean_up(program, begun, results))
        await begun.wait()
        task.cancel()
        await asyncio.wait([task])
        assert results == [None]
        for _ in range(60):
            with suppress(TimeoutError):
                await asyncio.wait_for(program.awork(), 10 ** random.uniform(-4, -1.3))
        await program.awork()

    with opened(kind) as program:
        asyncio.run(main(program))


def full_executor(kind):
    import asyncio
    import threading

    async def main(program):
        done = threading.Event()
        scanners = [asyncio.get_running_loop().run_in_executor(None, done.wait) for _ in range(64)]
        try:
            await program.awork()
        finally:
            done.set()
        await asyncio.gather(*scanners)

    with opened(kind) as program:
        asyncio.run(main(program))


def _all_calls_end(program):
    """Make calls that the node does not answer. One that waited for it would wait for 120 s, or for ever."""
    import asyncio

    from raftcluster import OutcomeUnknown, Unavailable

    host = program.host

    async def main():
        calls = [host.config.aset("a/b", 2), host.config.aget("a/b"), host.config.ahistory("a/b")]
        calls += [host.lease("scan").aacquire(), type(program.visits)(host, deadline=0.5).aadd()]
        calls += [host.notifications.apublish("info", "text", deadline=0.5) for _ in range(500)]
        return await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), PATIENT)

    for outcome in asyncio.run(main()):
        assert isinstance(outcome, Unavailable | OutcomeUnknown), repr(outcome)
    assert host.greylist.check(**MAIL, deadline=0.1).degraded
    assert host.greylist.check_many(program.mails, deadline=0.1)[0].degraded


def node_down(kind):
    with opened(kind) as program:
        if kind == "node":
            program.host.close()
        else:
            node_process().kill()
        _all_calls_end(program)


def node_paused(kind):
    import threading

    from tests.support.helpers import eventually

    with opened(kind) as program:
        program.work()
        resumed = threading.Event()
        if kind == "node":
            program.host._runtime.post(resumed.wait)
        else:
            node = node_process()
            node.suspend()
            eventually(lambda: node.status() == "stopped")
        try:
            _all_calls_end(program)
        finally:
            resumed.set()


def busy_threads(kind):
    import email
    import logging
    import threading

    done = threading.Event()
    named = threading.Event()
    logging.getLogger("raftcluster.node").addFilter(
        lambda record: "busy application threads" in record.getMessage() and named.set()
    )

    def scan():
        while not done.is_set():
            email.message_from_string("Subject: Hello\n\nHello\n" * 50)

    with opened(kind) as program:
        for _ in range(8):
            threading.Thread(target=scan, daemon=True).start()
        if kind == "node":
            assert named.wait(90)
        else:
            program.check()
        done.set()


def main():
    import faulthandler

    folder, name, kind = sys.argv[1:]
    os.chdir(folder)
    if name != "serve":
        faulthandler.dump_traceback_later(LONGEST_SECONDS, exit=True)
    random.seed(os.environ.get("SEED", "1"))
    globals()[name](kind)


if __name__ == "__main__":
    main()
