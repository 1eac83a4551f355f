"""A node in a program's own process serves all workers of its host, as far as its open files allow."""

import os
import resource
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil
import pytest

import raftcluster
from raftcluster import Client, Worker
from raftcluster.calls.protocol import END, ERROR, ITEM, PAGE, VALUE
from raftcluster.server.open_files import raise_file_limit
from tests.support.helpers import eventually, free_ports
from tests.support.raw_client import RawClient
from tests.support.served import started

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

PROGRAM = """
import os, resource, sys, threading

def serve():
    threading.main_thread().join()
    from raftcluster.internal import limits
    limits.CALL_SECONDS = 30.0
    import raftcluster
    with raftcluster.Service("data", workers="workers.sock", policy=None, nameservers="none") as service:
        own_files = [open(os.devnull) for _ in range(own)]
        open("ready", "w").close()
        service.wait()

os.chdir(sys.argv[1])
soft, hard, own = map(int, sys.argv[2:])
resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
threading.Thread(target=serve).start()
"""
"""The main thread of this program has returned before the library is even imported."""
CHECK = ["192.0.2.7", "a@example.net", "b@example.org", None, None, False, False, "", 30.0]


@contextmanager
def program(folder: Path, *, hard_limit: int, own_files: int = 0) -> Iterator[psutil.Process]:
    """Run `PROGRAM` under the usual soft limit of 1,024 open files."""
    raftcluster.init(folder / "data", cluster="test", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    words = [sys.executable, "-c", PROGRAM, str(folder), "1024", str(hard_limit), str(own_files)]
    with ExitStack() as undo:
        undo.callback(resource.setrlimit, resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE))
        raise_file_limit()
        child = started("program", words, folder / "log")
        undo.callback(child.kill)
        eventually(lambda: (folder / "ready").exists() or not child.alive())
        assert child.alive(), (folder / "log").read_text()
        yield psutil.Process(child.process.pid)


def test_service_keeps_running_after_the_main_thread_returns(tmp_path: Path) -> None:
    with program(tmp_path, hard_limit=4_096) as process, Worker(tmp_path / "workers.sock") as worker:
        worker.config.set("a", 1)
        assert worker.config.get("a") == 1
        assert Client(tmp_path / "data" / "control.sock").status()["name"] == "mx1"
        with RawClient(worker.path) as raw:
            worker.greylist.configure({"delay": 240})
            assert raw.receive()[2]["without"][1] == 240
        assert process.rlimit(resource.RLIMIT_NOFILE)[0] == 1_024, "a few workers leave the program's limit alone"


@pytest.mark.nightly
def test_server_handles_a_thousand_workers(tmp_path: Path) -> None:
    with program(tmp_path, hard_limit=4_096) as process, ExitStack() as connected:
        path = str(tmp_path / "workers.sock")
        with Worker(path) as worker:
            worker.config.set("a/b", 1)
        before = process.memory_info().rss
        workers = [connected.enter_context(RawClient(path)) for _ in range(1_000)]
        idle = process.memory_info().rss
        calls = [
            ("leaders.watch", {}, [ITEM]),
            ("check", CHECK, [VALUE]),
            ("config.get", {"key": "a/b"}, [VALUE]),
            ("config.log", {}, [PAGE, END]),
            ("config.updates", {"prefix": "a/", "known": None}, [ITEM, ITEM, END]),
            ("config.set", {"key": "c", "value": 2}, [VALUE]),
        ]
        for number, (method, arguments, kinds) in enumerate(calls, 1):
            for raw in workers:
                raw.send([number, method, arguments, None])
            for raw in workers:
                assert [raw.receive()[1] for _ in kinds] == kinds, method
        used = process.memory_info().rss
        print(f"MB without workers: {before / 1e6:.0f}, idle: {idle / 1e6:.0f}, after the calls: {used / 1e6:.0f}")
        assert idle - before < 16e6
        assert used < 200e6
        assert process.num_threads() < 200
        low_descriptors = [name for name in os.listdir(f"/proc/{process.pid}/fd") if int(name) < 1_024]
        assert len(low_descriptors) < 512, "the program can still use select"


@pytest.mark.nightly
@pytest.mark.parametrize(("own_files", "admitted"), [(0, 256), (750, 128)])
def test_workers_beyond_the_open_file_limit_are_rejected_with_an_alarm(
    tmp_path: Path, own_files: int, admitted: int
) -> None:
    with program(tmp_path, hard_limit=1_024, own_files=own_files), ExitStack() as connected:
        path = str(tmp_path / "workers.sock")
        workers = [RawClient(path) for _ in range(1_100)]
        for raw in workers:
            connected.callback(raw.socket.close)
        greetings = [raw.receive() for raw in workers]
        assert [kind for _, kind, _ in greetings] == [ITEM] * admitted + [ERROR] * (1_100 - admitted)
        refusal = greetings[-1][2]
        assert f"more than {admitted} worker connections" in refusal["message"]
        assert "LimitNOFILE" in refusal["remedy"]
        assert refusal["facts"] == greetings[0][2]

        control = Client(tmp_path / "data" / "control.sock")
        eventually(lambda: "workers-refused" in [each["code"] for each in control.status()["cluster_alarms"]])
        control.config.set("a", 1)
        workers[0].send([1, "config.get", {"key": "a"}, None])
        assert workers[0].receive() == [1, VALUE, 1]

        workers[0].socket.close()
        with Worker(path) as worker:
            assert worker.config.get("a") == 1
