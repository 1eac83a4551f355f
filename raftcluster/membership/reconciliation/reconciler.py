"""The reconciler, which performs the actions that `decisions.decide` returns for this node until none are left.

It runs on its own thread, which is woken by a timer and by every entry that changes the cluster's tables. That thread
may block on the disk, on the child process that mints certificates, or on a commit.
"""

__lazy_modules__ = ["raftcluster.membership.trust"]

import json
import secrets
import time
import uuid
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from queue import SimpleQueue
from typing import Any, Final, Protocol

from raftcluster.codec import Value, unpack
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Removed, TryAgain, Unavailable
from raftcluster.internal import failpoints
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.error_classes import OTHER_CASES, REFUSALS
from raftcluster.internal.host import Host
from raftcluster.internal.machines.feature_gate import SAFE_DEFAULTS
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system.file_status import exists
from raftcluster.internal.system.launcher import clearing_advice, this_host_command
from raftcluster.membership.changes.removal import is_renewal_urgent
from raftcluster.membership.joining.readmission import ReadmissionClient
from raftcluster.membership.reconciliation import actions
from raftcluster.membership.reconciliation.actions import Action, NodeState
from raftcluster.membership.reconciliation.decisions import (
    baseline_reports,
    decide,
    has_majority,
    missing_endorsers,
    peers,
    renewal_reason,
)
from raftcluster.membership.state.audit_trail import ITSELF, attributed
from raftcluster.membership.state.features import check_understood
from raftcluster.membership.state.records import Member
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.membership.teardown.destruction_recorder import DestructionRecorder
from raftcluster.membership.teardown.tombstone import DestructionStatement
from raftcluster.membership.trust import endorsement
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import REMOVED, DataDirectory, knows_removal
from raftcluster.transport.certificates import fingerprint, validity
from raftcluster.transport.handshake import printable
from raftcluster.transport.mint import Signer, mint
from raftcluster.transport.ports import Address, Links, Peer
from raftcluster.transport.sockets import Resolve

log = get_queued_logger("raftcluster.cluster")

STEP_INTERVAL: Final = 1.0
"""Maximum seconds between two steps of the reconciler."""
RELINK_INTERVAL: Final = 0.05
"""Seconds to pause between replacing two links, and before replacing the first.

Messages in flight are lost when a link is replaced, so a leader replaces one at a time. The initial pause lets both
ends switch certificates, so that each pair needs only one new link.
"""
PAUSE_AFTER_ACTION: Final = 0.005
"""Seconds to pause after an action. Nonzero, so that an action with no effect cannot cause a busy loop."""
PROPOSE_TIMEOUT: Final = 5.0
"""Timeout in seconds for the outcome of a command that the reconciler proposes."""
SIGN_OF_LIFE_INTERVAL: Final = 2.0
"""Seconds between the commands by which a node shows that it is still claiming its share of a dismantled cluster."""
CLOSE_TIMEOUT: Final = 0.5
"""Seconds that `close` waits for a pending commit."""
READMISSION_INTERVAL: Final = 4.0
"""Seconds between an isolated node's requests for readmission."""
READMISSION_BACKOFF_FACTOR: Final = 3
"""Multiplier for `READMISSION_INTERVAL` after a refusal because too few voters are up to endorse a generation.

The node then asks less often, because the members record refusals in their event logs.
"""
GENESIS: Final = "genesis"
"""File in the founder's data directory that contains the cluster's first command."""
OVERTAKEN: Final = frozenset(
    [
        "minted-already",
        "not-under-way",
        "out-of-order",
        "other-request",
        "other-manifest",
        "incomplete",
        "not-switched",
        "generation-under-way",
        "no-part",
        "no-voter",
        "endorsement-needed",
    ]
)
"""Error codes meaning that a proposed command lost a race with other log entries.

They raise no alarm. The next step simply rereads the tables.
"""


@dataclass(frozen=True, slots=True)
class VoterStatus:
    """One node's point-in-time view of the Raft engine's voters."""

    leader: bool
    """True if this node is the leader."""
    led: bool
    """True if this node hears from a leader, or is the leader itself."""
    voters: frozenset[str]
    changing: bool
    """True while a change of voters is uncommitted."""
    caught_up: frozenset[str]
    """On the leader, the learners that have all committed log entries, except those still in flight to them."""
    clock_ahead: bool = False
    """True if this node is the leader and its clock may be ahead.

    Certificates that it mints might then not be valid yet according to the clocks of a quorum.
    """


class VoterControl(Protocol):
    """Interface for reading and changing the Raft engine's voters, from any thread except the tick thread.

    `add_voter` and `remove_voter` wait for their commit, are idempotent, and raise `Unavailable`, `OutcomeUnknown` or
    `Rejected`.
    """

    def status(self, learners: Collection[str]) -> VoterStatus:
        """Return the current voter status. Its `caught_up` field lists which of the given `learners` have caught up."""

    def add_voter(self, node_id: str) -> None:
        """Promote a learner to voter."""

    def remove_voter(self, node_id: str) -> None:
        """Remove a node from the voters."""

    def transfer_leadership(self) -> None:
        """Hand leadership to another voter if this node is the leader. Does not wait for the transfer."""


class Reconciler(Background):
    """Keeps one node's certificates and links in sync with the tables. Tests may call `step` instead of `start`."""

    def __init__(
        self,
        host: Host,
        directory: DataDirectory,
        keystore: Keystore,
        links: Links,
        voters: VoterControl,
        *,
        destruction_recorder: DestructionRecorder,
        on_destroyed: Callable[[], None],
        hello: Mapping[str, Any],
        features: Sequence[str] = (),
        prepare_report: Callable[[], bool],
        on_removed: Callable[[], None],
        on_renamed: Callable[[str], None],
        interval_s: float = STEP_INTERVAL,
        sign: Signer | None = None,
        resolve: Resolve | None = None,
    ) -> None:
        """Configure `links` with the peers stored on disk. The reconciler must be created before the links start.

        Args:
            hello: Introduces this node on connections without a certificate.
            on_removed: Called on the reconciler's thread until it succeeds. It must arrange for another thread to stop
                the node.
            on_destroyed: Like `on_removed`, but the node's data must also be removed afterward.
            on_renamed: Stores this node's new name.
            sign: Replaces the child process that mints certificates.
            prepare_report: Called before this node reports its features. If it returns False, a later step retries.
        """
        super().__init__(f"reconcile-{host.name}", close_seconds=CLOSE_TIMEOUT)
        self._host = host
        self._directory = directory
        self._keystore = keystore
        self._links = links
        self._voters = voters
        self._destruction_recorder = destruction_recorder
        self._tombstone: tuple[bytes, str] | None = None
        # True if the tables have the signed destruction. A tombstone must not cut its steps short then: they divide the
        # held mail, name the members that were not heard, and end by `DESTROY_TIMEOUT` even without any other member.
        self._ends_by_itself = False
        self._product = str(hello["product"])
        self._features = features
        self._prepare_report = prepare_report
        self._on_destroyed = on_destroyed
        self._on_removed = on_removed
        self._name = host.name
        self._on_renamed = on_renamed
        self._interval_s = interval_s
        self._sign = sign
        # The trust that is on disk and in force. Always updated last, so that a step that fails earlier is retried.
        self._trust = keystore.trust()
        # Receives the outcome of the current proposal.
        self._answers: SimpleQueue[RaftclusterError | None] = SimpleQueue()
        self._alarms: dict[str, str] = {}
        # When each peer's link was last replaced. Each link is replaced at most once per interval.
        self._relinked: dict[str, float] = {}
        # When any link was last replaced, or this node's certificate last changed.
        self._relinked_at = -RELINK_INTERVAL
        self._destroying_since: float | None = None
        # The revision of the tables at the last step of a dismantling.
        self._dismantling_revision = 0
        self._has_claimed = False
        # A node whose claims have failed does not report, so that the others name it as one that may have copies.
        self._have_claims_failed = False
        # True once the node is being stopped for good.
        self._stopped = False
        # For each member reported at a new address: its address in the tables at that time, and the reported one.
        self._moved: dict[str, tuple[Address, Address]] = {}
        self._isolated_since: float | None = None
        self._readmission_at = -READMISSION_INTERVAL
        self.refusal: RaftclusterError | None = None
        """While this node is isolated, the members' most recent refusal to readmit it.

        May be read from any thread.
        """
        self._head = b""
        self._validity = self._read_validity(self._trust.presented)
        self._readmission = ReadmissionClient(
            keystore,
            hello,
            origin=lambda: links.address[0],
            resolve=resolve,
            is_stopping=self._closed.is_set,
        )
        links.configure(self._trust.peers)
        host.on_apply("cluster", self._applied)

    def close(self) -> None:
        """Stop after the current action. Idempotent.

        Waits only briefly for a proposal in flight. Without a quorum it would never commit, and with a quorum it may
        still commit later, just as after a crash.
        """
        super().close()
        self._answers.put(OutcomeUnknown("the node was closed in the meantime", subject=self._host.name))
        self.join()

    def alarms(self) -> dict[str, str]:
        """Return the messages of the active alarms, by code. May be called from any thread."""
        return dict(self._alarms)

    def on_moved(self, node_id: str, address: Address) -> None:
        """Link with a member at a newly reported address until its address in the tables changes.

        The report comes from the member or the operator. Without that link there may be no quorum to update the tables.
        May be called from any thread.
        """
        member = self._host.query("cluster", ClusterView.read).live().get(node_id)
        if member is not None:
            self._moved = {**self._moved, node_id: ((member.host, member.port), address)}
            self._wake.set()

    def address(self, member: Member) -> Address:
        """Return the address at which this node links with a member. May be called from any thread."""
        recorded = (member.host, member.port)
        recorded_then, reported = self._moved.get(member.node_id, (None, recorded))
        # A reported address applies only until the address in the tables changes.
        return reported if recorded_then == recorded else recorded

    def accept_tombstone(self, tombstone: bytes, source: str) -> None:
        """Tear this node down if the tombstone proves that its cluster was destroyed.

        Returns immediately. May be called from any thread.
        """
        self._tombstone = (tombstone, source)
        self._wake.set()

    def step(self) -> float:
        """Run one reconciliation pass, and return the maximum number of seconds to wait before the next."""
        if self._stopped:
            return self._interval_s
        if self._tombstone is not None and not self._ends_by_itself:
            self._check_tombstone(*self._tombstone)
            return self._interval_s
        self._ends_by_itself = False  # It stays so if the tables cannot be read.
        view = self._host.query("cluster", ClusterView.read)
        self._configure_links(view)
        self._store_chain(view)
        self._store_name(view)
        alarms: dict[str, str] = {}
        pause = self._interval_s
        is_cut_off = False
        local = self._state(view)
        self._ends_by_itself = local.endorsed
        for action in decide(view, local):
            if isinstance(action, actions.Alarm):
                alarms[action.code] = action.text
                continue
            # After failing to reach the leader, try only the actions that can succeed without one.
            if is_cut_off and not isinstance(action, actions.RequestReadmission | actions.RecordDestruction):
                continue
            try:
                self._perform(action, view)
            except (RaftclusterError, OSError) as error:
                if isinstance(error, Unavailable | OutcomeUnknown) and not isinstance(error, TryAgain):
                    log.debug("%s: %s", type(action).__name__, error)
                    is_cut_off = True
                elif isinstance(error, REFUSALS) and error.code in OVERTAKEN and isinstance(action, REPORTS):
                    log.debug("%s: %s", type(action).__name__, error)
                else:
                    alarms[_code(error)] = f"{type(action).__name__}: {error}"
            else:
                pause = min(pause, RELINK_INTERVAL if isinstance(action, actions.Relink) else PAUSE_AFTER_ACTION)
        for code, text in alarms.items():
            if self._alarms.get(code) != text:
                log.warning("%s", text)
        self._alarms = alarms
        return pause

    def _step(self) -> float:
        try:
            return self.step()
        except (RaftclusterError, OSError) as error:  # The replica or the disk failed, at least for now.
            self._alarms = {_code(error): str(error)}
            return self._interval_s

    def _applied(self, index: int) -> None:
        """Wake the reconciler after an entry is applied. Runs on the tick thread.

        Raises `DataVersion` if a feature was enabled that this application does not support, which happens if a newer
        version reported it for this node earlier. The error stops the node before it applies another entry.
        """
        self._wake.set()
        names = self._host.query("cluster", lambda tables, _: ClusterTables(tables).enabled())
        check_understood(names, self._features, self._host.name)

    def other_chains(self) -> frozenset[str]:
        """Return the ids of the peers whose manifest chain is older than this node's, or has forked from it.

        The set is empty unless this node's last request for readmission was refused. May be called from any thread.
        """
        return self._readmission.other_chains if self.refusal else frozenset()

    def _state(self, view: ClusterView) -> NodeState:
        """Return this node's state for `decide`, and track when its isolation or destruction started."""
        learner_ids = [member.node_id for member in view.live().values() if member.role == "learner"]
        status = self._voters.status(learner_ids)
        now = time.monotonic()
        linked = self._links.links()
        if view.is_dismantled and view.revision != self._dismantling_revision:  # A member has made progress.
            self._dismantling_revision = view.revision
            self._destroying_since = now
        elif view.destruction is not None:
            self._destroying_since = self._destroying_since or now
        me = self._host.id
        # If one of two voters gave up its vote for a planned stop, the other alone is a majority, for observers too.
        decides_alone = status.voters == {me}
        reaches_only_voter = bool(view.away(status.voters)) and status.voters <= set(linked)
        reaches_majority = has_majority(view, [me, *self._trust.peers], [me, *linked])
        if (decides_alone or reaches_only_voter or reaches_majority) and status.led:
            self._isolated_since = None
            self.refusal = None
        elif self._isolated_since is None:
            self._isolated_since = now
        not_before, not_after = self._validity
        return NodeState(
            node_id=me,
            leader=status.leader,
            revision=self._trust.revision,
            requests=self._keystore.requests(),
            stored=self._keystore.stored(),
            on_disk=self._keystore.on_disk(),
            presented=self._trust.presented,
            trusted=self._trust.trusted,
            links={peer: info.own_generation for peer, info in linked.items()},
            rooted=self._keystore.rooted(),
            isolated_s=0.0 if self._isolated_since is None else now - self._isolated_since,
            expired=time.time() > not_after,
            postdated=time.time() < not_before,
            clock_ahead=status.clock_ahead,
            product=self._product,
            features=self._features,
            founder=exists(self._directory.path / GENESIS),
            voters=status.voters if status.leader else (),
            changing=status.leader and status.changing,
            caught_up=status.caught_up if status.leader else (),
            spare=self._keystore.spare(),
            destroying_s=0.0 if self._destroying_since is None else now - self._destroying_since,
            **self._destruction_recorder.local(view, status.voters),
        )

    def _configure_links(self, view: ClusterView) -> None:
        """Configure links to exactly the members in the tables, which also closes the links to removed members."""
        self._links.describe({"products": view.products, SAFE_DEFAULTS: SAFE_DEFAULTS in view.enabled})
        observers = view.observers()
        self._links.set_unhurried(observers if self._host.id in observers else ())
        # Tables older than this node's stored trust must not overwrite the peers that it learned from newer ones.
        if view.info is None or view.revision < self._trust.revision or self._host.id not in view.live():
            return
        # Forget outdated reports, or they would apply again if a member returned to its former address.
        for node_id, (recorded_then, _) in self._moved.copy().items():
            member = view.members.get(node_id)
            if member is None or (member.host, member.port) != recorded_then:
                self._moved.pop(node_id, None)
        wanted = {
            node_id: Peer(node_id, self.address(member), frozenset(member.pins), member.name)
            for node_id, member in peers(view, self._host.id).items()
        }
        if wanted != self._trust.peers:
            trust = replace(self._trust, revision=view.revision, peers=wanted)
            self._keystore.keep(trust)
            failpoints.reach("members.keep")
            self._links.configure(wanted)
            self._trust = trust

    def _store_chain(self, view: ClusterView) -> None:
        """Copy the manifest chain to a file, in case this node has to be readmitted later."""
        if view.head is None or view.revision < self._trust.revision or view.head.manifest == self._head:
            return
        self._keystore.keep_chain(self._host.query("cluster", lambda tables, now: ClusterTables(tables).links()))
        self._head = view.head.manifest

    def _store_name(self, view: ClusterView) -> None:
        """Store this node's new name, if the tables have one."""
        me = view.members.get(self._host.id)
        if me is not None and me.name != self._name and view.revision >= self._trust.revision:
            self._on_renamed(me.name)
            self._name = me.name

    def _perform(self, action: Action, view: ClusterView) -> None:
        me = self._host.id
        match action:
            case actions.Propose(["recorded", _]) if self._have_claims_failed:
                pass
            case actions.ProposeGenesis():
                self._propose(unpack((self._directory.path / GENESIS).read_bytes()))
            case actions.RequestCertificate(number):
                self._propose(["csr", number, me, self._keystore.request(number)])
            case actions.RequestStanding():
                self._propose(["standing", me, view.newest, self._keystore.request_spare()])
            case actions.Mint(number, requests):
                self._mint(number, dict(requests), view)
            case actions.StoreGeneration(number, root, None):
                self._keystore.add_root(number, root)
            case actions.StoreGeneration(number, root, bytes(certificate)):
                self._keystore.store(number, root, certificate)
            case actions.TrustGeneration(number):
                self._propose(["trusted", number, me, endorsement.endorse_generation(view, me, self._keystore)])
            case actions.ProposeAmendment(candidate):
                self._propose(["amend", str(uuid.uuid4()), candidate])
            case actions.EndorseAmendment(sequence):
                self._propose(["amended", sequence, me, endorsement.endorse_amendment(view, self._keystore)])
            case actions.RequestReadmission():
                self._request_readmission(view)
            case actions.UseGenerations(present, trust):
                self._use(present, trust, view)
            case actions.Relink(peers):
                self._relink(peers)
            case actions.Propose(["overdue", *_] as command):
                self._propose(command, "its deadline has passed")
            case actions.Propose(["rotate", *_] as command):
                self._propose(command, f"{view.members[view.removing].name} is being removed")
            case actions.Propose(["report", *_]) if not self._prepare_report():
                raise Unavailable("the classes of this node's objects are not announced yet", subject=self._name)
            case actions.Propose(["report", _, product, _] as command) if _is_founding_report(view, product):
                self._propose(command)  # Every founder makes it, so do not audit it as an upgrade.
            case actions.Propose(["report", *_] as command):
                self._propose(command, "")
            case actions.ReportBaseline():
                self._report_baseline()
            case actions.Propose(command):
                self._propose(command)
            case actions.Renew():
                self._propose(["rotate", str(uuid.uuid4()), [], False], renewal_reason(view, self._state(view)))
            case actions.DeleteGenerations(numbers):
                self._keystore.forget(numbers)
                log.info("keys of generation %s deleted", ", ".join(map(str, numbers)))
            case actions.AddVoter(node_id):
                self._voters.add_voter(node_id)
            case actions.RemoveVoter(node_id):
                self._voters.remove_voter(node_id)
            case actions.TransferLeadership():
                self._voters.transfer_leadership()
            case actions.StopRemoved():
                self._on_removed()
                self._stopped = True
            case actions.SignTombstone():
                self._propose(self._destruction_recorder.signing(view))
            case actions.RecordDestruction():
                if view.is_dismantled and not self._has_claimed:
                    self._claim_shares(view)
                self._destruction_recorder.record(
                    view, self._host.query("cluster", lambda tables, now: ClusterTables(tables).links())
                )
            case actions.Wipe():
                assert view.destruction is not None
                heard = {*view.destruction.recorded, me}
                unheard = sorted(member.name for member in view.live().values() if member.node_id not in heard)
                self._tear_down(DestructionStatement.of_view(view), unheard)
            case _:
                raise AssertionError(action)

    def _propose(self, command: Value, reason: str | None = None) -> None:
        """Propose a command and wait for its outcome. Closing the reconciler ends the wait with an error.

        If `reason` is given, even as an empty string, the audit trail attributes the command to the cluster itself.
        """
        if reason is not None:
            command = attributed(command, ITSELF, self._host.name, reason)
        answers: SimpleQueue[RaftclusterError | None] = SimpleQueue()
        # `close` ends the wait by putting an error into this queue.
        self._answers = answers
        if self._closed.is_set():
            raise Unavailable("the node is closed", subject=self._host.name)
        self._host.submit("cluster", command, lambda _, error: answers.put(error), deadline=PROPOSE_TIMEOUT)
        error = answers.get()
        if error is not None:
            raise error

    def _claim_shares(self, view: ClusterView) -> None:
        """Claim this node's share of a dismantled cluster, and keep the other members waiting meanwhile.

        Raises only if the node is closed. It must not report then, so that it resumes after its restart.
        """
        assert view.destruction is not None and view.info is not None
        decision: Value = ["dismantle", view.destruction.event_id, view.info.name, True, view.destruction.reason]
        shown_at = time.monotonic()

        def on_progress() -> None:
            nonlocal shown_at
            if self._closed.is_set():
                raise Unavailable("the node is closed", subject=self._host.name)
            if time.monotonic() - shown_at >= SIGN_OF_LIFE_INTERVAL:
                shown_at = time.monotonic()
                self._host.submit("cluster", decision, lambda result, error: None, deadline=PROPOSE_TIMEOUT)

        try:
            self._destruction_recorder.claim_shares(view, self._propose, on_progress)
        except RaftclusterError as error:
            if self._closed.is_set():
                raise
            # The others may be gone, so a retry could fail forever.
            log.warning("this host could not claim its share of the data: %s", error)
            self._have_claims_failed = True
        self._has_claimed = True

    def _report_baseline(self) -> None:
        """Report the baseline features for the absent members. The audit trail omits this, since it is no upgrade."""
        # A report that is built from outdated tables would overwrite what the member has reported since.
        view = self._host.query("cluster", ClusterView.read, consistency="linearizable", deadline=PROPOSE_TIMEOUT)
        for command in baseline_reports(view, self._state(view)):
            self._propose(command)

    def _mint(self, number: int, requests: dict[str, bytes], view: ClusterView) -> None:
        """Mint the root and the certificates of a generation, and propose them."""
        assert view.info is not None
        manifest = endorsement.manifest(view, requests)
        failpoints.reach("mint.before")
        # A busy host can starve a low-priority child process for many seconds, too long for a membership change.
        pending = view.pending
        changes_members = pending is not None and (pending.joiners or pending.excluded)
        is_urgent = view.removing or changes_members or is_renewal_urgent(view)
        sign = self._sign or partial(mint, gently=not is_urgent)
        minted = sign(view.info.cluster_id, number, requests, manifest)
        failpoints.reach("mint.after")
        if pending is not None and missing_endorsers(view, pending, self._state(view)):
            return  # A voter went down during the minting. The next step aborts the generation while it still can.
        issued = {}
        for node_id, request in requests.items():
            certificate = minted.certificates[node_id]
            issued[node_id] = [request, certificate, fingerprint(certificate)]
        self._propose(["minted", number, minted.root_pem, manifest, minted.manifest_signature, issued])
        log.info(
            "generation %d minted for %d nodes; its root key was discarded with the child process",
            number,
            len(requests),
        )

    def _request_readmission(self, view: ClusterView) -> None:
        """Ask the peers to readmit this node, starting with those to which it has no link.

        Runs at most once per `READMISSION_INTERVAL`, because the node may simply be cut off. A node that is being
        removed asks more often. Each hung peer costs a timeout, so only one observer is asked each time, after all
        other peers. Asking an observer is useful if all the voters that this node knows have been replaced.
        """
        is_waiting = self.refusal is not None and self.refusal.code == "endorsement-needed"
        is_leaving = view.removing == self._host.id
        if is_leaving:  # It must learn of its removal before it mistakes the others' silence for a lost quorum.
            pause = self._interval_s
        elif is_waiting:
            pause = READMISSION_INTERVAL * READMISSION_BACKOFF_FACTOR
        else:
            pause = READMISSION_INTERVAL
        if time.monotonic() - self._readmission_at < pause:
            return
        refusal = None
        try:
            linked = self._links.links()
            observers = view.observers()
            known = sorted(self._trust.peers.values(), key=lambda peer: peer.node_id in linked)
            peers = [peer for peer in known if peer.node_id not in observers]
            if others := [peer for peer in known if peer.node_id in observers]:
                peers.append(secrets.choice(others))
            if caller := self._links.take_caller():  # All the members that this node knows may be gone.
                peers.append(Peer("", caller, frozenset()))
            trust = self._readmission.attempt(peers, self._trust.presented, is_leaving=is_leaving)
        except Removed as error:
            log.warning("%s: stopping this node", error.message)
            self._on_removed()
            self._stopped = True
            return
        except REFUSALS as error:
            refusal = error
            raise
        finally:
            self.refusal = refusal
            self._readmission_at = time.monotonic()
        if trust is not None:
            self._links.use(self._keystore.identity(trust.presented), self._keystore.roots(trust.trusted))
            self._links.configure(trust.peers)
            self._validity = self._read_validity(trust.presented)
            self._trust = trust

    def _read_validity(self, number: int) -> tuple[float, float]:
        """Return the validity period of this node's certificate in a generation, in seconds since the epoch."""
        begin, end = validity(self._keystore.identity(number).certificate)
        return begin.timestamp(), end.timestamp()

    def _use(self, present: int, trust: tuple[int, ...], view: ClusterView) -> None:
        """Present the certificate of generation `present`, and trust the roots of the generations in `trust`.

        The change is persisted before it takes effect, so that a restart cannot undo something the node has already
        reported.
        """
        identity = self._keystore.identity(present)
        roots = self._keystore.roots(trust)
        if present != self._trust.presented:
            self._relinked_at = time.monotonic()
            self._relinked = {}
        new_trust = replace(self._trust, revision=view.revision, presented=present, trusted=trust)
        self._keystore.keep(new_trust)
        self._links.use(identity, roots)
        self._validity = self._read_validity(present)
        self._trust = new_trust
        log.info("generation %d is presented, %s trusted", present, " and ".join(map(str, trust)))

    def _relink(self, peers: Collection[str]) -> None:
        """Replace at most one of the links to `peers`. Later steps replace the rest."""
        now = time.monotonic()
        due = [peer for peer in peers if now - self._relinked.get(peer, -self._interval_s) >= self._interval_s]
        if due and now - self._relinked_at >= RELINK_INTERVAL:
            self._relinked[due[0]] = now
            self._relinked_at = now
            self._links.relink(due[:1])

    def _check_tombstone(self, tombstone: bytes, source: str) -> None:
        """Tear this node down if the tombstone proves that its cluster was destroyed. Otherwise discard it."""
        try:
            statement = self._destruction_recorder.accept(tombstone, source)
        except RaftclusterError as error:
            log.warning("no valid tombstone for this cluster from %s: %s", source, printable(str(error)))
            self._tombstone = None
            return
        self._tear_down(statement)

    def _tear_down(self, statement: DestructionStatement, unheard: Sequence[str] = ()) -> None:
        self._destruction_recorder.mark(statement, unheard, has_waited=self._has_claimed)
        outcome = "keeping" if statement.keep_data else "removing"
        log.warning("cluster destroyed: stopping this node and %s its data", outcome)
        self._on_destroyed()
        self._stopped = True


REPORTS: Final = (
    actions.Propose,
    actions.Renew,
    actions.RequestCertificate,
    actions.RequestStanding,
    actions.Mint,
    actions.TrustGeneration,
    actions.ProposeAmendment,
    actions.EndorseAmendment,
)
"""Actions whose proposed command may lose a race with other log entries without raising an alarm (see `OVERTAKEN`)."""


def _code(error: Exception) -> str:
    return error.code if isinstance(error, RaftclusterError) else "os-error"


# ---- the data directory of a removed node


def mark_removed(directory: DataDirectory) -> None:
    """Mark the directory as that of a removed member, so that no node starts from it."""
    directory.write(REMOVED, json.dumps({"learnt_at": int(time.time())}).encode())


def check_not_removed(directory: DataDirectory, node: dict[str, Any]) -> None:
    """Raise `Removed` if the directory is marked as that of a removed node. `node` is the content of node.json."""
    if knows_removal(directory.path):
        raise removed_error(directory, node)


def removed_error(directory: DataDirectory, node: dict[str, Any]) -> Removed:
    """Return the error for a removed node, with the command that keeps its data. The status has the other ways."""
    return Removed(
        f"{node['name']} was removed from cluster {node['cluster']}",
        subject=str(node["name"]),
        remedy=f"{clearing_advice(this_host_command(directory.path))}; {OTHER_CASES}",
    )


def _is_founding_report(view: ClusterView, product: Value) -> bool:
    """Return True if a report of `product` comes from the founder of a new cluster, and changes no version."""
    return not view.enabled and [member.product for member in view.live().values()] == [product]
