"""Several hosts with a quarantine that form a cluster from a roster."""

import os
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from raftcluster import Node, Roster, Service
from raftcluster.errors import RaftclusterError
from tests.support.helpers import eventually, free_ports
from tests.support.smtp_server import SmtpServer
from tests.support.web_client import WebClient

NAMES = ("mx1", "mx2", "mx3")


class Hosts:
    """Hosts that form a cluster from a list and a secret. Each runs the quarantine and the web server."""

    def __init__(self, folder: Path, postfix: SmtpServer, names: Sequence[str] = NAMES) -> None:
        self.names = names
        self.folder = folder
        self.postfix = postfix
        self._peers = [f"{name}=127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)]
        self._secret = folder / "secret"
        self._secret.write_text(os.urandom(32).hex())
        self._secret.chmod(0o600)
        self.services: dict[str, Service] = {}
        self._threads: dict[str, threading.Thread] = {}
        self._clients: dict[str, WebClient] = {}

    def start(self, name: str) -> None:
        service = Service(
            self.folder / name,
            policy=None,
            nameservers="none",
            give_up_vote=False,  # A stop stands for a failure.
            roster=Roster.read(name="mail", peers=self._peers, node=name, secret_file=self._secret),
            web=("127.0.0.1", *free_ports(1)),
            quarantine=("127.0.0.1", 0),
            release=("127.0.0.1", self.postfix.port),
        )

        def serve() -> None:
            if service.form():
                with service:
                    service.wait()

        self.services[name] = service
        self._threads[name] = threading.Thread(target=serve)
        self._threads[name].start()

    def stop(self, name: str) -> None:
        self.services.pop(name).stop()
        self._threads.pop(name).join()
        self._clients.pop(name, None)

    def fail(self, name: str) -> None:
        """Stop a host's node without notifying the others."""
        self.node(name).close()
        self.stop(name)

    def node(self, name: str) -> Node:
        return self.services[name].node

    def ready(self, name: str) -> tuple[int, str]:
        """Return the answer of `/ready`, with the status 0 while the host has no web server."""
        with suppress(RaftclusterError, OSError, KeyError):
            web = self._clients.pop(name, None) or WebClient(self.folder / name)
            status, text = web.get("/ready")
            self._clients[name] = web  # A new one costs more than the request, so it is kept for as long as it works.
            return status, text.strip()
        return 0, ""

    def wait_until_all_are_ready(self) -> None:
        eventually(lambda: all(self.ready(name)[0] == 200 for name in self.names), what="all hosts are ready")
