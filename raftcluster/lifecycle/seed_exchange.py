"""How the members come to have the same `hash_seed`, which must stay out of the Raft log.

The founder draws the seed, and a host that joins gets it with its bundle. Members also show their seeds in the hello,
and keep the oldest. A node whose process has another seed stops before it applies an entry, and `assembly.supervisor`
gives it a new process.
"""

import time
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal.system import hash_seed
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory, has_run
from raftcluster.transport.handshake import HASH_SEED
from raftcluster.transport.mesh import Mesh

_END_OF_TIME: Final = 256**hash_seed.TIME_BYTES - 1


class SeedKeeper:
    """Shows a running node's seed to the members, and takes over an older one."""

    def __init__(self, directory: DataDirectory, metadata: Mapping[str, Any], keystore: Keystore, mesh: Mesh) -> None:
        """Read the node's seed, or give it one. Raises the error of `check`."""
        self._directory = directory
        self._mesh = mesh
        self._adopt(hash_seed.read(directory.path) or _first_record(directory, metadata, keystore))

    def on_hello(self, hello: Mapping[str, Value]) -> None:
        """Take over the seed of a member that has linked, if it is older.

        This runs on the tick thread before that member's first message, and an error stops the node.
        """
        theirs = hello.get(HASH_SEED)
        if hash_seed.is_record(theirs) and theirs < self.record:
            self._adopt(theirs)

    def check(self) -> None:
        """Raise `Unavailable` if the node has to go on in a new process."""
        if hash_seed.is_outdated(self.record):
            text = "the node needs a new process, with the hash seed of its cluster"
            raise Unavailable(text, subject=str(self._directory.path), remedy="if it does not restart, check its disk")

    def _adopt(self, record: bytes) -> None:
        if hash_seed.read(self._directory.path) != record:
            with suppress(RaftclusterError):  # The members still have it, and disk errors have their own alarm.
                self._directory.write(hash_seed.FILE, record)
        self.record = record
        self._mesh.describe({HASH_SEED: record})
        self.check()


def _first_record(directory: DataDirectory, metadata: Mapping[str, Any], keystore: Keystore) -> bytes:
    """Return the record for a node that has none. Unless the node is alone, any seed that was drawn is older."""
    if keystore.trust().peers.keys() <= {keystore.node_id}:
        drawn_at, seed = time.time_ns(), hash_seed.draw()
    elif has_run(directory):
        # The data is from before 3.0. Any majority may start first, so each member must find the same seed by itself.
        digest = sha256(f"hash seed {metadata['cluster_id']} {metadata['founder']}".encode()).digest()
        drawn_at, seed = _END_OF_TIME - 1, digest[: hash_seed.SEED_BYTES]
    else:  # The host has joined by files. It has nothing to apply before a member's hello.
        drawn_at, seed = _END_OF_TIME, hash_seed.draw()
    return drawn_at.to_bytes(hash_seed.TIME_BYTES) + seed
