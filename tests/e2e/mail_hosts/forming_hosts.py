"""Hosts that all run `raftcluster serve` with the same three variables."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from raftcluster import Unavailable
from raftcluster.assembly.client import Client
from tests.e2e.hosts import Hosts
from tests.e2e.node import COMMAND
from tests.support.children import Child
from tests.support.helpers import eventually

LISTED = (1, 2, 3)


class FormingHosts:
    """The first three of `hosts`; their directories and logs are in `folder`. Not thread-safe."""

    def __init__(self, hosts: Hosts, folder: Path) -> None:
        self.hosts, self.folder = hosts, folder
        self.children: dict[int, Child] = {}
        secret = folder / "secret"
        secret.write_text(secrets.token_hex(32) + "\n")
        secret.chmod(0o640)
        peers = ",".join(f"mx{number}={hosts.address(number)}" for number in LISTED)
        settings = {"NAME": "mail", "PEERS": peers, "SECRET_FILE": secret, "NAMESERVERS": "none"}
        self._variables = [f"RAFTCLUSTER_{name}={value}" for name, value in settings.items()]

    def command(self, number: int) -> list[str]:
        return ["env", *self._variables, COMMAND, "-C", str(self.folder / f"mx{number}"), "serve"]

    def start(self, number: int, volume: Path | None = None) -> None:
        """Start the host's `serve`. A `volume` is mounted on its data directory, for this process alone."""
        log = self.folder / f"mx{number}.log"
        command = self.command(number)
        if volume is not None:
            script = 'mount --bind "$1" "$2" && shift 2 && exec "$@"'
            command = ["unshare", "--mount", "sh", "-c", script, "sh", str(volume), command[-2], *command]
        self.children[number] = self.hosts.start(number, f"mx{number}", command, log)

    def kill(self, number: int) -> None:
        self.children.pop(number).kill()

    def wait_for(self, text: str) -> None:
        """Wait until any host has logged the text."""

        def is_logged() -> bool:
            return self._are_alive() and any(text in each.read_text() for each in self.folder.glob("*.log"))

        eventually(is_logged, 240, f"a log in {self.folder} has {text!r}")

    def formed(self) -> str:
        """The id of the one cluster, once the three vote in it and have finished forming."""
        clients = [Client(self.folder / f"mx{number}" / "control.sock", timeout=60) for number in LISTED]

        def clusters() -> set[str]:
            assert self._are_alive()
            with suppress(Unavailable):
                states = [client.status() for client in reversed(clients)]
                assert len({each["cluster_id"] for each in states}) == 1, f"two clusters in {self.folder}"
                ids = sorted(each["id"] for each in states)
                if all(each["voters"] == ids and each["leader"] and not each["forming"] for each in states):
                    return {each["cluster_id"] for each in states}
            return set()

        return eventually(clusters, 240, f"the cluster in {self.folder} is formed").pop()

    def _are_alive(self) -> bool:
        return all(child.alive() for child in self.children.values())


@contextmanager
def forming_hosts(folder: Path, count: int = 3) -> Iterator[FormingHosts]:
    folder.mkdir(exist_ok=True)
    with Hosts(count) as hosts:
        found = FormingHosts(hosts, folder)
        try:
            yield found
        finally:
            for number in list(found.children):
                found.kill(number)
