"""Tombstones: proof that a cluster was destroyed, signed by a majority of the voters with their node keys.

Of two voters, one signature is enough, so that a cluster can end while one is switched off. The reasons are those of
`trust.manifests.is_endorsed_by_survivor`.

A tombstone is public and can be verified offline. It carries the manifest chain, which a node that was down follows
from the last manifest that it knows, however many generations it missed. Each host keeps the tombstone in an archive,
which is normally outside the data directory:

    <archive>/<cluster id>.tombstone     a `Tombstone`
    <archive>/<cluster id>.events.log    the node's events up to the last step of its teardown
    <archive>/superseded                 an empty file, from the creation of a later node until that node's teardown

The first two files are durable before anything is removed. `storage.directory.archive` returns the archive's location.
"""

__lazy_modules__ = ["raftcluster.membership.trust", "raftcluster.membership.trust.manifest_chain"]

import re
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import FrameError
from raftcluster.events.log import files, read
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system.file_status import exists, is_dir
from raftcluster.membership.state.records import TableRow, rejected
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust import manifest_chain
from raftcluster.membership.trust.manifest_chain import signers
from raftcluster.membership.trust.manifests import ManifestLink, are_signatures, majority
from raftcluster.storage.directory import EVENTS, archive, neighbours, read_file, replace_file, sync_directory
from raftcluster.transport.certificates import public_key, sign

log = get_logger("raftcluster.cluster")

CONTEXT: Final = "raftcluster-tombstone-v1"
KEEP_DATA_CONTEXT: Final = "raftcluster-tombstone-keep-data-v1"
"""The context of a statement whose members keep their data. Release 1.0 rejects it, and so deletes nothing."""
TOMBSTONE: Final = "tombstone"
DESTROYED: Final = "cluster-destroyed"
"""Name of the event that records the destruction."""
_SUPERSEDED: Final = "superseded"
_CLUSTER_ID: Final = re.compile(r"[0-9a-f-]{36}")


@dataclass(frozen=True, slots=True)
class DestructionStatement(TableRow):
    """The signed part of a tombstone."""

    _NOUN = "statement"

    context: str
    """`CONTEXT` or `KEEP_DATA_CONTEXT`."""
    cluster_id: str
    cluster: str
    event_id: str
    """Id of the destruction event, which is the same in every node's event log."""
    reason: str
    decided: int
    """Cluster time at which the destruction was decided, in milliseconds."""
    head: bytes
    """Digest of the chain's newest link, whose voters sign the statement."""
    members: Mapping[str, Sequence[Value]]
    """[name, host, port] by node id."""
    keep_software: bool
    """True if the software installed by `push` stays on the hosts."""

    @property
    def keep_data(self) -> bool:
        """True if each member becomes a cluster of one."""
        return self.context == KEEP_DATA_CONTEXT

    @classmethod
    def of_view(cls, view: ClusterView) -> Self:
        """Build the statement for a cluster that is being destroyed.

        It is the same on all nodes, because the rows that it is built from no longer change.
        """
        assert view.info is not None and view.destruction is not None and view.head is not None
        decided = view.destruction
        members = {member.node_id: [member.name, member.host, member.port] for member in view.live().values()}
        return cls(
            KEEP_DATA_CONTEXT if view.is_dismantled else CONTEXT,
            view.info.cluster_id,
            view.info.name,
            decided.event_id,
            decided.reason,
            decided.at,
            view.head.digest,
            {node_id: members[node_id] for node_id in sorted(members)},
            decided.keep_software,
        )

    @classmethod
    def read(cls, data: bytes) -> Self:
        """Parse a statement. Raises `FrameError`."""
        statement = cls.unpack(data)
        kinds = (str, str, str, str, str, int, bytes, dict, bool)
        if statement.context not in (CONTEXT, KEEP_DATA_CONTEXT) or not all(
            map(isinstance, statement.values(), kinds, strict=False)
        ):
            raise FrameError("not a tombstone's statement", subject="tombstone")
        for node_id, about in statement.members.items():
            types = list(map(type, about)) if isinstance(about, list) else []
            if type(node_id) is not str or types != [str, str, int]:
                raise FrameError("not a tombstone's member", subject="tombstone")
        return statement


@dataclass(frozen=True, slots=True)
class Tombstone:
    """Proof that a cluster was destroyed: a statement, its signatures, and the chain that lists who must sign."""

    statement: bytes
    signatures: Mapping[str, Sequence[bytes]]
    """[public key (DER), signature of the statement] by node id."""
    links: Sequence[ManifestLink]

    def pack(self) -> bytes:
        """Serialize the tombstone for storage and transmission."""
        return pack([CONTEXT, self.statement, dict(self.signatures), [link.values() for link in self.links]])

    @classmethod
    def unpack(cls, data: bytes) -> Self:
        """Parse a tombstone. Raises `FrameError`."""
        remedy = "use a *.tombstone file that another host keeps next to its data directory (in DIR-destroyed)"
        try:
            parts = unpack(data)
        except FrameError as error:
            raise FrameError(
                f"not a tombstone, or a damaged one: {error}", subject="tombstone", remedy=remedy
            ) from error
        if not isinstance(parts, list) or len(parts) != 4 or parts[0] != CONTEXT:
            raise FrameError("not a tombstone", subject="tombstone", remedy=remedy)
        _, statement, signatures, links = parts
        if not isinstance(statement, bytes) or not isinstance(signatures, dict) or not isinstance(links, list):
            raise FrameError("not a tombstone", subject="tombstone")
        if not are_signatures(signatures):
            raise FrameError("not a tombstone's signature", subject="tombstone")
        return cls(statement, signatures, [ManifestLink.check(values) for values in links])

    def content(self) -> DestructionStatement:
        """Return the parsed statement. Raises `FrameError`."""
        return DestructionStatement.read(self.statement)

    def verify(self, known: ManifestLink, cluster_id: str) -> DestructionStatement:
        """Verify that the tombstone proves the destruction of the cluster `cluster_id`, and return its statement.

        The chain is followed from the trusted link `known`. Raises `Rejected` with the code `tombstone-other` (it is
        for another cluster), `tombstone-unsigned` (signed by too few voters), or a code from
        `trust.manifest_chain` if the chain does not follow from `known`.
        """
        statement = self.content()
        if statement.cluster_id != cluster_id:
            raise rejected(
                "tombstone-other",
                f"the tombstone is for cluster {statement.cluster_id} ({statement.cluster}), "
                f"but this node belongs to {cluster_id}",
                subject=statement.cluster_id,
            )
        links = manifest_chain.after(self.links, known)
        manifest = manifest_chain.verify(links, cluster_id=cluster_id)
        if links[-1].digest != statement.head:
            raise rejected(
                "tombstone-unsigned", "the tombstone's chain does not match its statement", subject="tombstone"
            )
        count = len(signers(manifest, self.statement, self.signatures))
        needed = 1 if len(manifest.voters) == 2 else majority(len(manifest.voters))
        if count < needed:
            raise rejected(
                "tombstone-unsigned",
                f"the tombstone is signed by {count} of {len(manifest.voters)} voters, but {needed} are needed",
                subject="tombstone",
                remedy="ask another former member",
            )
        return statement


def signatures_awaited(view: ClusterView, voters: Collection[str]) -> int:
    """Return how many signatures the members collect before they act. `voters` are the Raft engine's voters.

    They wait for a majority, unless one of two voters is away for a planned stop. Even then they do while a member may
    run release 2.0, which accepts no less.
    """
    named = len(view.chain_voters())
    return 1 if named == 2 and view.away(voters) and CONSISTENT_RESULTS in view.enabled else majority(named)


def signature(key: bytes, statement: bytes) -> list[bytes]:
    """Sign the statement with a node's private key (PEM), and return [public key, signature]."""
    return [public_key(key), sign(key, statement)]


# ---- the archive


class Archive:
    """The tombstones and event logs of destroyed clusters, stored in `folder`.

    Any thread may read the archive, but only one may write to it. Writing raises `OSError`. An unreadable or damaged
    file is logged and treated as missing.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def events(self, cluster_id: str) -> Path:
        """Return the path of a cluster's event log in the archive."""
        return self.folder / f"{cluster_id}.{EVENTS}"

    def tombstone(self, cluster_id: str) -> Path:
        """Return the path of a cluster's tombstone."""
        return self.folder / f"{cluster_id}.{TOMBSTONE}"

    def keep(self, cluster_id: str, tombstone: bytes) -> None:
        """Store a tombstone. Idempotent."""
        self._write(self.tombstone(cluster_id), tombstone)

    def copy_events(self, cluster_id: str, directory: Path) -> None:
        """Copy a data directory's event log into the archive, replacing an earlier copy if the log has grown since."""
        log_files = files(directory / EVENTS)
        copy = self.events(cluster_id)
        if directory / EVENTS not in log_files:
            return
        recorded = b"".join(map(read_file, log_files))
        # Keep a copy that starts with these events: an interrupted teardown may have appended more to the copy only.
        if not exists(copy) or not copy.read_bytes().startswith(recorded):
            self._write(copy, recorded)

    def holds(self, cluster_id: str, event_id: str) -> bool:
        """Return True if both the tombstone and the event of this destruction are stored."""
        if self.find(cluster_id) is None:
            return False
        records = read(self.events(cluster_id))
        return any(record["event"] == DESTROYED and record["fields"]["event_id"] == event_id for record in records)

    def find(self, cluster_id: str) -> bytes | None:
        """Return the tombstone of a cluster, if there is one. It is not verified."""
        # The id comes from unauthenticated hosts, and becomes a file name.
        if not _CLUSTER_ID.fullmatch(cluster_id):
            return None
        stored = _read(self.tombstone(cluster_id))
        if stored is None:
            return None
        data, statement = stored
        return data if statement.cluster_id == cluster_id else None

    def latest_cluster(self) -> str:
        """Return the id of the cluster whose node was torn down last. Raises `OSError`.

        Returns "" if there is none, or if the data directory has had another node since.
        """
        if exists(self.folder / _SUPERSEDED):
            return ""
        logs = sorted(self.folder.glob(f"*.{EVENTS}"), key=lambda file: file.stat().st_mtime_ns)
        return logs[-1].name.removesuffix(f".{EVENTS}") if logs else ""

    def note_teardown(self) -> None:
        """Record that the data directory's latest node is being torn down, which undoes `supersede_archive`."""
        (self.folder / _SUPERSEDED).unlink(missing_ok=True)

    def statements(self, younger_than_s: float) -> Iterator[DestructionStatement]:
        """Yield the statements of all tombstones stored within the last `younger_than_s` seconds."""
        oldest = time.time() - younger_than_s
        try:
            tombstones = [file for file in sorted(self.folder.iterdir()) if file.suffix == f".{TOMBSTONE}"]
            young = [file for file in tombstones if file.stat().st_mtime >= oldest]
        except FileNotFoundError:
            return
        except OSError as error:
            log.warning("ignoring the archive %s: %s", self.folder, error)
            return
        for file in young:
            stored = _read(file)
            if stored is not None:
                _, statement = stored
                yield statement

    def _write(self, target: Path, data: bytes) -> None:
        if not is_dir(self.folder):
            self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            sync_directory(self.folder.parent)
        replace_file(target, data)


def supersede_archive(directory: Path) -> None:
    """Record in a data directory's archive, if it has one, that the directory has a newer node.

    If that node's data is lost or moved away, an earlier cluster's tombstone is then not mistaken for its own. A
    failure is only logged, because the node does not need the archive to run.
    """
    try:
        folder = archive(directory)
        if is_dir(folder) and not exists(folder / _SUPERSEDED):
            replace_file(folder / _SUPERSEDED, b"")
    except OSError as error:
        log.warning("cannot record the new node in the archive of %s: %s", directory, error)


def archives(directory: Path) -> list[Archive]:
    """Return the archives of a data directory and of its sibling directories that belong to the same user."""
    return [Archive(folder) for folder in (archive(directory), *neighbours(directory))]


def find_tombstone(directory: Path, cluster_id: str) -> bytes | None:
    """Return the tombstone of a cluster from one of the `archives`, if there is one. It is not verified."""
    for candidate in archives(directory):
        tombstone = candidate.find(cluster_id)
        if tombstone is not None:
            return tombstone
    return None


def _read(file: Path) -> tuple[bytes, DestructionStatement] | None:
    """Return the bytes of a tombstone and its statement, or None if the file is missing or cannot be used."""
    try:
        data = file.read_bytes()
        return data, Tombstone.unpack(data).content()
    except FileNotFoundError:
        return None
    except (OSError, FrameError) as error:
        log.warning("ignoring %s: %s", file, error)
        return None
