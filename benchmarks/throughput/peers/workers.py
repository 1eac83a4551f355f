"""Our nodes and Redis, each called over Unix sockets by the processes of `benchmarks.throughput.workers`."""

import json
import sys
from functools import partial
from pathlib import Path

import raftcluster
from benchmarks.support.load import Meter, Sample, Window
from benchmarks.throughput.peers.nodes import NAMES, START_SECONDS, Servers
from benchmarks.throughput.peers.ours import Served, complete
from benchmarks.throughput.peers.redis import Redis
from benchmarks.throughput.workers import KEY, VALUE, Load
from tests.support.children import Child
from tests.support.helpers import eventually


def _measure(servers: Servers, window: Window, client: str, call: str, threads: int, sockets: list[str]) -> Sample:
    processes = window.in_flight // threads
    load = Load(client, call, sockets, processes, threads, window.seconds, window.warm_up, str(window.mail))
    command = [sys.executable, "-m", "benchmarks.throughput.workers", json.dumps(vars(load))]
    program = Child("workers", command, servers.directory / "workers.log", pipes=True)
    meter = Meter(window, servers.children, servers.name_server)
    try:
        meter.follow([program])
    finally:
        program.stop()
    return meter.sample


class Workers(Served):
    """`serve` with workers at all nodes. Each process has so many `threads`. `defaults` leaves DNS switched on."""

    def __init__(self, directory: Path, *, call: str, threads: int, defaults: bool = False) -> None:
        super().__init__(directory)
        self._has_defaults = defaults
        self._call = call
        self._threads = threads

    def _socket(self, name: str) -> str:
        return str(self.directory / f"{name}.sock")

    def _options(self, name: str) -> list[str]:
        name_server = self._name_server_address if self._has_defaults else "none"
        return ["--nameserver", name_server, "--workers", self._socket(name)]

    def measure(self, window: Window) -> Sample:
        self._client(NAMES[0]).config.set(KEY, VALUE)
        for name in NAMES:
            eventually(partial(self._client(name).config.get, KEY), START_SECONDS, "all nodes have the value")
        sample = _measure(self, window, "worker", self._call, self._threads, [*map(self._socket, NAMES)])
        return complete(sample, self.directory, raftcluster.EXTENSION_STATE)


class RedisPy(Redis):
    """Redis, with redis-py at its primary. Each process has so many `threads`."""

    def __init__(self, directory: Path, *, call: str, threads: int) -> None:
        super().__init__(directory)
        self._call = call
        self._threads = threads

    def _socket(self, port: int) -> str:
        return str(self.directory / f"{port}.sock")

    def _settings(self, port: int, home: Path) -> list[str]:
        return [*super()._settings(port, home), "--unixsocket", self._socket(port)]

    def measure(self, window: Window) -> Sample:
        self._command(self._ports[0], "SET", KEY, VALUE)
        return _measure(self, window, "redis-py", self._call, self._threads, [self._socket(self._ports[0])])
