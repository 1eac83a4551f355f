"""Meshes on loopback that the test polls itself, and a TLS client that can send them arbitrary frames."""

import os
import socket
import ssl
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import MappingProxyType
from typing import Any

from raftcluster import codec
from raftcluster.transport import handshake
from raftcluster.transport.acceptor import Handlers
from raftcluster.transport.mesh import Mesh
from raftcluster.transport.ports import Address, Event, Identity
from tests.support.helpers import eventually

ABOUT: dict[str, Any] = {"product": "test/1", "schema": {"counter": 1}}
LOOPBACK: Address = ("127.0.0.1", 0)


PATIENCE_SECONDS = 60.0
"""Replaces `limits.LINK_IDLE_SECONDS`, because a peer that a test drives can be silent for long on a slow machine."""


def make_mesh(
    identity: Identity, roots: Sequence[bytes], listen: Address, hello: Mapping[str, Any], seed: int | None = None
) -> Mesh:
    """Return a mesh that is cut off from no peer."""
    return Mesh(identity, roots, listen, hello, can_reach=lambda peer: True, seed=seed)


class PolledMesh:
    """A started mesh, which the test polls in place of the tick thread."""

    def __init__(self, mesh: Mesh, handlers: Handlers = MappingProxyType({})) -> None:
        self.mesh = mesh
        self.seen: list[Event] = []
        mesh.start(handlers)

    def poll(self) -> None:
        """Poll once, and append the events to `seen`."""
        self.seen += self.mesh.poll(0.002)


def poll_until(condition: Callable[[], object], what: str, *meshes: PolledMesh, deadline_s: float = 60.0) -> None:
    """Poll the meshes until `condition` is true."""

    def attempt() -> bool:
        for one in meshes:
            one.poll()
        return bool(condition())

    eventually(attempt, deadline_s, what)


def context(
    directory: Path, identity: Identity | None, *, newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
) -> ssl.SSLContext:
    """Return a client context that presents `identity` and does not verify the server."""
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    made.check_hostname = False
    made.verify_mode = ssl.CERT_NONE
    made.maximum_version = newest
    if identity is not None:
        file = directory / "identity.pem"
        file.write_bytes(identity.certificate + identity.key)
        made.load_cert_chain(file)
    return made


class Client:
    """One TLS connection, whose user decides what is sent."""

    def __init__(self, sock: ssl.SSLSocket) -> None:
        self.sock = sock

    def send(self, value: Any) -> None:
        """Send any value in a well-formed frame."""
        body = codec.pack(value)
        self.sock.sendall(struct.pack(">I", len(body)) + body)

    def receive(self) -> Any:
        """Return the next value. Raises `EOFError` or `OSError` if the connection is closed."""
        return codec.unpack(self._exactly(struct.unpack(">I", self._exactly(4))[0]))

    def refusal(self) -> str:
        """Return the reason for which the other side refuses the connection.

        That is "alert" if TLS refuses it, and "end" or "reset" if the connection is closed or reset without a reason.
        """
        try:
            value = self.receive()
        except EOFError:
            return "end"
        except ssl.SSLError:
            return "alert"
        except OSError:
            return "reset"
        return str(value.get("refused", value))

    def hello(self, cluster_id: str = "mail", kind: str = handshake.RAFT, **other: Any) -> None:
        """Send a hello, which is valid unless the arguments override its fields."""
        self.send({**handshake.hello(cluster_id, kind, ABOUT), **other})

    def _exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            piece = self.sock.recv(count - len(data))
            if not piece:
                raise EOFError
            data += piece
        return data


@contextmanager
def client(address: Address, tls: ssl.SSLContext) -> Iterator[Client]:
    """Connect, and complete the client's side of the TLS handshake. The server may still refuse it."""
    with socket.create_connection(address, timeout=60) as raw, tls.wrap_socket(raw) as wrapped:
        yield Client(wrapped)


def descriptors() -> int:
    """Return the number of open file descriptors in this process."""
    return len(os.listdir("/proc/self/fd"))
