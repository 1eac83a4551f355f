"""On-disk storage of the node's keys, certificates and trusted roots.

    certificates/<generation>/node.key      the private key: written first, never leaves the node
    certificates/<generation>/request.pem   the certificate request, until the certificate arrives
    certificates/<generation>/root.pem      the root; the only file if this node has no part in that generation
    certificates/<generation>/node.pem      written last: a folder that has it is complete
    certificates/trust.json                 a `StoredTrust`
    certificates/chain                      the public manifest chain, as far as this node has followed it
    certificates/endorsed                   the newest manifest that this node has endorsed

Each file is replaced atomically and durably, and a generation's files are written in the order shown, so nothing has to
be rolled back after a crash.
"""

import json
import mmap
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from raftcluster.codec import pack, unpack
from raftcluster.errors import FrameError, Rejected, StorageFailed
from raftcluster.internal.system.file_status import exists, is_dir, is_file
from raftcluster.membership.state.records import rejected
from raftcluster.membership.trust.manifests import ManifestLink, endorsed
from raftcluster.storage.directory import DataDirectory, damaged, files_below, read_file
from raftcluster.transport.certificates import (
    key_matches,
    make_request,
    new_key,
    public_key,
    sign,
    validity,
    verify_leaf,
)
from raftcluster.transport.ports import Identity, Peer, SubjectId

UNNUMBERED: Final = 0
"""Folder number for the spare key, which has no generation yet.

Joiners, observers and members that are being readmitted use a spare key.
"""
_PRIVATE_KEY: Final = re.compile(
    rb"-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----.{1,8192}?-----END [A-Z ]{0,20}PRIVATE KEY-----", re.DOTALL
)


@dataclass(frozen=True, slots=True)
class StoredTrust:
    """The generations and peers that a node uses at startup, until it reads newer ones from its tables."""

    revision: int
    """The revision of the tables from which this data was taken."""
    presented: int
    """The generation whose certificate is presented."""
    trusted: tuple[int, ...]
    """The generations whose roots are trusted."""
    peers: dict[str, Peer]


class Keystore:
    """Reads and writes one node's `certificates` folder.

    Unless a method says otherwise, only one thread may use it at a time. Once the reconciler is running, that is the
    reconciler's thread.
    """

    def __init__(self, directory: DataDirectory, cluster_id: str, node_id: str) -> None:
        self._directory = directory
        self.cluster_id = cluster_id
        self.node_id = node_id

    def on_disk(self) -> set[int]:
        """Return the generations that have any file on disk."""
        return set(self._directory.generations()) - {UNNUMBERED}

    def stored(self) -> set[int]:
        """Return the generations for which this node has both its certificate and its key."""
        return {number for number in self.on_disk() if exists(self._file(number, "node.pem"))}

    def rooted(self) -> set[int]:
        """Return the generations for which this node has the root certificate."""
        return {number for number in self.on_disk() if exists(self._file(number, "root.pem"))}

    def keys(self) -> dict[int, bytes]:
        """Return all intact keys by generation, oldest first. A spare key comes last, under `UNNUMBERED`."""
        files = {number: self._file(number, "node.key") for number in [*sorted(self.on_disk()), UNNUMBERED]}
        keys = {number: read_file(file) for number, file in files.items() if exists(file)}
        return {number: key for number, key in keys.items() if _is_key(key)}

    def spare(self) -> bytes:
        """Return the certificate request for the spare key, or b"" if that key is missing or already certified."""
        file = self._file(UNNUMBERED, "request.pem")
        if not exists(file):
            return b""
        keys = self.keys()
        key = keys.pop(UNNUMBERED, None)
        # `store` copies the spare key into the folder of the generation that certifies it.
        if key is None or key in keys.values():
            return b""
        return read_file(file)

    def forget_used_spare(self) -> None:
        """Delete the spare key if it already has a certificate.

        An unused spare key is kept, because a generation may be about to certify it.
        """
        if not self.spare():
            self.forget([UNNUMBERED])

    def request_spare(self) -> bytes:
        """Return the certificate request for an unused spare key, creating the key if necessary."""
        self.forget_used_spare()
        return self.request(UNNUMBERED)

    def requests(self) -> dict[int, bytes]:
        """Return this node's certificate requests for the generations in which it has no certificate yet."""
        waiting = self.on_disk() - self.stored()
        files = {number: self._file(number, "request.pem") for number in sorted(waiting)}
        return {number: read_file(file) for number, file in files.items() if exists(file)}

    def request(self, number: int) -> bytes:
        """Return the certificate request for a generation, creating the key and the request if they are missing."""
        file = self._file(number, "request.pem")
        if not exists(file):
            key = self._file(number, "node.key")
            if not exists(key):
                self._write(number, "node.key", new_key())
            self._write(number, "request.pem", make_request(read_file(key), self.node_id))
        return read_file(file)

    def store(self, number: int, root: bytes, certificate: bytes) -> None:
        """Store a generation's root and this node's certificate, which may be for any key on disk.

        Raises `Rejected` unless the certificate is signed by `root`, names this node and generation, and matches one of
        the node's keys.
        """
        subject = verify_leaf(certificate, root, check_dates=False)
        if subject != SubjectId(self.cluster_id, number, self.node_id):
            raise rejected(
                "wrong-certificate", f"the certificate is for {subject}, not for this node", subject=str(subject)
            )
        keys = self.keys()
        matching = [generation for generation in keys if key_matches(keys[generation], certificate)]
        if not matching:
            raise rejected(
                "key-lost",
                f"the certificate of generation {number} does not match this node's key",
                subject=str(subject),
                remedy="remove this node and let it join again",
            )
        # The key is in another folder, such as that of the spare key. Each generation's folder gets its own copy.
        if number not in matching:
            self._write(number, "node.key", keys[matching[0]])
        self._write(number, "root.pem", root)
        self._write(number, "node.pem", certificate)
        self._file(number, "request.pem").unlink(missing_ok=True)

    def add_root(self, number: int, root: bytes) -> None:
        """Store the root of a generation in which this node has no certificate."""
        self._write(number, "root.pem", root)

    def identity(self, number: int) -> Identity:
        """Return this node's certificate and key for a generation. Raises `StorageFailed` if either is missing."""
        certificate = self._read(number, "node.pem")
        key = self._read(number, "node.key")
        return Identity(self.cluster_id, self.node_id, number, certificate, key)

    def roots(self, numbers: Iterable[int]) -> list[bytes]:
        """Return the root certificates (PEM) of the given generations."""
        return [self._read(number, "root.pem") for number in numbers]

    def check(self, trust: StoredTrust) -> None:
        """Raise `StorageFailed` if the key or a certificate that `trust` names is missing or damaged."""
        checks: list[tuple[int, str, Callable[[bytes], object]]] = [
            (trust.presented, "node.key", public_key),
            (trust.presented, "node.pem", validity),
            *((number, "root.pem", validity) for number in trust.trusted),
        ]
        for number, name, parse in checks:
            content = self._read(number, name)
            try:
                parse(content)
            except Rejected as error:
                raise damaged(self._file(number, name), error.message) from error

    def forget(self, numbers: Iterable[int]) -> None:
        """Delete the files of the given generations, keys first."""
        for number in numbers:
            folder = self._directory.certificates(number)
            for name in ("node.key", "request.pem", "node.pem", "root.pem"):
                (folder / name).unlink(missing_ok=True)
            if is_dir(folder):
                for other_file in folder.iterdir():
                    other_file.unlink()
                folder.rmdir()

    def root_keys(self) -> list[Path]:
        """Return the files under the data directory that contain a root's private key. There must never be any.

        May be called from any thread, even while the node is running.
        """
        roots = []
        for number in sorted(self.rooted()):
            try:
                roots += self.roots([number])
            except StorageFailed:
                if number in self.rooted():  # Otherwise the running node has just deleted this generation.
                    raise
        roots += [link.root for link in self.readable_chain() if link.root]
        files = [path for path in files_below(self._directory.path) if is_file(path, follow_symlinks=False)]
        return [file for file in files if _has_key_of(file, roots)]

    def chain(self) -> list[ManifestLink]:
        """Return the stored chain of manifests, which may be empty. Raises `StorageFailed` if it is damaged."""
        file = self._directory.path / "certificates" / "chain"
        try:
            return [ManifestLink.check(values) for values in unpack(read_file(file))]
        except FileNotFoundError:
            return []
        except (OSError, FrameError, TypeError) as error:
            raise _unusable(file, error) from error

    def readable_chain(self) -> list[ManifestLink]:
        """Return the stored chain, or an empty one if it is damaged."""
        try:
            return self.chain()
        except StorageFailed:
            return []

    def keep_chain(self, links: Sequence[ManifestLink]) -> None:
        """Store the manifest chain in a file, because readmission needs it outside the tables."""
        self._directory.write("certificates/chain", pack([link.values() for link in links]))

    def endorse(self, sequence: int, digest: bytes, signing: int) -> list[bytes]:
        """Endorse the manifest with the given sequence number and digest, and return [public key, signature].

        Signs with this node's key from generation `signing`. The endorsement is persisted before it is returned, so
        that this node never endorses two manifests with the same number. Raises `Rejected` if the node has already
        endorsed a different manifest with this number, or one with a higher number.
        """
        file = self._directory.path / "certificates" / "endorsed"
        if exists(file):
            try:
                cluster_id, last_sequence, last_digest, public, signature = unpack(read_file(file))
                if not isinstance(last_sequence, int):
                    raise TypeError("no number")
            except (FrameError, TypeError, ValueError) as error:
                raise damaged(file, "this node's last endorsement cannot be read") from error
            if (cluster_id, last_sequence, last_digest) == (self.cluster_id, sequence, digest):
                return [public, signature]
            # Only the same cluster's numbers count, because a recovered cluster starts its own chain.
            if cluster_id == self.cluster_id and last_sequence >= sequence:
                raise rejected(
                    "endorsed-another",
                    f"this node has already endorsed manifest number {last_sequence}, "
                    f"which differs from {digest.hex()[:16]}",
                    subject=str(sequence),
                    remedy="two leaders cannot have caused this: verify the cluster before you continue",
                )
        key = self._read(signing, "node.key")
        endorsement = [public_key(key), sign(key, endorsed(digest))]
        self._directory.write("certificates/endorsed", pack([self.cluster_id, sequence, digest, *endorsement]))
        return endorsement

    def trust(self) -> StoredTrust:
        """Return the content of trust.json. Raises `StorageFailed` if the file is missing or damaged.

        May be called from any thread.
        """
        file = self._directory.path / "certificates" / "trust.json"
        try:
            kept = json.loads(read_file(file))
            peers = {}
            for node_id, row in kept["peers"].items():
                address = (row["host"], row["port"])
                pins = frozenset(map(bytes.fromhex, row["pins"]))
                peers[node_id] = Peer(node_id, address, pins, row.get("name", ""))
            return StoredTrust(kept["revision"], kept["presented"], tuple(kept["trusted"]), peers)
        except (OSError, ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            raise _unusable(file, error) from error

    def readable_trust(self) -> StoredTrust | None:
        """Like `trust`, but return None if the file is missing or damaged."""
        try:
            return self.trust()
        except StorageFailed:
            return None

    def revision(self) -> int:
        """Return the revision in trust.json, or 0 if the file is missing or damaged."""
        trust = self.readable_trust()
        return 0 if trust is None else trust.revision

    def keep(self, trust: StoredTrust) -> None:
        """Write `trust` to trust.json. The stored revision never decreases."""
        trust = replace(trust, revision=max(trust.revision, self.revision()))
        rows = {
            peer.node_id: {
                "name": peer.name,
                "host": peer.address[0],
                "port": peer.address[1],
                "pins": sorted(pin.hex() for pin in peer.pins),
            }
            for peer in trust.peers.values()
        }
        kept = {"revision": trust.revision, "presented": trust.presented, "trusted": list(trust.trusted), "peers": rows}
        self._directory.write("certificates/trust.json", (json.dumps(kept, indent=2, sort_keys=True) + "\n").encode())

    def _file(self, number: int, name: str) -> Path:
        return self._directory.certificates(number) / name

    def _write(self, number: int, name: str, data: bytes) -> None:
        self._directory.write(f"certificates/{number}/{name}", data)

    def _read(self, number: int, name: str) -> bytes:
        file = self._file(number, name)
        try:
            return read_file(file)
        except OSError as error:
            raise _unusable(file, error) from error


def _has_key_of(file: Path, roots: Sequence[bytes]) -> bool:
    """Return True if the file contains the private key of any of `roots`."""
    return any(_is_key_of(key, root) for key in _keys_in(file) for root in roots)


def _keys_in(file: Path) -> list[bytes]:
    """Return the PEM private keys found anywhere in a file of any size. The list is empty if the file was deleted."""
    try:
        if file.stat().st_size == 0:
            return []
        with file.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as content:
            return [match[0] for match in _PRIVATE_KEY.finditer(content)]
    except FileNotFoundError:
        return []


def _is_key(content: bytes) -> bool:
    try:
        public_key(content)
    except Rejected:
        return False
    return True


def _is_key_of(key: bytes, certificate: bytes) -> bool:
    try:
        return key_matches(key, certificate)
    except Rejected:  # A key of another type cannot be a root's key.
        return False


def _unusable(file: Path, error: Exception) -> StorageFailed:
    reason = error.strerror if isinstance(error, OSError) else error
    return StorageFailed(
        f"{file.name} cannot be used: {reason}", subject=str(file), remedy=f"restore an intact copy of {file}"
    )
