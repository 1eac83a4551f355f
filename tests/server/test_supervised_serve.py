"""`serve --app` runs its node in a child process, and still looks like one process to its operator and its clients."""

import os
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

from raftcluster import Client, Worker
from raftcluster.errors import AddressInUse
from raftcluster.hosts.installation import scripts
from raftcluster.internal.system import hash_seed
from raftcluster.internal.system.launcher import lock_holder
from raftcluster.testing import Cluster
from tests.server.policy_request import REQUEST
from tests.support import commands
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

MAIL = {"client": "192.0.2.7", "sender": "anna@example.net", "recipient": "ben@example.org"}
APP = """
import os, pathlib, threading
gate = pathlib.Path(__file__).with_name("gate")
if gate.exists():
    gate.write_text(str(os.getpid()))
while gate.exists():
    threading.Event().wait(0.02)
app = []
"""
"""An application whose import waits while the file `gate` exists."""


class Serve:
    """A standalone `raftcluster serve --app`, with the socket of its service manager."""

    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.directory, self.gate = folder / "node", folder / "gate"
        self.port, self.policy = free_ports(2)
        self._cleanup = cleanup
        (folder / "shop.py").write_text(APP)
        self._systemd = cleanup.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self._systemd.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        self._systemd.bind(str(folder / "notify"))
        self._systemd.settimeout(PATIENCE_SECONDS)

    def launch(self) -> None:
        folder = self.directory.parent
        words = [str(Path(sys.executable).with_name("raftcluster")), "-C", str(self.directory), "serve"]
        words += ["--app", "shop:app", "--standalone", "--name", "own", "--node", "mx9", "--no-firewall"]
        words += ["--listen", f"127.0.0.1:{self.port}", "--policy", f"inet:127.0.0.1:{self.policy}"]
        words += ["--deadline", "30s", "--nameserver", "none"]
        variables = {**os.environ, "PYTHONPATH": f"{ROOT}:{folder}", "NOTIFY_SOCKET": self._systemd.getsockname()}
        variables.pop("PYTHONHASHSEED", None)
        self.child = Child("serve", words, folder / "log", env=variables)
        self._cleanup.callback(self.child.stop, PATIENCE_SECONDS)

    def notification(self) -> bytes:
        """Return the next notification. The unit accepts only those of its main process."""
        state, ((_, _, credentials),), _, _ = self._systemd.recvmsg(4096, 64)
        assert struct.unpack("iII", credentials)[0] == self.child.process.pid
        return state

    def wait_at_gate(self) -> None:
        eventually(lambda: self.child.alive() and self.gate.read_text(), PATIENCE_SECONDS)

    def ask_policy(self) -> bytes:
        with socket.create_connection(("127.0.0.1", self.policy), PATIENCE_SECONDS) as connection:
            connection.sendall(REQUEST)
            return connection.recv(1000)

    def exit_code(self) -> int:
        return self.child.process.wait(PATIENCE_SECONDS)


@pytest.fixture
def serve(tmp_path: Path) -> Iterator[Serve]:
    with ExitStack() as cleanup:
        yield Serve(tmp_path, cleanup)


def join_up_to_gate(serve: Serve, cluster: Cluster) -> None:
    """Start the service, and let it join. Return when its new process is importing the application."""
    serve.launch()
    assert serve.notification() == b"READY=1"
    serve.gate.touch()
    with Client(serve.directory) as client:
        client.cluster.join(cluster.client(0).cluster.invite("mx9", ["127.0.0.1"]))
    serve.wait_at_gate()


def test_new_clients_wait_while_the_node_moves_to_a_process_with_the_seed_of_its_new_cluster(serve: Serve) -> None:
    with Cluster(1, replay=False, standalone=True) as cluster, ThreadPoolExecutor(3) as pool:
        join_up_to_gate(serve, cluster)
        with Worker(serve.directory) as worker, Client(serve.directory, timeout=1) as client:
            try:
                checked = pool.submit(worker.greylist.check, **MAIL, deadline=1)
                calls = [checked, pool.submit(client.members.list), pool.submit(serve.ask_policy)]
                assert "changing its cluster" in commands.run(serve.directory, "health", "--timeout", "2s").stdout
                assert not wait(calls, 0).done
            finally:
                serve.gate.unlink()
            verdict, members, answer = (each.result() for each in calls)
        assert verdict.reason in ("new", "outcome-unknown")  # The latter is for a busy machine.
        assert (len(members), b"Greylisted" in answer) == (2, True)
        assert hash_seed.read(serve.directory) == hash_seed.read(cluster.path(0))
        assert serve.notification() == b"READY=1"
        process = psutil.Process(serve.child.process.pid)
        eventually(lambda: [each.pid for each in process.children()] == [lock_holder(serve.directory)])
        assert process.name() == "raftcluster"

        process.send_signal(signal.SIGHUP)
        eventually(lambda: "SIGHUP is ignored" in serve.child.tail())
        for each in (*process.children(recursive=True), process):  # As systemd does.
            with suppress(psutil.NoSuchProcess):
                each.terminate()
        assert (serve.notification(), serve.exit_code()) == (b"STOPPING=1", 0)
        assert not list(serve.directory.glob("*.sock"))


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL])
def test_no_process_is_left_if_serve_ends_between_two_children(serve: Serve, end: signal.Signals) -> None:
    with Cluster(1, replay=False, standalone=True) as cluster:
        join_up_to_gate(serve, cluster)
        children = psutil.Process(serve.child.process.pid).children(recursive=True)
        serve.child.process.send_signal(end)
        assert serve.exit_code() == (0 if end == signal.SIGTERM else -end)
        eventually(lambda: all(map(has_exited, children)), PATIENCE_SECONDS)


def has_exited(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


@pytest.mark.parametrize(("sent", "code"), [(signal.SIGTERM, 0), (signal.SIGKILL, 137)])
def test_signal_to_the_process_of_the_node_ends_serve(serve: Serve, sent: signal.Signals, code: int) -> None:
    serve.launch()
    assert serve.notification() == b"READY=1"
    psutil.Process(lock_holder(serve.directory)).send_signal(sent)
    assert serve.exit_code() == code


def test_push_sees_that_the_node_is_running(serve: Serve, tmp_path: Path) -> None:
    serve.launch()
    assert serve.notification() == b"READY=1"
    look = ["sh", "-c", scripts.HEAD + scripts.LOOK, "sh", str(tmp_path / "prefix"), str(serve.directory), ""]
    assert "running=" in subprocess.check_output(look, text=True)


def test_stop_does_not_wait_for_the_import_of_the_application(serve: Serve) -> None:
    serve.gate.touch()
    serve.launch()
    serve.wait_at_gate()
    assert serve.child.stop(PATIENCE_SECONDS) == 0


def test_failed_start_has_its_exit_code_and_is_shown_by_status(serve: Serve) -> None:
    with socket.create_server(("127.0.0.1", serve.policy)):
        serve.launch()
        assert serve.exit_code() == AddressInUse.exit_code
    assert serve.child.tail().splitlines()[-1].startswith("error: ")
    assert str(serve.policy) in commands.run(serve.directory, "status").stdout
