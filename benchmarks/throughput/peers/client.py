"""The native load client: compiled once a run, from `benchmarks/go/client`, against Debian's packaged libraries."""

import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import trustme

from benchmarks.support.go import build
from benchmarks.support.load import Meter, Sample, Window
from benchmarks.support.mail import sender_word
from benchmarks.throughput.peers.nodes import START_SECONDS, Servers
from tests.support.children import Child
from tests.support.helpers import eventually


@dataclass(frozen=True)
class Certificates:
    """The PEM files of one authority, and of one certificate that all clients and servers share."""

    ca: Path
    certificate: Path
    key: Path

    @classmethod
    def make(cls, directory: Path, *addresses: str) -> Certificates:
        """Create new ECDSA P-256 certificates for localhost and these addresses."""
        made = cls(directory / "ca.pem", directory / "node.pem", directory / "node.key")
        ca = trustme.CA(key_type=trustme.KeyType.ECDSA)
        issued = ca.issue_cert("localhost", "127.0.0.1", *addresses, key_type=trustme.KeyType.ECDSA)
        ca.cert_pem.write_to_path(made.ca)
        issued.private_key_pem.write_to_path(made.key)
        made.key.chmod(0o600)
        for number, pem in enumerate(issued.cert_chain_pems):
            pem.write_to_path(made.certificate, append=number > 0)
        return made

    def flags(self) -> list[str]:
        """Return the TLS options of the Go programs."""
        return ["-ca", str(self.ca), "-cert", str(self.certificate), "-key", str(self.key)]


def wait_for_port(server: Child, port: int) -> None:
    def is_listening() -> bool:
        with socket.socket() as probe:
            return server.alive() and probe.connect_ex(("127.0.0.1", port)) == 0

    eventually(is_listening, START_SECONDS, f"{server.name} listens")


def command(window: Window, peer: str, endpoints: Sequence[str], *flags: str, name: str = "client") -> list[str]:
    """Return the client's command line. Clients with different names have different senders."""
    program = build(stdlib_only=peer == "policy")
    return [
        *(str(program), "-peer", peer, "-endpoints", ",".join(endpoints), "-inflight", str(window.in_flight)),
        *("-seconds", str(window.seconds), "-warmup", str(window.warm_up)),
        *("-mail", str(window.mail), "-word", sender_word(name), *flags),
    ]


def measure(
    window: Window,
    peer: str,
    endpoints: Sequence[str],
    servers: Servers,
    *flags: str,
    on_begin: Callable[[], object] | None = None,
) -> Sample:
    """Ask the servers as the client's file for `peer` does. `on_begin` is called when the measured time begins."""
    arguments = command(window, peer, endpoints, *flags)
    meter = Meter(window, servers.children, servers.name_server)
    client = Child("load client", arguments, servers.directory / "client.log", pipes=True)
    try:
        meter.follow([client], on_begin)
    finally:
        client.kill()
    return meter.sample
