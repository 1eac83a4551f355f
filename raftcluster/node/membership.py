"""A node's membership duties: admitting hosts, renewing certificates, and following the members' table."""

__lazy_modules__ = [
    "raftcluster.hosts.firewall.foreign_rules",
    "raftcluster.hosts.firewall.nft",
    "raftcluster.lifecycle.forming.inviter",
    "raftcluster.lifecycle.forming.roster",
    "raftcluster.lifecycle.inventory",
    "raftcluster.membership.joining.comparison",
]

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.config.api import Config
from raftcluster.config.rules import override
from raftcluster.hosts.firewall.foreign_rules import Obstacle
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.installation import installed_software
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.retries.commitment import Parts
from raftcluster.lifecycle.backup.online import write_checkpoint
from raftcluster.lifecycle.destruction import ClusterDestruction
from raftcluster.lifecycle.forming.inviter import Inviter
from raftcluster.lifecycle.forming.roster import Roster
from raftcluster.lifecycle.inventory import read_running
from raftcluster.lifecycle.tombstone_search import TombstoneSearch
from raftcluster.membership.api import Members, Tokens
from raftcluster.membership.certs import Certs
from raftcluster.membership.changes import address_change
from raftcluster.membership.joining.admission import Admission
from raftcluster.membership.joining.comparison import Inventory
from raftcluster.membership.reconciliation.reconciler import Reconciler, check_not_removed, mark_removed
from raftcluster.membership.reporting.advice import MemberStanding, Outsider
from raftcluster.membership.state.records import Member
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.teardown.destruction_recorder import DestructionRecorder
from raftcluster.membership.teardown.division import Divisible
from raftcluster.membership.teardown.tombstone import Archive
from raftcluster.membership.trust.manifests import ManifestLink
from raftcluster.membership.trust.recovery_statement import PrevailingHost, RecoveryInquiry
from raftcluster.node.auditor import Auditor
from raftcluster.node.extensions import Extensions
from raftcluster.node.firewall_rules import firewall_reconciler
from raftcluster.node.replication import Replication
from raftcluster.node.storage import NodeStorage
from raftcluster.node.voters import EngineVoters
from raftcluster.objects.api import Objects
from raftcluster.status import OptionalStatus
from raftcluster.storage.directory import archive
from raftcluster.transport import sockets
from raftcluster.transport.mint import Signer
from raftcluster.transport.ports import Address
from raftcluster.transport.stream import TlsStream

_KEY_REFUSALS: Final = ("pin", "slept-too-long", "chain-unknown")
"""Rejection codes for a readmission after which the node can rejoin only with a token."""


class NodeMembership:
    """Builds the components of `raftcluster.membership` for one node, and wires them together.

    It is their `LocalMember` and `AdmittingNode`, whose methods are documented on those protocols.
    """

    def __init__(
        self,
        storage: NodeStorage,
        replication: Replication,
        metadata: dict[str, Any],
        config: Config,
        extensions: Extensions,
        objects: Objects,
        auditor: Auditor,
        *,
        features: Sequence[str],
        roster: Roster | None,
        nft: Nft | None,
        sign: Signer | None,
        catching_up: Callable[[], Sequence[str]],
        on_destroyed: Callable[[], None],
    ) -> None:
        """Build the components. The caller starts those that `threads` returns.

        `metadata` is the content of node.json, and `features` are the features that the application supports. `sign`
        replaces the child process that issues certificates. `catching_up` implements the method of that name, because
        the parts that know the answer are built later. `on_destroyed` must close the node and remove its data, from
        another thread.
        """
        directory = storage.directory
        host = replication.runtime
        mesh = replication.mesh
        keystore = replication.keystore
        system_log = storage.recorder.system_log
        self._storage = storage
        self._replication = replication
        self._metadata = metadata
        self._config = config
        self._extensions = extensions
        self._auditor = auditor
        self._catching_up = catching_up
        self.has_firewall = bool(metadata.get("firewall"))
        self._listed_observers = roster.observers if roster else frozenset[str]()

        divisibles = [kind for kind in extensions.recorded_files if isinstance(kind, Divisible)]

        # The APIs for operators and applications.
        voters = EngineVoters(host, mesh)
        self.members = Members(host, voters, self, features=features, recorded_files=extensions.recorded_files)
        self.tokens = Tokens(host)
        self.destruction = ClusterDestruction(
            host,
            directory,
            mesh.open_stream,
            storage.recorder,
            voters.quorum,
            voters.answered_since,
            on_destroyed,
            extensions.destroy_notes,
            divisibles,
        )

        # The components that handle join requests.
        self._inviter = Inviter(host, metadata["cluster"], roster, self.members, mesh) if roster else None
        self.admission = Admission(host, self.members, voters, self)
        self.certs = Certs(host, voters, self.admission, directory.path, hello=lambda: replication.machines_hello)

        # The reconcilers bring this node's keys, voters and firewall in line with the members' table.
        software = installed_software.prefix_for(directory.path)
        self._destruction_recorder = DestructionRecorder(
            directory,
            keystore,
            host.id,
            storage.recorder,
            system_log.sync,
            software,
            divisibles,
            partial(write_checkpoint, host),
        )
        self.reconciler = Reconciler(
            host,
            directory,
            keystore,
            mesh,
            voters,
            destruction_recorder=self._destruction_recorder,
            on_destroyed=on_destroyed,
            on_removed=self._on_removed,
            on_renamed=lambda name: directory.update_node(name=name),
            hello=replication.hello,
            features=features,
            prepare_report=objects.announce_migrations,
            sign=sign,
            resolve=mesh.resolver.addresses,
        )
        listed = roster.hosts if roster else {}
        self._inquiry = RecoveryInquiry(
            host, mesh, directory, voters.quorum, replication.replica.suspend, listed, resolve=mesh.resolver.addresses
        )
        self._firewall = firewall_reconciler(
            host,
            mesh,
            directory,
            metadata,
            keystore,
            storage.recorder,
            nft,
            self.reconciler.address,
            self._inquiry.given_up,
            roster,
        )

    def threads(self) -> list[Background]:
        """Return the components that have a thread, in start order. The mesh must already be listening."""
        host = self._replication.runtime
        mesh = self._replication.mesh
        directory = self._storage.directory

        # The announcer, the tombstone search and the inquiry act when members fail to connect: this node may have
        # moved, or the cluster may have been destroyed or recovered while it was away.
        announcer = address_change.AddressAnnouncer(host, directory, self._metadata, mesh.open_stream)
        tombstone_search = TombstoneSearch(
            self._metadata["cluster_id"],
            lambda: self._replication.keystore.trust().peers.values(),
            lambda: not host.call(lambda replica: replica.has_leader),
            self.bury,
            lambda: Archive(archive(directory.path)).find(self._metadata["cluster_id"]),
            origin=mesh.address[0],
        )
        parts = (self._firewall, self.reconciler, self._inviter, self._inquiry, announcer, tombstone_search)
        return [each for each in parts if each is not None]

    def release_port(self) -> None:
        """Leave the port and its firewall rules to the member that is about to replace this node."""
        self._replication.mesh.stop_listening()
        if self._firewall is not None:
            self._firewall.close()

    def status(self) -> OptionalStatus:
        """Return the status keys about the firewall and cluster formation, where they apply to this node."""
        status: OptionalStatus = {}
        if self._firewall is not None:
            status["firewall"] = self._firewall.state()
        if self._inviter is not None:
            status["forming"] = self._inviter.waiting_for or ""
        return status

    def alarms(self) -> Mapping[str, str]:
        """Return the faults that the membership components report, by alarm code."""
        alarms: dict[str, str] = {}
        for part in (self.reconciler, self._inquiry, self._inviter, self._firewall):
            if part is not None:
                alarms |= part.alarms()
        return alarms

    @property
    def own_address(self) -> Address:
        """The address that this node advertises."""
        host, port = self._metadata["advertise"]
        return host, port

    def standings(self, view: ClusterView) -> dict[str, MemberStanding]:
        """Return the known states of the members that have no link, by id. Never blocks.

        This node's own state is included if the problem lies with this node.
        """
        me = self._metadata["node_id"]
        standings = self._inquiry.standings()
        # A member that missed a renewal will catch up. One that took part in it must have been rolled back.
        current = {peer for peer, member in view.live().items() if not member.asleep_since}
        for peer in self.reconciler.other_chains() & current:
            if standings.get(peer) is MemberStanding.OUTSIDE:
                standings[peer] = MemberStanding.FORKED
        for peer in self.admission.with_unknown_key():
            if standings.get(peer) is MemberStanding.OUTSIDE:
                standings[peer] = MemberStanding.UNACCEPTED
        refusal = self.reconciler.refusal
        if refusal is not None and refusal.code in _KEY_REFUSALS:
            standings = {
                peer: MemberStanding.UP if each is MemberStanding.OUTSIDE else each for peer, each in standings.items()
            }
            standings[me] = MemberStanding.UNACCEPTED
        elif "key-lost" in self.reconciler.alarms():
            standings[me] = MemberStanding.DAMAGED
        elif "alone" in self.reconciler.alarms() and address_change.is_unannounced(self._metadata, view):
            standings[me] = MemberStanding.MOVED
        return standings

    def firewall_obstacles(self) -> list[Obstacle]:
        """Return other programs' firewall rules that block the members. Empty for a node without a firewall."""
        return [] if self._firewall is None else self._firewall.obstacles

    def prevailing(self) -> dict[str, PrevailingHost]:
        """Return the hosts whose cluster takes precedence over this node's, by name."""
        return self._inquiry.prevailing

    def outsiders(self) -> list[Outsider]:
        """Return the hosts that should be members, but run another cluster."""
        return [each._replace(is_observer=each.name in self._listed_observers) for each in self._inquiry.outsiders()]

    def absent(self) -> list[str]:
        """Return the names of the roster's voters that are not members and are not asking to join."""
        return self._inviter.absent() if self._inviter else []

    def bury(self, tombstone: bytes, source: str = "a file") -> str:
        """Verify a tombstone, have the reconciler tear this node down, and return the id of the destruction event."""
        statement = self._destruction_recorder.verify(tombstone)
        self.reconciler.accept_tombstone(tombstone, source)
        return statement.event_id

    def serve_join(self, stream: TlsStream) -> None:
        """Serve a stream of the kind `JOIN`.

        The stream comes either from a host that has no certificate, or from a member that has moved or plans to destroy
        the cluster.
        """
        if not stream.peer:
            self.admission.join(stream)
            return
        request = stream.receive()
        plan = self.destruction.answer_plan(request)
        if plan is not None:
            stream.send(plan)
        else:
            address_change.serve_announcement(self._replication.runtime, stream, request, self.on_moved, self.locate)

    def answer_question(self, stream: TlsStream, nonce: bytes, question: dict[Any, Value]) -> None:
        if "form" in question and self._inviter is not None:
            self._inviter.answer(stream, nonce, question["form"])
        else:
            stream.send({"answer": self.destruction.answer(stream, question)})

    def on_refused(self, code: str, address: str, reason: str) -> None:
        self._auditor.on_refused(code, address, reason)

    def catching_up(self) -> Sequence[str]:
        return self._catching_up()

    def hash_seed(self) -> bytes | None:
        return self._replication.seed.record

    def inventory(self) -> Inventory:
        return read_running(self._replication.runtime, self._replication.machines, self._extensions)

    def invited_addresses(self, name: str) -> list[str] | None:
        return sockets.addresses(name) if self.has_firewall else None

    def stored_chain(self) -> Sequence[ManifestLink]:
        return self._replication.keystore.readable_chain()

    def locate(self, member: Member) -> Address:
        if member.node_id == self._metadata["node_id"] and self._storage.directory.read_node().get("announce"):
            return self.own_address
        return self.reconciler.address(member)

    def on_moved(self, node_id: str, address: Address) -> None:
        self.reconciler.on_moved(node_id, address)
        if self._firewall is not None:
            self._firewall.wake()

    def forget_given_up(self, name: str) -> Member | None:
        forgotten = self._inquiry.forget(name)
        if forgotten is not None and self._firewall is not None:
            self._firewall.wake()
        return forgotten

    def on_renaming(self, old: str, new: str, author: str, parts: Parts) -> None:
        """Copy a member's config overrides to its new name.

        The member keeps using the overrides under its old name until it restarts.
        """
        prefix = override(old, "")
        reason = f"{old} is renamed to {new}"
        for key in self._config.keys(prefix, consistency="linearizable"):
            new_key = override(new, key.removeprefix(prefix))
            self._config.set(new_key, self._config.get(key), reason=reason, author=author)
            parts.has_begun = True

    def _on_removed(self) -> None:
        """Stop this node permanently, as after a failure, because it was removed. Called by the reconciler."""
        directory = self._storage.directory
        mark_removed(directory)
        self._storage.recorder.note("node-removed")
        self._replication.runtime.post(lambda: check_not_removed(directory, self._metadata))
