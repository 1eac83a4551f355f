"""The fingerprints that the operator compares after a join by files, which has no token to identify the cluster."""

from pathlib import Path

from raftcluster.codec import Value
from raftcluster.internal.system.directory_owner import as_reader
from raftcluster.membership.joining.join import read_bundle
from raftcluster.membership.joining.join_protocol import Bundle
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.certificates import certificate_hash


def read_exported(folder: Path) -> Value:
    """Return the result of `certs.export` that `write_bundle` has written to `folder`."""
    return read_bundle(folder).message()


def exported_root_hash(bundle: Value) -> str:
    """Return the SHA-256 of the root that has signed the certificate in `bundle`, a result of `certs.export`."""
    parsed = Bundle.read(bundle)
    return certificate_hash(parsed.roots[parsed.generation]).hex()


@as_reader()
def imported_root_hash(path: Path, generation: int) -> str:
    """Return the SHA-256 of the root that the node in `path` has stored for `generation`."""
    (root,) = Keystore(DataDirectory.look(path), "", "").roots([generation])
    return certificate_hash(root).hex()
