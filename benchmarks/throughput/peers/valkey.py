"""Valkey: set up like Redis, with `WAITAOF 1 1 0` after `WAIT`, which promises the disks of a majority."""

import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

from benchmarks.support import go
from benchmarks.support.load import Sample, Window
from benchmarks.throughput.peers import client
from benchmarks.throughput.peers.redis import Redis

PREFIX = go.BUILD / "valkey"
INSTALL_SECONDS = 600
REMEDY = "Put valkey-server and valkey-cli (version 9, with TLS) or micromamba on PATH."


def find_programs() -> tuple[str, str]:
    """Server and command-line client: from PATH, else from conda-forge, because Debian 12 has no Valkey."""
    server, cli = shutil.which("valkey-server"), shutil.which("valkey-cli")
    if server and cli:
        return server, cli
    if not (PREFIX / "bin/valkey-server").exists():
        if not shutil.which("micromamba"):
            raise SystemExit(f"Valkey is not installed. {REMEDY}")
        print(f"installing Valkey from conda-forge in {PREFIX}", file=sys.stderr)
        command = ["micromamba", "create", "-yq", "-p", str(PREFIX), "--override-channels", "-c", "conda-forge"]
        if subprocess.run([*command, "valkey-server=9"], timeout=INSTALL_SECONDS).returncode:
            raise SystemExit(f"micromamba could not install Valkey. {REMEDY}")
    return str(PREFIX / "bin/valkey-server"), str(PREFIX / "bin/valkey-cli")


class Valkey(Redis):
    """It is asked on this many `connections`, each with all waiting checks in one pipeline."""

    def __init__(self, directory: Path, connections: int) -> None:
        super().__init__(directory)
        self._connections = connections
        self._server, self._cli = find_programs()

    def _settings(self, port: int, home: Path) -> list[str]:
        return [*super()._settings(port, home), "--auto-aof-rewrite-percentage", "0"]

    def measure(self, window: Window) -> Sample:
        flags = ["-connections", str(self._connections), *self._certificates.flags()]
        return client.measure(window, "valkey", [f"127.0.0.1:{self._ports[0]}"], self, *flags)


LAYOUTS = [partial(Valkey, connections=connections) for connections in (1, 2, 4)]
