"""Turns an empty directory into a node's data directory: `init` creates a cluster, and `join` joins one.

Nothing here starts a node. Applications never pass the `load_mail` parameter, because `raftcluster.assembly.operations`
injects it.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from raftcluster.errors import StorageRefusal
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.remote.facts import realm_of
from raftcluster.hosts.remote.shell import LocalShell
from raftcluster.internal.arguments import invalid, is_address, plain_name, to_address
from raftcluster.internal.host import PRODUCT
from raftcluster.internal.system import volumes
from raftcluster.internal.system.directory_owner import as_reader
from raftcluster.internal.system.file_status import is_dir
from raftcluster.internal.system.launcher import reuse_command
from raftcluster.lifecycle import keeping_data, machine_record
from raftcluster.lifecycle.app import expands_app
from raftcluster.lifecycle.program import Application, GivenExtensions, LoadMail
from raftcluster.lifecycle.progress_log import log_progress
from raftcluster.machine import StateMachine
from raftcluster.membership import certs
from raftcluster.membership.changes.address_change import is_wildcard, listening_for
from raftcluster.membership.joining import creation
from raftcluster.membership.joining import join as joining
from raftcluster.membership.joining.join import Joined, JoinRequestFile, Offer
from raftcluster.membership.joining.node_record import NO_TABLE_YET, WANTS_FIREWALL, has_mail
from raftcluster.membership.results import CertificateReport
from raftcluster.membership.state.features import checked
from raftcluster.migration import Migration
from raftcluster.storage.directory import DataDirectory, check_node, read_object
from raftcluster.storage.host_state import REJOIN, HostState, read_state
from raftcluster.transport.certificates import Token
from raftcluster.transport.ports import Address


@expands_app
def init(
    path: str | os.PathLike[str],
    *,
    cluster: str,
    node: str,
    listen: Address | str,
    advertise: Address | str | None = None,
    mail: bool = True,
    two_hosts: bool = False,
    app: str | None = None,
    product: str = PRODUCT,
    realm: str | None = None,
    firewall: bool = True,
    reason: str = "",
    author: str = "",
    progress: Callable[[str], None] = log_progress,
) -> str:
    """Create a cluster, with `path` as the data directory of its first node.

    This does not start a node. Open the directory afterward with `Node.open`.

    Args:
        path: The data directory. It must be empty or missing.
        cluster: The name of the cluster.
        node: The name of the node.
        listen: The address on which the node listens for other members, as `(host, port)` or `"host:port"`.
        advertise: The address at which the other members reach the node. Defaults to `listen` or, if that is a wildcard
            address, to the node's name with the same port.
        mail: If false, the cluster has none of the mail features. This cannot be changed later, and joining nodes learn
            it from the cluster.
        two_hosts: If true, the cluster is meant to have two voters. Its greylist then starts with the setting
            `on_unavailable=local`, so that each host keeps greylisting while the other is down.
        app: The application as "MODULE:NAME", as for `Node.open`. It provides the `product`.
        product: The application that runs the nodes, as `"name"` or `"name/version"`. Nodes link only if the name is
            the same, except while the product is being renamed.
        realm: The trust realm that all hosts of the cluster must share. Defaults to the Kerberos realm in which this
            host is enrolled, or else `standalone`.
        firewall: If true, the running node uses its own nftables table to admit only members and invited hosts to its
            port. This has no effect on a node that listens on loopback.
        reason, author: Why the cluster is created, and by whom. Both are recorded in the audit trail.
        progress: Called with the text of each warning, for example about an existing firewall rule that blocks the
            port.

    Returns:
        The id of the new cluster.

    Raises:
        Rejected: A name or an address is invalid.
        StorageRefusal: The directory is not empty, or cannot be used.
        MissingPrivilege: The node needs a firewall table, but this user may not use nft.
        Refusal: nft or the process that creates the certificates cannot be run.
    """
    node = plain_name(node)
    listen, advertise = own_addresses(node, listen, advertise)
    check_volume(path, listen)
    before = firewall_record(listen, firewall, progress)
    cluster_id = creation.init(
        path,
        node,
        listen,
        advertise,
        product,
        cluster=cluster,
        mail=mail,
        two_hosts=two_hosts,
        firewall=before,
        realm=_realm(realm),
        reason=reason,
        author=author,
    )
    if before and Nft().node_tables(listen[1]):
        progress(
            f"warning: a node has used port {listen[1]} of this host before, and this is a new cluster. "
            f"To return to that node's cluster instead, run {reuse_command(path)}, "
            "and join with the token of: "
            f"raftcluster members replace {node} {node} (with only two voters: raftcluster recover, then invite)"
        )
    return cluster_id


@expands_app
def join(
    load_mail: LoadMail,
    path: str | os.PathLike[str],
    *,
    address: Address | str,
    token: str | Token,
    node: str,
    listen: Address | str,
    advertise: Address | str | None = None,
    app: str | None = None,
    product: str = PRODUCT,
    machines: Sequence[StateMachine | Migration] = (),
    extensions: GivenExtensions = (),
    features: Sequence[str] = (),
    realm: str | None = None,
    firewall: bool = True,
    arbiter: bool = False,
    keep_data: bool = False,
    dry_run: bool = False,
    reason: str = "",
    progress: Callable[[str], None] = log_progress,
) -> Joined:
    """Join a cluster, with `path` as the data directory of the new member.

    The call blocks until the cluster has admitted the member, but does not start a node. Once started, the node is a
    learner, and becomes a voter when it has caught up, unless it was invited as an observer. It is safe to retry with
    the same directory and token: if that join has already completed, the call returns its result. It first asks
    the members, and raises `Rejected` (code `removed`) if one of them says that the node has been removed since.

    Args:
        path: The data directory. It must be empty or missing, or left over from an interrupted call, unless
            `keep_data` is set.
        address: The address of a running member, as `(host, port)` or `"host:port"`.
        token: The token returned by `node.members.invite` on a member.
        node: The name of the new node, which must match the invitation.
        listen, advertise, product, realm, firewall: As for `init`.
        app: The application as "MODULE:NAME", in place of `product`, `machines`, `extensions` and `features`.
        machines, extensions, features: The values that the application will pass to `Node.open`. The cluster admits the
            node only if they are compatible with those of its members.
        arbiter: If true, the node is an arbiter. It votes and stores everything, but hands leadership to other members.
        keep_data: If true, `path` may have a stopped cluster of one. Its work and its records, such as held mail and
            queued jobs, are merged into the cluster when the node starts. Its configuration remains only in a backup.
        dry_run: If true, only find out what the cluster would replace, and return that as `replaced`, with an empty
            `node_id`. Nothing changes, and the token stays usable. This needs `keep_data`. The cluster of one may be
            running, if it has a control socket, as a `Service` does.
        reason: Why the node joins. The audit trail records its first 253 bytes.
        progress: Called with the text of each warning. The addresses are tested in both directions, with a warning for
            each one that is replaced or does not answer.

    Returns:
        A `Joined` with the new member's `node_id`, the name of the `cluster`, the `cluster_id`, the certificate
        `generation`, the names of the `members` and, with `keep_data`, the path of the `backup` and the names of the
        settings, list entries and objects that the cluster has `replaced`.

    Raises:
        Rejected: An argument is invalid, or the cluster does not admit the node. For example, the token has expired or
            belongs to another cluster, or the applications or the clocks differ.
        Unavailable: The member does not answer, or cannot admit a node right now. A retry may succeed.
        OutcomeUnknown: The cluster may have admitted the node, but its answer was lost. Repeat the call to finish.
        LinkRefused: The member refused the connection.
        StorageRefusal, MissingPrivilege, Refusal: The directory or the firewall cannot be used, as for `init`.
            With `keep_data`, that includes a cluster of several members, another product and a full disk.
    """
    application = Application(load_mail, machines, extensions, features)
    offer = make_offer(application)
    node = plain_name(node)
    listen, advertise = own_addresses(node, listen, advertise)
    check_volume(path, listen)
    invitation = Token.parse(str(token))
    address = to_address(address, "address")
    preview = partial(joining.preview, address, invitation, listen=listen, product=product, offer=offer)
    if dry_run:
        if not keep_data:
            raise invalid("dry_run", dry_run, "it shows what keep_data replaces, so give that too")
        has_node = keeping_data.has_former_node(Path(path))
        return preview(keeping_data.read_own_inventory(Path(path), application, product) if has_node else {})
    ask = partial(
        joining.join,
        address=address,
        token=invitation,
        name=node,
        listen=listen,
        advertise=advertise,
        product=product,
        offer=offer,
        realm=_realm(realm),
        firewall=firewall_record(listen, firewall, progress),
        arbiter=arbiter,
        reason=reason,
        progress=progress,
    )
    if not keep_data or not keeping_data.has_former_node(Path(path), invitation.id):
        return ask(path)
    return keeping_data.join(
        Path(path), application, product, invitation.id, preview, lambda new, check: ask(new, check=check), progress
    )


@as_reader()
def existing_node(
    path: str | os.PathLike[str], name: str | None = None, cluster: str | None = None, *, mail: bool | None = None
) -> dict[str, Any] | None:
    """Check whether `path` is already a node's data directory. The node may be running.

    Args:
        path: The directory to check. It need not exist.
        name: If given, the node must have this name.
        cluster: If given, the node's cluster must have this name.
        mail: If True, the cluster must have been created with mail; if False, without.

    Returns:
        A dict with the keys `cluster`, `cluster_id`, `node` and `node_id`, or None if there is no node or its cluster
        was destroyed.

    Raises:
        StorageRefusal: The name of the node or its cluster differs from the given one, or `mail` does not match.
        StorageFailed: The file that describes the node is damaged.
    """
    file = Path(path, "node.json")
    if not is_dir(file.parent):
        return None
    node = read_object(file)
    if node is None:  # While a member is being exchanged, that file is missing, but the directory is not free.
        node = (read_object(Path(path, REJOIN)) or {}).get("node")
    if node is None or read_state(path) is HostState.DESTROYING:
        return None
    check_node(node, file)
    if name not in (None, node["name"]) or cluster not in (None, node["cluster"]):
        text = f"the directory has another node: {node['name']} of cluster {node['cluster']}"
        raise StorageRefusal(
            text, subject=str(path), remedy=f"use these names, or choose another directory than {path}"
        )
    if mail not in (None, has_mail(node)):
        kind = "with" if has_mail(node) else "without"
        text = f"the directory has a node of cluster {node['cluster']}, which was created {kind} mail"
        remedy = f"that cannot be changed: ask for a cluster {kind} mail, or choose another directory than {path}"
        raise StorageRefusal(text, subject=str(path), remedy=remedy)
    return {
        "cluster": node["cluster"],
        "cluster_id": node["cluster_id"],
        "node": node["name"],
        "node_id": node["node_id"],
    }


@expands_app
def request_certificate(
    load_mail: LoadMail,
    path: str | os.PathLike[str],
    file: str | os.PathLike[str],
    *,
    node: str,
    listen: Address | str,
    advertise: Address | str | None = None,
    app: str | None = None,
    product: str = PRODUCT,
    machines: Sequence[StateMachine | Migration] = (),
    extensions: GivenExtensions = (),
    features: Sequence[str] = (),
    mail: bool = True,
    keep_data: bool = False,
    realm: str | None = None,
    firewall: bool = True,
    progress: Callable[[str], None] = log_progress,
) -> JoinRequestFile:
    """Write a request to join a cluster, for a host that cannot connect to a member yet.

    This is the first of three steps. Second, carry the request to a member, pass its content to `node.certs.export`,
    and save the result with `write_bundle`. Third, carry that bundle back and call `import_bundle`. Private keys never
    leave their hosts. It is safe to call this again.

    Args:
        path: The data directory of the new node.
        file: The file to write the request to.
        node, listen, advertise, product, realm, firewall, progress: As for `init`.
        app: The application as "MODULE:NAME", as for `Node.open`.
        machines, extensions, features: As for `join`.
        mail: Pass False if the cluster was created without mail, since this host cannot ask the cluster.
        keep_data: As for `join`. The cluster of one may keep running until `import_bundle`, which saves its data.
            `progress` gets warnings that name the host's settings, list entries and objects.

    Returns:
        The request that was written.

    Raises:
        Rejected: An argument is invalid.
        StorageRefusal, MissingPrivilege, Refusal: The directory or the firewall cannot be used, as for `init`.
    """
    application = Application(load_mail, machines, extensions, features)
    offer = make_offer(application)(mail, {})
    node = plain_name(node)
    listen, advertise = own_addresses(node, listen, advertise)
    check_volume(path, listen)
    if keep_data and keeping_data.has_former_node(Path(path)):
        former = Path(path)
        path = keeping_data.requesting_directory(former, product, mail=mail)
        keeping_data.warn_of_replaced(former, application, product, progress)
    return joining.write_request(
        path,
        file,
        name=node,
        listen=listen,
        advertise=advertise,
        product=product,
        machines=offer.schema,
        features=offer.features,
        mail=mail,
        realm=_realm(realm),
        firewall=firewall_record(listen, firewall, progress),
    )


@expands_app
def import_bundle(
    load_mail: LoadMail,
    path: str | os.PathLike[str],
    folder: str | os.PathLike[str],
    *,
    app: str | None = None,
    machines: Sequence[StateMachine | Migration] = (),
    extensions: GivenExtensions = (),
    features: Sequence[str] = (),
    progress: Callable[[str], None] = lambda text: None,
) -> Joined:
    """Complete a join started by `request_certificate`, using the bundle that a member created for the request.

    If the request was made with `keep_data`, stop the node first. If the call is interrupted, call it again.

    Args:
        path: The data directory in which the request was made.
        folder: The folder with the files written by `write_bundle`.
        app, machines, extensions, features, progress: As for `join`. Only a request with `keep_data` needs them.

    Returns:
        The new member's id and its cluster, as returned by `join`.

    Raises:
        Rejected: The bundle is for a different request, or its certificate chain is inconsistent.
        StorageRefusal: The folder contains no bundle, or no request was made in `path`.
    """
    application = Application(load_mail, machines, extensions, features)
    return keeping_data.import_bundle(Path(path), folder, application, progress) or joining.import_bundle(path, folder)


@as_reader("**/*")
def verify_certificates(path: str | os.PathLike[str]) -> CertificateReport:
    """Check the keys and certificates in the data directory `path`, from its files alone. The node may be running.

    Returns:
        A report whose `problems` lists each defect as a string. Defects are not raised.

    Raises:
        StorageRefusal: `path` is not a node's data directory.
    """
    return certs.verify(path)


def make_offer(application: Application) -> Callable[[bool, Mapping[str, int]], Offer]:
    """Return a function that builds the application's `Offer`, given whether the cluster has mail, and its schemas.

    Raises `Rejected` if an argument is invalid.
    """

    def offer(has_mail: bool, held: Mapping[str, int]) -> Offer:
        _, everything = application.load(has_mail)
        oldest = everything.schemas()
        everything.resume_from(held)
        schemas = everything.schemas()

        def store(directory: DataDirectory) -> None:
            # A record makes the node require its machines, so it names only those that skip a migration.
            if later := dict(sorted(schemas.items() - oldest.items())):
                machine_record.write(directory, machine_record.MachineRecord(later))

        return Offer(schemas, checked(everything.supported_features(application.features or ())), store)

    offer(False, {})  # Report bad arguments before creating a directory or contacting a member.
    return offer


def own_addresses(node: str, listen: Address | str, advertise: Address | str | None) -> tuple[Address, Address]:
    """Return the addresses to listen on and to advertise, with the defaults described in `init`.

    Raises:
        Rejected: An address is malformed.
    """
    listen = to_address(listen, "listen")
    if advertise is not None:
        reached = to_address(advertise, "advertise")
    else:
        reached = (node, listen[1]) if is_wildcard(listen[0]) else listen
    return listening_for(listen, reached[0]), reached


def check_volume(path: str | os.PathLike[str], listen: Address) -> None:
    """Raise `StorageRefusal` if a new node that other hosts can reach would be on a file system that loses its data.

    A node on loopback is a trial, and so is one on a volatile overlay, which `preflight` also accepts. Those get the
    alarm `volume` instead, and so does a node that exists already.
    """
    root = Path(path).absolute()
    if is_loopback(listen[0]) or volumes.is_temporary(root) or os.path.exists(root / "node.json"):
        return
    filesystem, _ = volumes.filesystem_of(next(filter(os.path.exists, (root, *root.parents))))
    if storage := volumes.unfit_storage(filesystem, options=()):
        raise StorageRefusal(
            f"the directory is on {storage}, so a node there could lose changes that it has acknowledged",
            subject=str(root),
            remedy=f"in place of {root}, choose one on a local disk or a persistent volume; a trial may use /tmp",
        )


def firewall_record(listen: Address, firewall: bool, progress: Callable[[str], None]) -> Mapping[str, Any] | None:
    """Return a record, for node.json, of the firewall rules as they are before the node is created.

    Returns None if no table is wanted, and `NO_TABLE_YET` on loopback. Raises the same errors as `Nft`.
    """
    if not firewall:
        return None
    return NO_TABLE_YET if is_loopback(listen[0]) else Nft().prepare(listen[1], progress)


def wants_firewall(node: Mapping[str, Any]) -> bool:
    """Return the administrator's choice from a node.json. On loopback, 1.0 did not store it, so the default applies."""
    return bool(node.get(WANTS_FIREWALL, node.get("firewall") or is_loopback(node["listen"][0])))


def is_loopback(host: str) -> bool:
    return ip_address(host).is_loopback if is_address(host) else host == "localhost"


def _realm(declared: str | None) -> str:
    return realm_of(LocalShell()) if declared is None else declared
