"""Derives from the cluster's tables which hosts a node's firewall should admit."""

__lazy_modules__ = [
    "raftcluster.hosts.firewall.nft",
    "raftcluster.hosts.firewall.reconciler",
    "raftcluster.hosts.firewall.table",
    "raftcluster.lifecycle.forming.roster",
]

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from raftcluster.errors import Unavailable
from raftcluster.events.recorder import Recorder
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.firewall.reconciler import AddressCache, FirewallReconciler, WantedRules
from raftcluster.hosts.firewall.table import table_name
from raftcluster.internal.arguments import host_of
from raftcluster.internal.host import Host
from raftcluster.internal.limits import REMOVAL_NOTICE_DAYS
from raftcluster.lifecycle.forming.roster import Roster
from raftcluster.membership.state.records import Invitation, Member
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.membership.teardown.tombstone import archives
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets
from raftcluster.transport.mesh import Mesh
from raftcluster.transport.ports import Address

FORMER_DAYS: Final = 90
"""Days for which members of a destroyed cluster are still admitted, so that they can fetch its tombstone.

No certificate is valid for longer than this.
"""
ABSENT_REMOVED_SECONDS: Final = REMOVAL_NOTICE_DAYS * 86_400
"""How long a member that did not answer during its removal is still admitted, so that it learns of it on its return."""
RUNNING_REMOVED_SECONDS: Final = 30
"""How long a member that answered during its removal is still admitted.

Its links may close before it has the entry that removes it, and it then asks within seconds. After that it is shut out,
whether or not it cooperates.
"""


class RemovalWatch:
    """Finds out which members answer a ping while they are being removed. A link alone outlasts a silent host."""

    def __init__(self, host: Host, mesh: Mesh) -> None:
        self._host = host
        self._mesh = mesh
        self._removing = ""
        self._since = 0.0
        self._answered: set[str] = set()

    def on_apply(self) -> None:
        """Look at the member that is being removed, or that this entry has removed. Runs on the tick thread."""
        if self._removing in self._mesh.links() and self._removing not in self._mesh.probe(self._since):
            self._answered.add(self._removing)
        removing = self._host.query("cluster", lambda rows, _: ClusterTables(rows).removing())
        if removing != self._removing:
            self._removing = removing
            if removing:
                self._since = time.monotonic()
                self._mesh.probe(self._since)

    def admissions(self, view: ClusterView) -> dict[str, int]:
        """Return the value for `WantedRules.removed`. May be called from any thread."""
        return {
            node_id: RUNNING_REMOVED_SECONDS if node_id in self._answered else ABSENT_REMOVED_SECONDS
            for node_id in view.members.keys() - view.live().keys()
        }


def firewall_reconciler(
    host: Host,
    mesh: Mesh,
    directory: DataDirectory,
    metadata: dict[str, Any],
    keystore: Keystore,
    recorder: Recorder,
    nft: Nft | None,
    address: Callable[[Member], Address],
    given_up: Callable[[ClusterView], Mapping[str, Address]],
    roster: Roster | None = None,
) -> FirewallReconciler | None:
    """Create this node's nftables table and return its reconciler, or None for a node without a firewall.

    `address` returns a member's current address, which may be newer than the one in its record. `given_up` returns the
    addresses of the former members for which a recovered node still looks.
    """
    if not metadata.get("firewall"):
        return None
    removals = RemovalWatch(host, mesh)

    def wanted_rules() -> WantedRules:
        view, invitations = host.query(
            "cluster", lambda rows, now: (ClusterView.read(rows, now), ClusterTables(rows).invitations())
        )
        if view.info is None or view.revision < keystore.trust().revision or host.id not in view.live():
            raise Unavailable("the tables are older than what this node knows", subject=host.id)
        others = [each for each in view.live().values() if each.node_id != host.id]
        current_hosts = {current_host for current_host, _ in map(address, others)}
        recorded_hosts = {each.host for each in others}
        return WantedRules(
            members={each.node_id: each.host for each in others},
            links={peer: host_of(link.address) for peer, link in mesh.links().items()},
            invited=_invited_hosts(view, invitations),
            former=former_hosts(directory) | {former for former, _ in given_up(view).values()},
            moved=frozenset(current_hosts - recorded_hosts),
            listed=frozenset(listed for listed, _ in roster.hosts.values()) if roster else frozenset(),
            joined_from=_joined_from(others, invitations),
            removed=removals.admissions(view),
        )

    def resolve(name: str) -> list[str]:
        # Only a member stays admitted at its last known addresses when its name no longer resolves.
        is_member = any(peer.address[0] == name for peer in mesh.peers.values())
        return mesh.resolver.addresses(name, is_patient=True) if is_member else sockets.addresses(name)

    _, port = metadata["listen"]
    reconciler = FirewallReconciler(
        directory,
        table_name(metadata["node_id"]),
        port,
        wanted_rules,
        recorder.note,
        AddressCache(resolve),
        nft=nft,
    )
    peer_hosts = {}
    for peer in keystore.trust().peers.values():
        peer_host, _ = peer.address
        peer_hosts[peer.node_id] = peer_host
    reconciler.prepare(peer_hosts)
    host.on_apply("cluster", lambda index: removals.on_apply())
    host.on_apply("cluster", lambda index: reconciler.wake())
    return reconciler


def _invited_hosts(view: ClusterView, invitations: Iterable[Invitation]) -> dict[str, int]:
    """Return the seconds until each invitation expires, by invited address.

    If an invitation lists no addresses, the host's name is used instead.
    """
    member_names = {each.name for each in view.live().values()}
    invited: dict[str, int] = {}
    for invitation in invitations:
        if invitation.revoked or invitation.expires <= view.time:
            continue
        # A host that has used its token may need to join again, unless it was removed.
        if invitation.used_by is not None and invitation.name not in member_names:
            continue
        seconds_left = (invitation.expires - view.time) // 1000
        for source in invitation.addresses or [invitation.name]:
            invited[source] = max(invited.get(source, 0), seconds_left)
    return invited


def _joined_from(members: Iterable[Member], invitations: Iterable[Invitation]) -> dict[str, Iterable[str]]:
    """Return the addresses of the last invitation that each member used, by member id."""
    used = [each for each in invitations if each.used_by is not None and not each.revoked]
    by_name = {each.name: each.addresses for each in sorted(used, key=lambda each: each.expires)}
    return {each.node_id: by_name[each.name] for each in members if each.name in by_name}


def former_hosts(directory: DataDirectory) -> frozenset[str]:
    """Return the member hosts named in the tombstones that this node keeps, ignoring those older than `FORMER_DAYS`."""
    hosts = set()
    for archive in archives(directory.path):
        for statement in archive.statements(FORMER_DAYS * 86_400):
            for _name, host, *_ in statement.members.values():
                hosts.add(str(host))
    return frozenset(hosts)
