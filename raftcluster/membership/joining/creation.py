"""Creation of a cluster with one node: its data directory, its first certificates, and its first command."""

import os
import uuid
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from raftcluster.codec import Value, pack, unpack
from raftcluster.internal.host import PRODUCT
from raftcluster.internal.system.directory_owner import as_owner
from raftcluster.internal.system.file_status import exists
from raftcluster.membership.joining.node_record import TWO_HOSTS, cluster_fields, own_fields
from raftcluster.membership.reconciliation.reconciler import GENESIS
from raftcluster.membership.state.audit_trail import ATTRIBUTED, attributed
from raftcluster.membership.state.records import SCHEMA, ClusterFacts, product_name
from raftcluster.membership.state.tables import check_address, check_new_name
from raftcluster.membership.teardown.tombstone import supersede_archive
from raftcluster.membership.trust.keystore import Keystore, StoredTrust
from raftcluster.membership.trust.manifests import MANIFEST, Manifest, ManifestLink
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.certificates import fingerprint, request_fingerprint
from raftcluster.transport.mint import Signer, mint
from raftcluster.transport.ports import Address

FIRST_GENERATION = 1


@as_owner()
def init(
    path: str | os.PathLike[str],
    name: str,
    listen: Address,
    advertise: Address,
    product: str,
    *,
    cluster: str | None = None,
    mail: bool = True,
    two_hosts: bool = False,
    realm: str = "standalone",
    firewall: Mapping[str, Any] | None = None,
    reason: str = "",
    author: str = "",
    sign: Signer | None = None,
) -> str:
    """Initialize `path` as the data directory of a new cluster's first node, and return the cluster's id.

    The node proposes the cluster's first command, `genesis`, when it starts.

    `cluster` is the cluster's name, and defaults to the node's name. `firewall` is the result of the firewall's
    pre-installation check, or None for a node without firewall rules. `author` and `reason` go into the audit trail.
    `sign` replaces the child process that mints certificates.

    Raises `Rejected` for a bad name or address, `StorageRefusal` if the directory is not empty, and `Refusal` if the
    minting process cannot run. Safe to retry after an interruption, because node.json is written last.
    """
    check_new_name(name)
    check_address(*advertise)
    cluster_id = str(uuid.uuid4())
    node_id = str(uuid.uuid4())
    info = ClusterFacts(
        cluster_id, cluster or name, lab=False, product=product, schema=SCHEMA, realm=realm, founder=node_id
    )
    with _directory(path) as directory:
        keystore = Keystore(directory, cluster_id, node_id)
        genesis = first_generation(keystore, FIRST_GENERATION, info, name, advertise, product, sign)
        directory.write(GENESIS, pack(attributed(genesis, author, name, reason)))
        keystore.keep(StoredTrust(revision=0, presented=FIRST_GENERATION, trusted=(FIRST_GENERATION,), peers={}))
        own = own_fields(name, listen, product, firewall, mail=mail)
        if two_hosts:
            own[TWO_HOSTS] = True
        supersede_archive(directory.path)
        directory.write_node(own | cluster_fields(info, node_id, advertise))
    return cluster_id


def first_generation(
    keystore: Keystore,
    generation: int,
    info: ClusterFacts,
    name: str,
    advertise: Address,
    product: str,
    sign: Signer | None = None,
) -> list[Value]:
    """Create the first `generation` in the founder's keystore, and return the `genesis` command.

    Raises `Refusal` if the child process that mints certificates cannot run.
    """
    node_id = info.founder
    request = keystore.request(generation)
    voters = {node_id: request_fingerprint(request)}
    manifest = Manifest(MANIFEST, info.cluster_id, generation, 1, "genesis", b"", voters).pack()
    sign = sign or partial(mint, gently=False)
    minted = sign(info.cluster_id, generation, {node_id: request}, manifest)
    certificate = minted.certificates[node_id]
    keystore.store(generation, minted.root_pem, certificate)
    keystore.keep_chain([ManifestLink(manifest, minted.root_pem, minted.manifest_signature, {})])
    founder = [node_id, name, *advertise, product]
    proven = [fingerprint(certificate), manifest, minted.manifest_signature]
    return ["genesis", info.values(), founder, [generation, minted.root_pem, certificate, *proven]]


def name_product(directory: DataDirectory, node: dict[str, Any], product: str) -> dict[str, Any]:
    """Set the product of a new cluster that was created without one, before its first start.

    `node` is the content of node.json, and the new content is returned. That file is written last, so that an
    interrupted change is retried.
    """
    if product_name(node["product"]) != product_name(PRODUCT) or not exists(directory.path / GENESIS):
        return node
    _, note, (verb, info, founder, first) = unpack((directory.path / GENESIS).read_bytes())
    info = replace(ClusterFacts.of(info), product=product).values()
    directory.write(GENESIS, pack([ATTRIBUTED, note, [verb, info, [*founder[:-1], product], first]]))
    named = {**node, "product": product}
    directory.write_node(named)
    return named


def _directory(path: str | os.PathLike[str]) -> DataDirectory:
    """Open a new data directory, or one left unfinished by an earlier attempt."""
    others = ("node.json", "join.json", "restore.json")
    return DataDirectory.begin(path, lambda root: not any(exists(root / name) for name in others))
