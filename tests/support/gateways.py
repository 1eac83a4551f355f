"""Runs an application that embeds the library on loopback: its main processes, and the workers in examples/."""

import os
from contextlib import suppress
from pathlib import Path

from raftcluster.assembly.worker import Worker
from raftcluster.errors import RaftclusterError
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.served import Served, program

KEY = b"of the product, 32 bytes or more"
SECONDS = 60.0


class Gateway(Served):
    """Runs mail_gateway.py, which keeps messages in the folder `messages` and releases them to the server `smtp`."""

    smtp = "127.0.0.1:1"

    @property
    def messages(self) -> Path:
        return self.directory.parent / "messages"

    @property
    def socket(self) -> Path:
        return self.directory / "workers.sock"

    def command(self) -> list[str]:
        self.messages.mkdir(exist_ok=True)
        (self.messages / "key").write_bytes(KEY)
        return [
            *program(Path(__file__).with_name("mail_gateway.py")),
            str(self.directory),
            str(self.messages),
            self.smtp,
        ]

    def worker(self) -> Worker:
        """Return a client of the gateway's worker socket."""
        return Worker(self.socket, timeout=SECONDS, patience=SECONDS)

    def _serves(self) -> bool:
        assert self.child.alive()
        with suppress(RaftclusterError):
            return bool(self.client.status()["workers"])
        return False


def example(name: str, *arguments: str) -> list[str]:
    """The command line that runs an example."""
    return [*program(ROOT / "examples" / f"{name}.py"), *arguments]


def started(name: str, folder: Path, *arguments: str) -> Child:
    """Start an example, and wait for the first line, in which it reports that it is ready."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    child = Child(name, example(name, *arguments), folder / f"{name}.log", env=environment, pipes=True)
    assert child.line(SECONDS).startswith(f"{name} at ")
    return child
