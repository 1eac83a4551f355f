"""postgrey with its defaults: one host, no replication, and a Berkeley DB that it syncs before each answer."""

import os
import shutil
from dataclasses import replace
from pathlib import Path

from benchmarks.support import slow_syncs
from benchmarks.support.load import Sample, Window
from benchmarks.support.mail import DELAY
from benchmarks.throughput import moved_site
from benchmarks.throughput.peers import client
from benchmarks.throughput.peers.nodes import Servers
from tests.support.helpers import free_ports

USER = "postgrey"


class Postgrey(Servers):
    """Asked over Postfix's policy protocol, on a connection for each check in flight.

    Each of its syncs takes `sync_delay_ms` longer.
    """

    def __init__(self, directory: Path, *, sync_delay_ms: int = 0) -> None:
        super().__init__(directory)
        self._sync_delay_ms = sync_delay_ms

    def start(self) -> None:
        (port,) = free_ports(1)
        self.address = f"127.0.0.1:{port}"
        command = ["postgrey", f"--delay={DELAY}", f"--inet={self.address}", f"--dbdir={self.directory}"]
        if os.getuid() == 0:
            for path in (self.directory, *self.directory.iterdir()):
                shutil.chown(path, USER, USER)
            command += [f"--user={USER}", f"--group={USER}"]
        environment = {**os.environ, **slow_syncs.variables(self._sync_delay_ms)}
        client.wait_for_port(self.spawn("postgrey", command, env=environment), port)

    def measure(self, window: Window) -> Sample:
        return client.measure(window, "policy", [self.address], self)


class UsedPostgrey(Postgrey):
    """postgrey with the database and the mail of `moved_site`, had that site stayed with it."""

    def start(self) -> None:
        moved_site.write_database(self.directory)
        super().start()

    def measure(self, window: Window) -> Sample:
        return super().measure(replace(window, mail=moved_site.origins_file(window.mail)))
