"""A small simulator for the certificate protocol, using the real `decide` function and the real `ClusterMachine`.

Raft is replaced by one shared log, which each node applies at its own pace. Disks, links, keys and crashes are modeled
too: a certificate is just a generation number. A seeded random generator chooses which node runs next, which one leads,
and when a node crashes. Tests take nodes down with `CertificateSimulator.stop`.
"""

import random
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

from raftcluster.codec import unpack
from raftcluster.errors import Rejected, Unavailable
from raftcluster.membership.changes.roles import invitation_verb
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
    Relink,
    RemoveVoter,
    Renew,
    RequestCertificate,
    RequestReadmission,
    RequestStanding,
    StoreGeneration,
    TransferLeadership,
    TrustGeneration,
    UseGenerations,
)
from raftcluster.membership.reconciliation.decisions import READMISSION_DELAY, decide
from raftcluster.membership.reconciliation.reconciler import OVERTAKEN
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.membership.state.records import SCHEMA
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.membership.trust.manifests import link_digest
from tests.support.cluster_log import Log, Rows, genesis, key, mint_command, pin, trust_command

GENESIS = genesis(["c1", "mail", False, "mta/1", SCHEMA, "standalone", "n1"], ["n1", "mx1", "192.0.2.1", 9777, "mta/1"])
ROUND_MS = 40
"""How far cluster time advances per round, in a `CertificateSimulator` created with `time=True`."""


def join(log: Log, node: str, *, observer: bool = False) -> Log:
    """Append to `log` an invitation for `node` and the start of the generation that admits it. Return `log`."""
    log.apply(invitation_verb(observer), f"t-{node}", b"k" * 32, f"mx{node[1:]}", 3600, [])
    csr = b"csr-" + node.encode()
    address = (f"192.0.2.{node[1:]}", 9777)
    who = [node, f"mx{node[1:]}", *address, "mta/1", SCHEMA, "standalone", f"t-{node}", csr.ljust(32), csr]
    log.apply("begin", "x", who)
    return log


def three_voters() -> Log:
    """Return the log of a cluster with three voters and no change in progress."""
    return joined_by("n2", "n3")


def joined_by(*nodes: str) -> Log:
    """Return the log of a cluster whose voters are the founder, n1, and `nodes`, with no change in progress."""
    log = Log()
    log.apply(*GENESIS)
    for node in nodes:
        join(log, node)
        number = log.pending().number
        for each in log.pending().members:
            log.apply("csr", number, each, each.encode())
        log.mint()
        members = list(log.pending().members)
        log.trust(*members)
        log.switch(*members)
        log.apply("retire", number)
        log.apply("promoted", node)
        log.amend()
    return log


class Node:
    """A model of one node: its certificate files, its links, and a replica that may lag behind the shared log.

    Generations are identified by number. `requests` holds the node's outstanding certificate requests, `stored` the
    generations for which it has a certificate, `rooted` those whose root it has, and `on_disk` those with any file. The
    node shows the certificate of generation `presented`, and accepts those in `trusted`. `links` maps each connected
    peer to the generation that this node presented to it.
    """

    def __init__(self, simulator: CertificateSimulator, node: str) -> None:
        self.simulator, self.id = simulator, node
        self.up = True
        self.is_hung = False  # A hung node keeps its links, but does nothing.
        self.requests: dict[int, bytes] = {}
        self.stored: set[int] = set()
        self.rooted: set[int] = set()
        self.on_disk: set[int] = set()
        self.endorsed: dict[int, bytes] = {}
        self.presented, self.revision = 0, 0
        self.trusted: tuple[int, ...] = ()
        self.spare = b""
        self.awaiting = 0
        self.asked: set[int] = set()  # durable: the generations started by its readmission requests
        self.applied = 0
        self.rows = Rows()
        self._checkpoints = [dict(self.rows.rows)]  # by the number of commands applied
        self.restart()

    def restart(self) -> None:
        """Simulate a restart: drop the volatile state, and roll the tables back to a random recent checkpoint."""
        self.links: dict[str, int] = {}
        self.awaiting = 0
        self.applied = self.simulator.random.randint(max(0, self.applied - 6), self.applied)
        del self._checkpoints[self.applied + 1 :]
        self.rows.rows = dict(self._checkpoints[-1])

    def apply(self, upto: int) -> None:
        machine = ClusterMachine()
        while self.applied < upto:
            try:
                log = self.simulator.log
                machine.apply(unpack(log.commands[self.applied]), self.rows, log.times[self.applied])
            except Rejected:
                self.rows.rows = dict(self._checkpoints[-1])
            self._checkpoints.append(dict(self.rows.rows))
            self.applied += 1

    def can_link(self, other: Node) -> bool:
        """Return whether a TLS handshake between this node and `other` would succeed now."""
        live = self.simulator.log.view.live()
        return (
            self.up
            and other.up
            and self.presented in other.trusted
            and other.presented in self.trusted
            and all(each.id in live and pin(each.presented, each.id) in live[each.id].pins for each in (self, other))
        )

    @property
    def reaches_leader(self) -> bool:
        """Whether this node is the leader or is linked to it, and so can receive entries and propose commands."""
        return self.simulator.leader == self.id or self.simulator.leader in self.links

    def step(self) -> Iterator[None]:
        """Run one round of the reconciler. Each `yield` is a point at which the caller may crash the node."""
        if not self.up or self.is_hung:
            return
        if self.reaches_leader:
            self.apply(self.simulator.random.randint(self.applied, len(self.simulator.log.commands)))
        leader = self.simulator.leader == self.id
        view = self.rows.view(self.simulator.log.time)
        is_cut_off = False
        for action in decide(view, self.local(leader)):
            if is_cut_off and not isinstance(action, RequestReadmission):
                continue
            yield
            try:
                yield from self.perform(action, view)
            except Unavailable:
                is_cut_off = True

    def local(self, leader: bool) -> NodeState:
        voters = self.simulator.voters if leader else ()
        observers = self.simulator.log.view.observers()
        alone = (
            len({each.id for each in self.simulator.nodes} - observers - {self.id}) > 0
            and self.links.keys() <= observers
        )
        return NodeState(
            self.id, leader, self.revision, self.requests, self.stored, self.on_disk, self.presented, self.trusted,
            self.links, rooted=self.rooted, isolated_s=READMISSION_DELAY if alone else 0.0, voters=voters,
            caught_up=set(self.links) if leader else (), spare=self.spare,
        )  # fmt: skip

    def perform(self, action: Action, view: ClusterView) -> Iterator[None]:
        match action:
            case RequestCertificate(number):
                if number not in self.requests:
                    self.requests[number] = f"csr-{number}-{self.id}-{self.simulator.random.random()}".encode()
                    self.on_disk.add(number)
                yield
                self.propose("csr", number, self.id, self.requests[number])
            case RequestStanding():
                self.spare = self.spare or f"spare-{self.id}-{self.simulator.random.random()}".encode()
                yield
                self.propose("standing", self.id, view.newest, self.spare)
            case Mint():
                yield
                self.propose(*mint_command(view))
            case StoreGeneration(number, _, certificate):
                self.rooted.add(number)
                self.on_disk.add(number)
                if certificate is not None:
                    self.requests.pop(number, None)
                    self.spare = b""
                    self.stored.add(number)
            case TrustGeneration():
                assert view.pending is not None
                self.endorse(view.pending.sequence, link_digest(view.pending.manifest, view.pending.root))
                yield
                self.propose(*trust_command(view, self.id))
            case EndorseAmendment(sequence):
                assert view.amendment is not None
                assert view.head is not None
                self.endorse(sequence, link_digest(view.amendment.manifest, b""))
                yield
                self.propose("amended", sequence, self.id, [key(view.head.content().generation, self.id), b"sig"])
            case ProposeAmendment(candidate):
                self.propose("amend", "x", candidate)
            case UseGenerations(present, trust):
                assert present in self.stored
                assert set(trust) <= self.rooted
                self.presented, self.trusted, self.revision = present, trust, view.revision
                self.simulator.drop_invalid_links()
            case Relink(peers):
                self.links = {
                    each: self.presented if each in peers and self.can_link(self.simulator.node(each)) else shown
                    for each, shown in self.links.items()
                }
            case Propose(command):
                self.propose(*command)
            case Renew():
                self.propose("rotate", "x", [], False)
            case DeleteGenerations(numbers):
                assert self.presented not in numbers
                assert not set(numbers) & set(self.trusted)
                for number in numbers:
                    self.requests.pop(number, None)
                self.stored -= set(numbers)
                self.rooted -= set(numbers)
                self.on_disk -= set(numbers)
            case RequestReadmission():
                yield from self.catch_up()
            case TransferLeadership():
                self.simulator.elect()
            case AddVoter(node):
                self.simulator.voters.add(node)
            case RemoveVoter(node):
                self.simulator.voters.discard(node)
            case Alarm():
                self.simulator.alarms.add(action.code)
            case _:
                raise AssertionError(action)

    def endorse(self, sequence: int, digest: bytes) -> None:
        """Durably record an endorsement before it is proposed. Assert that no other digest has the same `sequence`."""
        assert self.endorsed.setdefault(sequence, digest) == digest, (
            f"{self.id} endorses two manifests number {sequence}"
        )

    def catch_up(self) -> Iterator[None]:
        """Model readmission: fetch the public chain, and then a certificate, from any member that is up.

        This needs no link, because the node connects as an unknown peer. If the active or pending generation has a
        certificate for a key that the node holds, the node installs it. Otherwise it requests a new generation, and
        waits for that.
        """
        asked = [each for each in self.simulator.nodes if each.up and each is not self]
        view = self.simulator.log.view
        me = view.live().get(self.id)
        if not asked or me is None or view.head is None or view.active is None:
            return
        if view.head.content().generation == self.presented:
            return
        held = [each for each in (view.active, view.pending) if each is not None and each.root]
        has = {*self.stored, *self.requests, *self.asked}
        if self.id in view.standing:
            has.update(each.number for each in held)
        found = [each for each in held if self.id in each.certificates and each.number in has]
        if found:
            yield
            self.install_generation(found[-1].number, [each.number for each in held], view)
        elif self.awaiting == 0:
            shown = next((number for number in sorted(has, reverse=True) if pin(number, self.id) in me.pins), 0)
            if shown:
                try:
                    self.awaiting = self.simulator.log.apply("return", "x", self.id, pin(shown, self.id), b"back")
                    self.asked.add(self.awaiting)
                except Rejected as error:
                    if error.code not in ("generation-under-way", "not-asleep"):
                        raise
        elif view.newest > self.awaiting or (view.pending is None and view.active.number < self.awaiting):
            self.awaiting = 0  # the awaited generation was abandoned, so ask again

    def install_generation(self, number: int, roots: list[int], view: ClusterView) -> None:
        self.requests.pop(number, None)
        self.stored.add(number)
        self.rooted |= set(roots)
        self.on_disk |= {*roots, number}
        self.presented, self.trusted, self.revision = number, tuple(roots), view.revision
        self.awaiting = 0
        self.asked.clear()
        self.simulator.drop_invalid_links()
        self.simulator.returns += 1

    def propose(self, *command: Any) -> None:
        if not self.reaches_leader or not self.simulator.has_quorum():
            raise Unavailable("nobody who leads hears it")
        try:
            self.simulator.log.apply(*command)
        except Rejected as error:
            if error.code not in OVERTAKEN:
                raise
        self.simulator.drop_invalid_links()


class CertificateSimulator:
    """A simulated cluster of `Node`s that share one log.

    If `time` is true, cluster time advances each round, so deadlines expire and slow nodes can be left behind.
    Otherwise time stands still, and the protocol waits for every node.
    """

    def __init__(self, seed: int, *, time: bool = False) -> None:
        self.random = random.Random(seed)
        self.time = time
        self.log = Log()
        self.log.apply(*GENESIS)
        self.voters = {"n1"}
        self.leader = "n1"
        self.alarms: set[str] = set()
        self.returns = 0
        self.checked = 0
        self.nodes: list[Node] = []
        founder = self.add("n1")
        founder.stored, founder.rooted, founder.on_disk, founder.presented, founder.trusted = {1}, {1}, {1}, 1, (1,)

    def add(self, node: str) -> Node:
        self.nodes.append(Node(self, node))
        return self.nodes[-1]

    def node(self, node: str) -> Node:
        """Return the node with the id `node`."""
        return next(each for each in self.nodes if each.id == node)

    def check(self) -> None:
        """Assert the invariants: the chain is valid and, unless time advances, any two non-observers can link.

        Two members can link if each trusts the generation that the other presents, and the other's certificate is
        pinned. Observers may be left behind at any time, but they never count toward a majority, and each generation
        includes a certificate for their standing requests.
        """
        self.check_chain()
        self.check_observers()
        if self.time:
            return
        awaited = [each for each in self.nodes if each.id not in self.log.view.observers()]
        for one in awaited:
            for other in awaited:
                assert one is other or one.presented in other.trusted, (one.id, one.presented, other.id, other.trusted)
            assert pin(one.presented, one.id) in self.log.view.members[one.id].pins

    def check_observers(self) -> None:
        """Assert that no observer votes or endorses, and that a pending generation covers their standing requests."""
        view = self.log.view
        if observers := view.observers():
            assert observers.isdisjoint(self.voters)
            assert observers.isdisjoint(self.log.head().voters)
            if view.pending is not None:
                assert observers.isdisjoint(view.pending.endorsements)
                assert observers & view.standing.keys() <= view.pending.requests.keys()

    def check_chain(self) -> None:
        """Assert that each manifest follows its predecessor, and is endorsed by a majority of the latter's voters."""
        if len(self.log.commands) == self.checked:
            return
        self.checked = len(self.log.commands)
        chain = ClusterTables(self.log.rows).links()[-3:]  # older links were checked when they were new
        for before, link in pairwise(chain):
            known, current = before.content(), link.content()
            assert current.previous == before.digest
            assert current.sequence > known.sequence
            signed = [each for each in link.endorsements if each in known.voters]
            assert len(signed) > len(known.voters) / 2, (current, signed)

    def has_quorum(self) -> bool:
        """Return whether the leader is up and reaches a majority of the voters, and so can commit."""
        leader = self.node(self.leader)
        reached = {each for each in self.voters if each == leader.id or each in leader.links}
        return leader.up and len(reached) > len(self.voters) / 2

    def elect(self) -> None:
        """Elect a random running voter, possibly the current leader, and bring its replica up to date."""
        able = [each for each in self.nodes if each.up and each.id in self.voters and each.id in self.log.view.live()]
        if able := [each for each in able if not each.is_hung]:
            chosen = self.random.choice(able)
            chosen.apply(len(self.log.commands))
            self.leader = chosen.id

    def drop_invalid_links(self) -> None:
        """Drop each link on which either end is down, was removed, or presented a generation no longer trusted."""
        live = self.log.view.live()
        for one in self.nodes:
            for other in list(one.links):
                far = self.node(other)
                kept = one.up and far.up and one.links[other] in far.trusted and far.links.get(one.id, 0) in one.trusted
                if not kept or other not in live or one.id not in live:
                    del one.links[other]
                    far.links.pop(one.id, None)

    def link(self, chance: float = 0.5) -> None:
        """Connect each unlinked pair of nodes whose handshake would succeed, with probability `chance`."""
        for one in self.nodes:
            for other in self.nodes:
                fresh = one.id < other.id and other.id not in one.links
                if fresh and one.can_link(other) and self.random.random() < chance:
                    one.links[other.id], other.links[one.id] = one.presented, other.presented

    def round(self, crash: float) -> None:
        if self.time:
            self.log.time += ROUND_MS
        node = self.random.choice(self.nodes)
        for _ in node.step():
            self.check()
            if self.random.random() < crash:
                node.restart()
                for each in self.nodes:
                    each.links.pop(node.id, None)
                break
        self.check()
        self.link()
        if self.random.random() < 0.05 or not self.has_quorum():
            self.elect()

    def settled(self) -> bool:
        """Return whether the cluster has converged: all members are up and current, and no change is in progress."""
        view = self.log.view
        members = [each for each in self.nodes if each.id in view.live()]
        voting = {each.id for each in members} - view.observers()
        return view.pending is None and view.active is not None and view.head is not None and all(
            each.up and each.applied == len(self.log.commands) and each.on_disk == {view.active.number}
            and not each.requests and each.trusted == (view.active.number,) for each in members
        ) and voting == self.voters == set(view.head.content().voters) and not any(
            member.asleep_since or member.role == "learner" for member in view.live().values()
        ) and all(view.standing.get(each) == self.node(each).spare for each in view.observers())  # fmt: skip

    def run(self, crash: float, rounds: int = 20_000) -> None:
        """Run up to `rounds` rounds, until the cluster has settled.

        `crash` is the probability that a node crashes at each `yield` in `Node.step`.
        """
        for _ in range(rounds):
            if self.settled():
                return
            self.round(crash)
        states = [(each.id, each.up, each.presented, each.trusted, each.links, each.awaiting) for each in self.nodes]
        raise AssertionError(f"not settled: leader {self.leader}, voters {self.voters}, {states}, {self.log.view}")

    def run_until_phase(self, phase: str, crash: float = 0.0) -> None:
        """Run rounds until the pending generation is in `phase`. Pass "active" to wait until none is pending."""
        for _ in range(20_000):
            pending = self.log.view.pending
            if (pending.phase if pending else "active") == phase:
                return
            self.round(crash)
        raise AssertionError(f"never in phase {phase}: {self.log.view.pending}")

    def stop(self, node: str) -> None:
        """Take `node` down, discarding its volatile state. If it was the leader, elect another."""
        found = self.node(node)
        found.up = False
        found.restart()
        self.drop_invalid_links()
        if self.leader == node:
            self.elect()

    def start(self, node: str) -> None:
        """Bring `node` back up, with only its durable state."""
        self.node(node).up = True

    def admit(self, node: str, crash: float, *, observer: bool = False) -> None:
        """Add `node` to the cluster, and run until the cluster has settled.

        The new node starts with what a join bundle would put on its disk: its certificate, and the roots of the active
        and the new generation.
        """
        join(self.log, node, observer=observer)
        while not (self.log.view.pending and self.log.view.pending.root):
            self.round(crash)
        number, active = self.log.pending().number, self.log.view.active
        assert active is not None
        joiner = Node(self, node)
        joiner.stored, joiner.on_disk, joiner.rooted = {number}, {number, active.number}, {number, active.number}
        joiner.presented, joiner.trusted, joiner.revision = number, (active.number, number), self.log.view.revision
        self.run_until_trusted(number)
        self.nodes.append(joiner)
        self.run(crash)

    def run_until_trusted(self, number: int) -> None:
        """Step all nodes until every running voter trusts generation `number`, so that a joiner can link with them."""
        while not all(number in each.trusted for each in self.nodes if each.up and each.id in self.voters):
            for each in self.nodes:
                for _ in each.step():
                    self.check()
            self.link(1.0)
