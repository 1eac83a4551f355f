"""hashicorp/raft, embedded: three processes of `benchmarks/go/raftnode` on loopback, with mutual TLS between them.

All waiting checks share an entry, which is on the disks of a majority before any answer. Changes of the table
collect in memory, and are written to bbolt twice a second.
"""

from benchmarks.support import go
from benchmarks.throughput.peers import client
from benchmarks.throughput.peers.nodes import NAMES, NODES, START_SECONDS, Nodes
from tests.support.helpers import free_ports


class Hashicorp(Nodes):
    """It reads the same commands as `benchmarks.throughput.caller`, so the same code measures both libraries."""

    def start(self) -> None:
        program, certificates = go.build("raftnode"), client.Certificates.make(self.directory)
        ports = free_ports(2 * NODES)
        nodes = ",".join(f"{name}=127.0.0.1:{ports.pop()}=127.0.0.1:{ports.pop()}" for name in NAMES)
        for name in NAMES:
            options = ["-id", name, "-nodes", nodes, "-directory", self.directory / name, *certificates.flags()]
            self.spawn(name, [program, *options], pipes=True)
        for child in self.children:
            assert child.line(START_SECONDS) == '"open"'
        self.wait_for_voters()
