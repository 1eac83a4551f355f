"""Records on one node that its cluster has been destroyed: steps 1 and 2 of the teardown described in `cleanup`."""

__lazy_modules__ = ["raftcluster.membership.trust.manifest_chain"]

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any

from raftcluster.codec import Value
from raftcluster.errors import OutcomeUnknown, Unavailable
from raftcluster.events.catalogue import utc_time
from raftcluster.events.recorder import Recorder
from raftcluster.internal import failpoints
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS
from raftcluster.membership.joining.node_record import WAITED_FOR
from raftcluster.membership.state.audit_trail import ITSELF
from raftcluster.membership.state.records import rejected
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.teardown import cleanup
from raftcluster.membership.teardown.division import Divisible
from raftcluster.membership.teardown.tombstone import (
    Archive,
    DestructionStatement,
    Tombstone,
    signature,
    signatures_awaited,
)
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.membership.trust.manifest_chain import signers
from raftcluster.membership.trust.manifests import ManifestLink
from raftcluster.storage.directory import (
    DataDirectory,
    archive,
)


class DestructionRecorder:
    """Signs and archives the tombstone, and marks the data directory.

    In a running node, it is used on the reconciler's thread.
    """

    def __init__(
        self,
        directory: DataDirectory,
        keystore: Keystore,
        node_id: str,
        recorder: Recorder,
        sync: Callable[[], object],
        software: str = "",
        divisibles: Sequence[Divisible] = (),
        checkpoint: Callable[[], None] | None = None,
    ) -> None:
        """Set up the recorder. `sync` flushes the system log, and `checkpoint` writes a running node's tables.

        `software` is the prefix under which `push` installed software for this node, or "" if there is none. The
        teardown removes that software too, unless the operator asked to keep it.
        """
        self._directory = directory
        self._keystore = keystore
        self._node_id = node_id
        self._recorder = recorder
        self._sync = sync
        self._software = software
        self._divisibles = divisibles
        self._checkpoint = checkpoint
        self._recorded = False

    def local(self, view: ClusterView, voters: Collection[str]) -> dict[str, Any]:
        """Return the fields of `NodeState` that concern the destruction. `voters` are the Raft engine's voters."""
        if view.destruction is None or view.head is None or view.info is None:
            return {}
        manifest = view.head.content()
        event_id = view.destruction.event_id
        # The state machine stores the signatures unverified, so only the valid ones are counted here.
        signed = signers(manifest, DestructionStatement.of_view(view).pack(), view.destruction.signatures)
        own_archive = Archive(archive(self._directory.path))
        self._recorded = self._recorded or own_archive.holds(view.info.cluster_id, event_id)
        return {
            "signed": self._node_id in signed,
            "endorsed": self._recorded or len(signed) >= signatures_awaited(view, voters),
            "recorded": self._recorded,
        }

    def signing(self, view: ClusterView) -> Value:
        """Return the command that carries this node's signature of the tombstone."""
        assert view.head is not None
        key = self._keystore.identity(view.head.content().generation).key
        return ["signed", self._node_id, *signature(key, DestructionStatement.of_view(view).pack())]

    def claim_shares(
        self, view: ClusterView, propose: Callable[[Value], None], on_progress: Callable[[], None]
    ) -> None:
        """Claim what this node keeps of a dismantled cluster. Raises the errors of `propose` and `on_progress`."""
        # An arbiter or an observer is unlikely to run the consumers.
        is_eligible = self._node_id not in view.observers() and not self._directory.read_node().get("arbiter")
        if is_eligible and CONSISTENT_RESULTS in view.enabled:
            with suppress(Unavailable, OutcomeUnknown):  # It may outlast an election, and other members claim too.
                propose(["keep-queues", self._node_id])
        for each in self._divisibles:
            each.claim_share(on_progress)
        # With a checkpoint, this node knows its share even after a crash. The claims hold without one, so a slow disk
        # must not keep the node from reporting: every host would then keep and mark the whole share.
        if self._divisibles and self._checkpoint is not None:
            with suppress(Unavailable):
                self._checkpoint()

    def record(self, view: ClusterView, links: list[ManifestLink]) -> None:
        """Build the tombstone from the cluster's tables, and archive it with the destruction event (teardown step 1).

        Raises `OSError`.
        """
        assert view.destruction is not None
        self._record(Tombstone(DestructionStatement.of_view(view).pack(), view.destruction.signatures, links))

    def verify(self, data: bytes) -> DestructionStatement:
        """Verify that a received tombstone proves the destruction of this node's cluster, and return its statement.

        May be called from any thread. Raises `Rejected` or `FrameError`.
        """
        known = self._keystore.chain()
        if not known:
            raise rejected("chain-unknown", "this node has no manifest to start from", subject="tombstone")
        return Tombstone.unpack(data).verify(known[-1], self._keystore.cluster_id)

    def accept(self, data: bytes, source: str) -> DestructionStatement:
        """Verify a received tombstone, and archive it with the destruction event (teardown step 1).

        Returns its statement. Raises the same errors as `verify`, and `OSError`.
        """
        statement = self.verify(data)
        if not Archive(archive(self._directory.path)).holds(statement.cluster_id, statement.event_id):
            self._recorder.write("tombstone-accepted", event_id=statement.event_id, source=source)
            self._record(Tombstone.unpack(data))
        return statement

    def mark(self, statement: DestructionStatement, unheard: Sequence[str] = (), *, has_waited: bool = False) -> None:
        """Mark the data directory as destroyed (teardown step 2).

        `unheard` names the members that have not confirmed that they archived the tombstone. A node that keeps its data
        records them when it is converted, which a crash cannot skip. For `has_waited`, see `WAITED_FOR`.
        """
        event_id = statement.event_id
        if unheard and not statement.keep_data:
            self._recorder.note("members-not-heard", event_id=event_id, members=[*unheard])
        failpoints.reach("destroy.mark.before")
        if statement.keep_data:
            if has_waited:
                self._directory.update_node(**{WAITED_FOR: event_id})
            cleanup.mark_leaving(self._directory, event_id, ITSELF, statement.reason)
        else:
            cleanup.mark(self._directory, event_id, "" if statement.keep_software else self._software)
        failpoints.reach("destroy.mark.after")

    def _record(self, tombstone: Tombstone) -> None:
        statement = tombstone.content()
        own_archive = Archive(archive(self._directory.path))
        names = {node_id: str(about[0]) for node_id, about in statement.members.items()}
        signed = signers(tombstone.links[-1].content(), tombstone.statement, tombstone.signatures)
        own_archive.keep(statement.cluster_id, tombstone.pack())
        failpoints.reach("destroy.record.before")
        self._recorder.write(
            "cluster-destroyed",
            event_id=statement.event_id,
            reason=statement.reason,
            decided=utc_time(statement.decided),
            signed_by=[names.get(node_id, node_id) for node_id in signed],
        )
        self._sync()
        own_archive.copy_events(statement.cluster_id, self._directory.path)
        failpoints.reach("destroy.record.after")
