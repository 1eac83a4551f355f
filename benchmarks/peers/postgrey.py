"""postgrey with its defaults: one host, no replication, a Berkeley DB whose transactions are not synced."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from benchmarks.load import Sample, Window
from benchmarks.mail import DELAY
from benchmarks.peers import client
from benchmarks.peers.nodes import Servers
from tests.support.helpers import free_ports

USER = "postgrey"
FILL = r"""
my ($file, $triplets) = @ARGV;
tie my %db, "BerkeleyDB::Btree", -Filename => $file, -Flags => DB_CREATE, -Cachesize => 2**28 or die "$file: $!";
for my $n (1 .. $triplets) {
    $db{sprintf '91.%d.%d.0/s%d@aged-mail.com/r%d@example.test', $n % 251, $n % 241, $n, $n % 2000} = "$^T,$^T";
}
"""
"""This Perl program writes a database of postgrey with the triplets of `benchmarks.aged`."""


class Postgrey(Servers):
    """Asked over Postfix's policy protocol, on a connection for each check in flight."""

    def __init__(self, directory: Path, triplets: int = 0) -> None:
        """Its database begins with this many `triplets`."""
        super().__init__(directory)
        self._triplets = triplets

    def start(self) -> None:
        if self._triplets:
            database = self.directory / "postgrey.db"
            subprocess.run(["perl", "-MBerkeleyDB", "-e", FILL, database, str(self._triplets)], check=True)
        (self._port,) = free_ports(1)
        command = ["postgrey", f"--delay={DELAY}", f"--inet=127.0.0.1:{self._port}", f"--dbdir={self.directory}"]
        if os.getuid() == 0:
            for path in (self.directory, *self.directory.iterdir()):
                shutil.chown(path, USER, USER)
            command += [f"--user={USER}", f"--group={USER}"]
        client.wait_for_port(self.spawn("postgrey", command), self._port)

    def measure(self, window: Window) -> Sample:
        return client.measure(window, "policy", [f"127.0.0.1:{self._port}"], self)
