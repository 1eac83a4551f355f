"""`health` is OK only while a real `serve` decides mail."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftcluster import Client, NodeHealth, Service, Standalone, Worker
from tests.server.policy_request import REQUEST
from tests.support import commands, served
from tests.support.children import Child
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


class Host:
    """A standalone `serve` that stands still in its start and its stop while the file `gate` exists."""

    def __init__(self, folder: Path) -> None:
        self.directory, self.gate = folder / "node", folder / "gate"
        port, self._policy = free_ports(2)
        self.gate.touch()
        options = ["--standalone", "--name", "mail", "--listen", f"127.0.0.1:{port}", "--no-firewall"]
        options += ["--policy", f"inet:127.0.0.1:{self._policy}", "--deadline", "30s", "--nameserver", "none"]
        words = [*served.program(), "-C", str(self.directory), "serve", *options]
        words += ["--app", "tests.server.gated_start:GatedStart"]
        self.child: Child = served.started("serve", words, folder / "log", GATE=str(self.gate))

    def health(self, timeout: str = "60s") -> str:
        return commands.run(self.directory, "health", "--timeout", timeout).stdout

    def wait_at_gate(self, place: str) -> None:
        eventually(lambda: self.child.alive() and self.gate.read_text() == place, PATIENCE_SECONDS)

    def check_at_first_ok(self) -> None:
        """Open the gate, and require that a check is decided as soon as `health` is OK."""
        self.gate.unlink()
        eventually(lambda: self.health().startswith("RAFTCLUSTER OK"), PATIENCE_SECONDS)
        with socket.create_connection(("127.0.0.1", self._policy), PATIENCE_SECONDS) as connection:
            connection.sendall(REQUEST)
            assert b"Greylisted" in connection.recv(1000)
        self.gate.touch()


def test_health_is_ok_only_between_the_start_and_the_stop_of_the_servers(tmp_path: Path) -> None:
    host = Host(tmp_path)
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(1))
        stack.callback(host.child.kill)
        host.wait_at_gate("start")
        with Client(host.directory) as client, Worker(host.directory) as worker:
            client.wait_ready(PATIENCE_SECONDS)
            for caller in (client, worker):
                assert "is starting or stopping" in NodeHealth.from_status(caller.status()).summary
        assert host.health().startswith("RAFTCLUSTER WARNING")
        host.check_at_first_ok()

        dismantled = pool.submit(stack.enter_context(Client(host.directory)).cluster.dismantle, "mail")
        host.wait_at_gate("stop")
        assert "CRITICAL - this host is changing its cluster" in host.health("3s")
        host.check_at_first_ok()
        dismantled.result()

        host.child.process.terminate()
        host.wait_at_gate("stop")
        assert "is starting or stopping" in host.health()
        host.gate.unlink()
        assert host.child.process.wait(PATIENCE_SECONDS) == 0


def test_node_worker_and_client_of_a_service_have_the_same_status(tmp_path: Path) -> None:
    standalone = Standalone(cluster="mail", node="mx1", listen=("127.0.0.1", *free_ports(1)), mail=False)
    with Service(tmp_path / "n", standalone=standalone) as service:
        own = service.node.status()
        assert (own["starting"], own["workers"]["path"]) == (False, str(tmp_path / "n/workers.sock"))
        with Client(tmp_path / "n") as client, Worker(tmp_path / "n") as worker:
            assert client.status().keys() == worker.status().keys() == own.keys()
