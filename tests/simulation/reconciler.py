"""One node's membership reconciler: the product's decisions and replica, with stand-ins for keys and files.

The product's reconciler works with threads, a keystore and TLS. Here the same is done in virtual time: `step` reads the
tables that this process has applied, asks `membership.reconciliation.decisions.decide`, and carries out the answer,
with one command to the log at a time. A certificate is a number, and its pin comes from `tests.support.cluster_log`.
Two processes link when each trusts what the other presents, and has its pin. A certificate is dated by the minter's
wall clock, and the date is kept in the root. As between real members, dates never keep two processes from linking.
"""

from collections.abc import Collection
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftcluster.consensus.voter_set import VoterChange
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.reconciliation.actions import (
    Action,
    AddVoter,
    Alarm,
    DeleteGenerations,
    EndorseAmendment,
    Mint,
    NodeState,
    Propose,
    ProposeAmendment,
    ProposeGenesis,
    RecordDestruction,
    Relink,
    RemoveVoter,
    Renew,
    RequestCertificate,
    RequestReadmission,
    RequestStanding,
    SignTombstone,
    StopRemoved,
    StoreGeneration,
    TransferLeadership,
    TrustGeneration,
    UseGenerations,
    Wipe,
)
from raftcluster.membership.reconciliation.decisions import decide, peers
from raftcluster.membership.reconciliation.reconciler import OVERTAKEN
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.manifests import is_endorsed, link_digest
from raftcluster.node.voters import EngineVoters
from raftcluster.transport.certificates import BACKDATED, LEAF_DAYS
from tests.simulation.process import EPOCH_MS, Process
from tests.support.cluster_log import key, mint_command, pin, trust_command

if TYPE_CHECKING:
    from tests.simulation.membership import Membership

POLL_SECONDS: Final = 0.3
ASK_SECONDS: Final = 1.0
SEEK_SECONDS: Final = 5.0
PATIENCE_SECONDS: Final = 2.0
CRASHES: Final = 0.01
"""The probability of a crash between two actions."""
BACKDATED_MS: Final = 1000 * BACKDATED.total_seconds()
DATE_CHECKS: Final = {
    "expired": "certificates that have expired are renewed, whatever cluster time has passed",
    "postdated": "so are certificates that are not valid yet",
    "clock_ahead": "a leader whose clock is ahead of a quorum's mints nothing",
}
"""The fields of `NodeState` with which the product handles wrong clocks. A disabled one is never true."""


def date_of(root: bytes) -> float:
    """The wall clock of a generation's minter, in milliseconds."""
    return float(root.partition(b"@")[2] or EPOCH_MS)


class Reconciler:
    """The fields that `__init__` sets are persistent. Those that `started` sets are lost in a crash."""

    def __init__(self, process: Process, membership: Membership, disabled: Collection[str]) -> None:
        self.process, self._membership, self._scheduler = process, membership, process.scheduler
        self.name, self._disabled = process.name, disabled
        self.requests: dict[int, bytes] = {}
        self.stored: set[int] = set()
        self.rooted: set[int] = set()
        self.on_disk: set[int] = set()
        self.endorsed: dict[int, bytes] = {}
        self.asked: set[int] = set()
        """The generations for which this node has requested readmission."""
        self.keys: dict[int, bytes] = {}
        """Maps each stored generation to the request that stands for its key."""
        self.spare = b""
        """This request stands for the spare key."""
        self.presented, self.revision = 0, 0
        self.trusted: tuple[int, ...] = ()
        self.pins: dict[str, frozenset[bytes]] = {}
        """Maps each peer that may connect to the pins of its certificates."""
        self.member = False
        """True once the node has joined or founded the cluster."""
        self.left = ""
        """The reason for a permanent stop: `removed` or `destroyed`."""
        self.recorded = False
        self.started()

    def started(self) -> None:
        self.links: dict[str, int] = {}
        self._awaiting = 0
        self._waits = self._asks = False
        self._alone: float | None = self._scheduler.time
        self._destroying: float | None = None
        self._asked_at = self._sought_at = 0.0

    @property
    def is_isolated(self) -> bool:
        """Return whether it lacked a leader, or links to a majority, when it last looked."""
        return self._alone is not None

    # ---- keys

    def unused_spare(self) -> bytes:
        """Return what `Keystore.spare` does."""
        return b"" if self.spare in self.keys.values() else self.spare

    def _request_spare(self) -> bytes:
        self.spare = self.unused_spare() or f"spare-{self.name}-{self._scheduler.random.random()}".encode()
        return self.spare

    def _has_key(self, number: int) -> bool:
        """Return whether its disk has the key for which its certificate of this generation was made."""
        return self._membership.certified.get((number, self.name)) in {
            self.spare,
            *self.keys.values(),
            *self.requests.values(),
        }

    def _store(self, number: int) -> None:
        if self.process.options.observers:
            self._membership.check(self._has_key(number), f"{self.name} has lost its key of generation {number}")
            self.keys[number] = self._membership.certified[number, self.name]
            self.spare = self.unused_spare()
        self.requests.pop(number, None)
        self.stored.add(number)

    # ---- links

    def admits(self, other: Reconciler) -> bool:
        """Return whether this node accepts the other's certificate."""
        return other.presented in self.trusted and pin(other.presented, other.name) in self.pins.get(other.name, ())

    def link_up(self, peer: str) -> None:
        self.links[peer] = self.presented

    def link_down(self, peer: str) -> None:
        self.links.pop(peer, None)

    # ---- the reconciler

    def run(self) -> None:
        """Reconcile periodically while the process is up, until the node leaves the cluster."""
        if self.process.up and not self.left and not self._waits and self.process.paused_until <= self._scheduler.time:
            self._find_tombstone()
            if not self.left:
                self.step()
        if not self.left:
            self._scheduler.after(self._scheduler.random.uniform(0.3, 1.0) * POLL_SECONDS, self.run)

    def view(self) -> ClusterView:
        """Return the cluster's record as this process has applied it."""
        replica = self.process.replica
        assert replica is not None
        return ClusterView.read(replica.applier.tables("cluster"), replica.time())

    def step(self) -> None:
        """Perform the actions that the product decides on, until one has to wait for a result."""
        view = self.view()
        self._configure(view)
        assert self.process.replica is not None
        self.process.replica.engine.set_observers(view.observers())
        actions = decide(view, self._local(view))
        self._asks = any(isinstance(each, RequestReadmission) for each in actions)
        for action in actions:
            self._perform(action, view)
            if self._waits or not self.process.up:
                return
            if self.process.options.strikes and not self._membership.healed and self._scheduler.chance(CRASHES):
                self.process.crash(self._scheduler.random.uniform(0.05, 1.0))
                return

    def _configure(self, view: ClusterView) -> None:
        """Accept connections from exactly the peers that the record lists."""
        if view.info is None or view.revision < self.revision or self.name not in view.live():
            return
        self.revision = view.revision
        self.pins = {name: frozenset(member.pins) for name, member in peers(view, self.name).items()}
        for peer in set(self.links) - set(self.pins):
            self.process.network.drop(self.name, peer)

    def _local(self, view: ClusterView) -> NodeState:
        replica, now = self.process.replica, self._scheduler.time
        assert replica is not None
        leader = replica.engine.is_leader
        if decisions.has_majority(view, [self.name, *self.pins], [self.name, *self.links]) and replica.has_leader:
            self._alone = None
        elif self._alone is None:
            self._alone = now
        ending = view.destruction
        if ending is not None and self._destroying is None:
            self._destroying = now
        voters = view.head.content().voters if view.head is not None else {}
        learners = [each.node_id for each in view.live().values() if each.role == "learner"]
        return NodeState(
            self.name, leader, self.revision, self.requests, self.stored, self.on_disk, self.presented, self.trusted,
            self.links, rooted=self.rooted, isolated_s=0.0 if self._alone is None else now - self._alone,
            voters=replica.journal.voters() if leader else (),
            changing=leader and replica.journal.has_change_after(replica.engine.commit_index),
            caught_up=[each for each in learners if replica.has_caught_up(each)] if leader else (),
            signed=ending is not None and self.name in ending.signatures,
            endorsed=ending is not None and is_endorsed(voters, list(ending.signatures)),
            recorded=self.recorded, spare=self.unused_spare(),
            destroying_s=0.0 if self._destroying is None else now - self._destroying,
            founder=self._membership.founder == self.name, **self._dates(),
        )  # fmt: skip

    def _dates(self) -> dict[str, Any]:
        replica = self.process.replica
        assert replica is not None
        if not self.process.options.dated:
            return {}
        found = {**self.validity(), "clock_ahead": EngineVoters._status(replica, ()).clock_ahead}
        return {check: value for check, value in found.items() if check not in self._disabled}

    def validity(self) -> dict[str, bool]:
        """The faults of the presented certificate, by this host's clock."""
        age = self.process.wall() - self._membership.dates[self.presented]
        return {"expired": age > LEAF_DAYS * 86_400_000, "postdated": age < -BACKDATED_MS}

    def _perform(self, action: Action, view: ClusterView) -> None:
        match action:
            case ProposeGenesis():
                self._propose(self._membership.genesis)
            case RequestCertificate(number):
                self.requests.setdefault(number, f"csr-{number}-{self.name}-{self._scheduler.random.random()}".encode())
                self.on_disk.add(number)
                self._propose(["csr", number, self.name, self.requests[number]])
            case RequestStanding():
                self._propose(["standing", self.name, view.newest, self._request_spare()])
            case Mint():
                self._mint(view)
            case StoreGeneration(number, root, certificate):
                self._membership.dates[number] = date_of(root)
                self.rooted.add(number)
                self.on_disk.add(number)
                if certificate is not None:
                    self._store(number)
            case TrustGeneration():
                assert view.pending is not None
                self._endorse(view.pending.sequence, link_digest(view.pending.manifest, view.pending.root))
                self._propose(trust_command(view, self.name))
            case EndorseAmendment(sequence):
                assert view.amendment is not None
                assert view.head is not None
                self._endorse(sequence, link_digest(view.amendment.manifest, b""))
                given = [key(view.head.content().generation, self.name), b"signature"]
                self._propose(["amended", sequence, self.name, given])
            case ProposeAmendment(candidate):
                self._propose(["amend", "x", candidate])
            case UseGenerations(present, trust):
                self.presented, self.trusted = present, trust
                for peer in list(self.links):  # As `Links.use` does.
                    if self._membership.reconcilers[peer].links.get(self.name, present) not in trust:
                        self.process.network.drop(self.name, peer)
            case Relink(peers):
                for peer in peers:
                    self.process.network.drop(self.name, peer)
            case Propose(command):
                self._propose(command)
            case Renew():
                self._propose(["rotate", "x", [], False])
            case DeleteGenerations(numbers):
                self._membership.check(self.presented not in numbers, f"{self.name} deletes what it presents")
                for number in numbers:
                    self.requests.pop(number, None)
                    self.keys.pop(number, None)
                for held in (self.stored, self.rooted, self.on_disk):
                    held.difference_update(numbers)
            case RequestReadmission():
                self._catch_up()
            case TransferLeadership():
                self._hand_over()
            case AddVoter(name):
                self._change(VoterChange("add", name))
            case RemoveVoter(name) if name == self.name:
                self._hand_over()
            case RemoveVoter(name):
                self._change(VoterChange("rem", name))
            case StopRemoved():
                self._leave("removed")
            case SignTombstone():
                self._propose(["signed", self.name, b"key", b"signature"])
            case RecordDestruction():
                self.recorded = True
            case Wipe():
                self._membership.check(self.recorded, f"{self.name} is wiped, and has not recorded it")
                self._leave("destroyed")
            case Alarm():
                self._scheduler.counts[f"alarm {action.code}"] += 1
            case _:
                raise AssertionError(action)

    def _mint(self, view: ClusterView) -> None:
        command = mint_command(view)
        if self.process.options.dated:
            self._membership.on_mint(self.process)
            command[2] += b"@%d" % self.process.wall()
        self._propose(command)

    def _endorse(self, sequence: int, digest: bytes) -> None:
        """Persist an endorsement before it is proposed, and check that it contradicts no earlier one."""
        known = self.endorsed.setdefault(sequence, digest)
        self._membership.check(known == digest, f"{self.name} endorses two manifests number {sequence}")

    def _propose(self, command: list[Any]) -> None:
        """Submit a command, and suspend reconciliation until it has a result or times out."""
        self._waits = True
        incarnation = self.process.incarnation

        def on_result(result: list[Any] | None) -> None:
            if self.process.incarnation != incarnation:
                return
            self._waits = False
            if result is None and self._asks and not self.left:
                self._catch_up()
            if result is not None and result[0] != 0 and result[1] not in OVERTAKEN:
                self._membership.check(
                    self._membership.expects(result[1]), f"{self.name}: {command[0]} is refused: {result}"
                )

        self._membership.submit(self.process, command, on_result, PATIENCE_SECONDS)

    def _change(self, change: VoterChange) -> None:
        replica, counts = self.process.replica, self._scheduler.counts
        assert replica is not None

        def done(committed: bool) -> None:
            if committed:
                counts["voters added" if change.action == "add" else "voters removed"] += 1

        self.process.run(lambda: replica.change_voters(change, done))
        self.process.wake()

    def _hand_over(self) -> None:
        replica = self.process.replica
        assert replica is not None
        self.process.run(partial(replica.leadership.transfer, None))
        self.process.wake()

    def _leave(self, why: str) -> None:
        self.left = why
        self._scheduler.counts[f"nodes {why}"] += 1
        self._scheduler.trace(self.name, f"stops for good: {why}")
        self.process.retire()

    # ---- readmission

    def _find_tombstone(self) -> None:
        """While there is no leader, ask the former peers whether the cluster was destroyed."""
        replica, now = self.process.replica, self._scheduler.time
        assert replica is not None
        if not replica.has_leader and now - self._sought_at >= SEEK_SECONDS:
            self._sought_at = now
            if any(each.left == "destroyed" and each.name in self.pins for each in self._membership.reachable(self)):
                self.recorded = True
                self._leave("destroyed")

    def _catch_up(self) -> None:
        """Ask a peer, as a non-member would, for the certificate generations that this node has missed."""
        if self._scheduler.time - self._asked_at < ASK_SECONDS:
            return
        self._asked_at = self._scheduler.time
        others = [each for each in self._membership.reachable(self) if each.name in self.pins and not each.left]
        if not others:
            return
        other = self._scheduler.random.choice(others)
        view = other.view()
        if view.head is None or view.active is None or view.revision < self.revision:
            return
        me = view.members.get(self.name)
        if me is None or me.role == "removed":
            if other.name in view.live():
                self._leave("removed")
            return
        if view.head.content().generation == self.presented:
            return
        held = [each for each in (view.active, view.pending) if each is not None and each.root]
        has = {*self.stored, *self.requests, *self.asked}
        if self.process.options.observers:
            has = {*self.stored, *filter(self._has_key, range(view.newest + 1))}
        found = [each for each in held if self.name in each.certificates and each.number in has]
        if found:
            self.install_bundle(found[-1].number, tuple(each.number for each in held), view)
            self._scheduler.counts["nodes back by the chain"] += 1
        elif self._awaiting == 0:
            shown = next((number for number in sorted(has, reverse=True) if pin(number, self.name) in me.pins), 0)
            if shown:
                self._waits = True
                request = self._request_spare() if self.process.options.observers else b"back"
                command = ["return", "x", self.name, pin(shown, self.name), request]
                self._membership.submit(other.process, command, self._on_readmission_result, PATIENCE_SECONDS)
        elif view.newest > self._awaiting or (view.pending is None and view.active.number < self._awaiting):
            self._awaiting = 0  # given up

    def _on_readmission_result(self, result: list[Any] | None) -> None:
        self._waits = False
        if result is not None and result[0] == 0:
            self._awaiting = result[1]
            self.asked.add(result[1])

    def install_bundle(self, number: int, roots: tuple[int, ...], view: ClusterView) -> None:
        """Install a certificate and its trusted roots, as received from another node."""
        self._store(number)
        self.rooted.update(roots)
        self._membership.dates |= {
            each.number: date_of(each.root) for each in (view.active, view.pending) if each and each.root
        }
        self.on_disk.update({*roots, number})
        self.presented, self.trusted, self.revision = number, roots, view.revision
        self.pins = {name: frozenset(member.pins) for name, member in peers(view, self.name).items()}
        self._awaiting = 0
        self.asked.clear()
