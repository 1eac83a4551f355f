"""How the members come to have the same `hash_seed`, which must stay out of the Raft log.

1. A host that joins gets the seed with its bundle.
2. A node without a seed, as after an upgrade from 2.0, asks the other members before it runs the application. It draws
   a seed only if none of them answers with one.
3. Members tell each other their seeds in the hello, and keep the oldest. That settles the case in which two hosts have
   drawn one without reaching each other.
"""

from collections.abc import Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.internal.concurrency.fan_out import ask_all
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system import hash_seed
from raftcluster.internal.system.directory_owner import check_may_run_node
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.connect import dial_any_cluster, dial_member
from raftcluster.transport.handshake import HASH_SEED, STATUS
from raftcluster.transport.mesh import Mesh
from raftcluster.transport.ports import Peer
from raftcluster.transport.trust import Trust

ASKING_SECONDS: Final = 2.0
"""How long the first start waits for members that do not answer."""
RESTART_WARNING: Final = "this node orders sets differently from the other members: restart it"

log = get_queued_logger("raftcluster.cluster")


def obtain(path: Path) -> bytes | None:
    """Give the stopped node in `path` a seed, and return its record.

    Returns None if there is no node yet, or if it cannot be opened. Its start then reports why.
    """
    with suppress(RaftclusterError):
        check_may_run_node(path)
        with DataDirectory.open(path) as directory:
            metadata = directory.read_node()
            keystore = Keystore(directory, metadata["cluster_id"], metadata["node_id"])
            peers = [each for each in keystore.trust().peers.values() if each.node_id != keystore.node_id]
            answers = ask_all("raftcluster-seed", partial(_ask, keystore, metadata), peers, ASKING_SECONDS)
            record = min(filter(hash_seed.is_record, answers.values()), default=hash_seed.new_record())
            directory.write(hash_seed.FILE, record)
            return record
    return None


def _ask(keystore: Keystore, metadata: Mapping[str, Any], peer: Peer) -> Value:
    """Return the seed in a member's hello, or None."""
    listening_host, _ = metadata["listen"]
    with suppress(RaftclusterError, OSError):
        # The application is not loaded yet, so our hello echoes the member's product and schemas.
        with closing(dial_any_cluster(peer.address, listening_host)) as greeted:
            about = {name: greeted.greeting[name] for name in ("product", "schema")}
        stored = keystore.trust()
        trust = Trust(keystore.identity(stored.presented), keystore.roots(stored.trusted), about)
        trust.configure(stored.peers)
        connection = dial_member(trust, peer.node_id, STATUS, lambda _: None, listening_host)
        connection.stream.close()
        return connection.hello.get(HASH_SEED)
    return None


class SeedKeeper:
    """Shows a running node's seed to the members, and takes over an older one."""

    def __init__(self, directory: DataDirectory, mesh: Mesh) -> None:
        self._directory = directory
        self._mesh = mesh
        self.record = hash_seed.read(directory.path) or hash_seed.new_record()
        mesh.describe({HASH_SEED: self.record})

    def store(self) -> None:
        """Store the seed, unless it is stored already."""
        if hash_seed.read(self._directory.path) != self.record:
            with suppress(RaftclusterError):  # The members still have it, and disk errors have their own alarm.
                self._directory.write(hash_seed.FILE, self.record)

    def on_hello(self, hello: Mapping[str, Value]) -> None:
        """Take over the seed of a member that has linked, if it is older. Runs on the tick thread."""
        theirs = hello.get(HASH_SEED)
        if hash_seed.is_record(theirs) and theirs < self.record:
            self.record = theirs
            self._mesh.describe({HASH_SEED: theirs})
            self.store()
            if hash_seed.is_outdated(theirs):
                log.warning(RESTART_WARNING)
