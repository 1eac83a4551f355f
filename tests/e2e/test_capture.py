"""A capture of the wire, from the first invitation to a rotation, shows no token, private key or configuration."""

import random
import string
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.e2e import forked
from tests.e2e.capture import Capture
from tests.e2e.hosts import Hosts
from tests.e2e.node import settle, wait_for_leader
from tests.support.children import Child
from tests.support.helpers import SEED, eventually
from tests.support.secret_search import find_secrets, key_encodings, private_key_prefixes, token_encodings

PORTS = {"mx1": 9771, "mx2": 9772, "mx3": 9773}
OPEN_PORT = 9799
SECONDS = 60.0
SEND = """
import socket, sys
for line in sys.stdin:
    with socket.create_connection(("127.0.0.1", {port})) as far:
        far.sendall(bytes.fromhex(line))
"""
TAKE = """
import socket
listener = socket.create_server(("127.0.0.1", {port}))
while True:
    near, _ = listener.accept()
    while near.recv(65536):
        pass
    near.close()
"""


class Node:
    """One of three on one host, which reach each other over its loopback and nothing else."""

    def __init__(self, host: Hosts, name: str, folder: Path) -> None:
        self.host, self.name, self.directory = host, name, folder / name
        self.address = f"127.0.0.1:{PORTS[name]}"
        self.child: Child | None = None

    def output_of(self, *arguments: str, given: str = "") -> str:
        done = forked.run(self.host, 1, "-C", str(self.directory), *arguments, stdin=given, timeout=SECONDS)
        assert done.returncode == 0, f"{self.name}: {arguments}: {done.stderr}"
        return done.stdout

    def serve(self) -> None:
        words = ["-C", str(self.directory), "serve", "--policy", f"inet:127.0.0.1:{PORTS[self.name] + 10}"]
        self.child = forked.start(self.host, 1, self.name, words, self.directory.with_suffix(".log"))
        wait_for_leader(self.child, self.directory)

    def private(self) -> set[bytes]:
        """The private keys that are on its disk now."""
        keys = set()
        for folder in (self.directory / "certificates").glob("[0-9]*"):
            with suppress(FileNotFoundError):  # A retired generation is being removed.
                keys.add((folder / "node.key").read_bytes())
        return keys


@pytest.fixture
def host() -> Iterator[Hosts]:
    with Hosts(1) as one:
        yield one


def test_captured_traffic_contains_no_plaintext_secrets_or_configuration(host: Hosts, tmp_path: Path) -> None:
    marker = "".join(random.Random(SEED).choices(string.ascii_letters, k=40))
    nodes = [Node(host, name, tmp_path) for name in PORTS]
    first, *others = nodes
    keys: set[bytes] = set()
    tokens: list[str] = []
    with Capture(host.namespace(1)) as capture:
        first.output_of("init", "--name", "mail", "--node", first.name, "--listen", first.address)
        first.serve()
        keys |= first.private()
        for count, node in enumerate(others, 2):
            tokens.append(first.output_of("invite", node.name).strip())
            node.output_of("join", first.address, "--node", node.name, "--listen", node.address, given=tokens[-1])
            node.serve()
            settle(each.directory for each in nodes[:count])
            keys |= {key for each in nodes for key in each.private()}
        others[0].output_of("config", "set", f"key/{marker.lower()}", f"value-{marker}", "--reason", f"reason-{marker}")
        others[1].output_of("certs", "rotate", "--reason", f"rotation-{marker}")
        settle(each.directory for each in nodes)
        keys |= {key for each in nodes for key in each.private()}
        assert f"value-{marker}" in others[1].output_of("config", "get", f"key/{marker.lower()}")
        assert len(keys) == 1 + 2 + 3 + 3, "a key for each node and generation"

        secrets = {f"configuration: {part}": f"{part}-{marker}".encode() for part in ("value", "reason", "rotation")}
        secrets["configuration: key"] = marker.lower().encode()
        for count, token in enumerate(tokens):
            secrets |= {f"token {count}: {form}": value for form, value in token_encodings(token).items()}
        for count, key in enumerate(sorted(keys)):
            secrets |= {f"key {count}: {form}": value for form, value in key_encodings(key).items()}
        secrets |= {f"any key: {form}": value for form, value in private_key_prefixes().items()}
        flows = capture.flows()
        dialled = [flow[3] for flow, data in flows.items() if flow[3] in PORTS.values() and data[:2] == b"\x16\x03"]
        assert len(dialled) >= 5, "TLS was seen from its beginning: of two joins and three links"
        assert len(set(dialled)) >= 2, "the node with the greatest id dials the others, and may be dialled by none"
        assert sum(map(len, flows.values())) > 50_000
        assert find_secrets(secrets, list(flows.values())) == []

        # The same capture finds each of them where it is sent in clear, from a process of the same host.
        listener = host.start(1, "listener", ["python3", "-c", TAKE.format(port=OPEN_PORT)], tmp_path / "listener.log")
        eventually(lambda: host.listens(1, OPEN_PORT, at="127.0.0.1"), SECONDS, "somebody listens")
        given = "".join(f"{secret.hex()}\n" for secret in secrets.values())
        assert host.run(1, "python3", "-c", SEND.format(port=OPEN_PORT), stdin=given, timeout=SECONDS).returncode == 0
        eventually(
            lambda: find_secrets(secrets, list(capture.flows().values())) == sorted(secrets),
            SECONDS,
            "all are found there",
        )
        for each in (listener, *(node.child for node in nodes)):
            assert each is not None
            each.stop()
    assert capture.lost == 0, "every frame was looked at"
