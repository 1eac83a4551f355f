"""Redis 7: a primary and two replicas on loopback, mutual TLS everywhere, `appendfsync always` on all three.

A check is a Lua script on the primary, followed by `WAIT 1`, which returns when at least one replica has received it.
With this setting the replica syncs it to its own file before it acknowledges, although Redis 7.0 does not promise that.
"""

import subprocess
from pathlib import Path

from benchmarks.support.load import Sample, Window
from benchmarks.throughput.peers import client
from benchmarks.throughput.peers.nodes import NODES, START_SECONDS, Servers
from tests.support.helpers import eventually, free_ports


class Redis(Servers):
    """Asked on a connection for each check in flight."""

    _server, _cli = "redis-server", "redis-cli"

    def start(self) -> None:
        self._certificates = client.Certificates.make(self.directory)
        self._ports = free_ports(NODES)
        for number, port in enumerate(self._ports):
            home = self.directory / f"server{number}"
            home.mkdir()
            arguments = [self._server, *self._settings(port, home)]
            if number > 0:
                arguments += ["--replicaof", "127.0.0.1", str(self._ports[0])]
            self.spawn(home.name, arguments)
        eventually(self._complete, START_SECONDS, "both replicas follow the primary")

    def _settings(self, port: int, home: Path) -> list[str]:
        ca, certificate, key = map(str, vars(self._certificates).values())
        return [
            *("--port", "0", "--tls-port", str(port), "--bind", "127.0.0.1", "--dir", str(home), "--save", ""),
            *("--tls-ca-cert-file", ca, "--tls-cert-file", certificate, "--tls-key-file", key),
            *("--tls-auth-clients", "yes", "--tls-replication", "yes"),
            *("--appendonly", "yes", "--appendfsync", "always", "--maxclients", "5000"),
            *("--repl-diskless-sync", "no"),  # Replicas would wait five seconds for their first copy.
        ]

    def _command(self, port: int, *words: str) -> str:
        ca, certificate, key = map(str, vars(self._certificates).values())
        secure = ["--tls", "--cacert", ca, "--cert", certificate, "--key", key]
        command = [self._cli, "-h", "127.0.0.1", "-p", str(port), *secure, *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=START_SECONDS).stdout

    def _complete(self) -> bool:
        for child in self.children:
            child.alive()
        return self._command(self._ports[0], "INFO", "replication").count("state=online") == NODES - 1

    def measure(self, window: Window) -> Sample:
        return client.measure(window, "redis", [f"127.0.0.1:{self._ports[0]}"], self, *self._certificates.flags())
