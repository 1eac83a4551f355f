"""The reconcilers of all nodes, and an operator who adds and removes hosts or destroys the cluster.

These rules are checked here:

* A member that is shut out has no vote any more.
* Each link of the chain is endorsed by a majority of the voters that the link before it names.
* No node removes anything before a majority has signed the tombstone.
* In the end the record, the engine's voters, the chain and the certificates agree, and each removed node knows that it
  was removed.
* Where certificates have dates, none is dated by a clock that is ahead of all others, and in the end they are valid by
  every member's clock.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from functools import partial
from itertools import pairwise
from typing import Any, Final

from raftcluster.consensus.cluster_time import FRESH_MS
from raftcluster.consensus.operations import Operation
from raftcluster.errors import Rejected, TryAgain
from raftcluster.machine import ReadTables
from raftcluster.membership.changes import roles
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.joining.absent_members import rotation_for_join
from raftcluster.membership.state.records import SCHEMA
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.membership.trust.manifests import is_endorsed
from tests.simulation import observers
from tests.simulation.checker import Checker
from tests.simulation.process import EPOCH_MS, Process
from tests.simulation.reconciler import BACKDATED_MS, Reconciler
from tests.simulation.scheduler import Scheduler
from tests.support.cluster_log import genesis

CLUSTER_INFO: Final = ["c1", "mail", False, "mta/1", SCHEMA, "standalone"]
REFUSALS: Final = (
    "destroyed",
    "no-member",
    "last-voter",
    "change-under-way",
    "no-certificate",
    "no-cluster",
    "nothing-to-amend",
    "endorsement-needed",
)
"""The error codes that a command may get although it was valid when it was proposed."""
TRY_SECONDS: Final = 0.5
UNKNOWN: Final = [3]

ResultCallback = Callable[[list[Any] | None], None]
"""Called with the result of a command, or with None if the outcome is unknown."""


class Membership:
    """Holds the reconcilers, acts as the operator, and checks the membership invariants."""

    def __init__(
        self,
        scheduler: Scheduler,
        processes: Mapping[str, Process],
        founder: str,
        checker: Checker,
        disabled: Collection[str],
    ) -> None:
        self._scheduler, self._checker, self.founder = scheduler, checker, founder
        self.reconcilers = {name: Reconciler(process, self, disabled) for name, process in processes.items()}
        self.dates = {1: EPOCH_MS}
        """Generation -> the wall clock of its minter."""
        self.certified: dict[tuple[int, str], bytes] = {}
        """Maps a generation and a member to the request that its certificate was made for, which stands for the key."""
        self._endorsers: defaultdict[int, set[str]] = defaultdict(set)
        """Maps a generation to the voters that the manifest before it names."""
        self._observers: set[str] = set()
        """These hosts are invited as observers."""
        self._former_clocks: list[tuple[str, float, float]] = []
        """(host, offset of its wall clock, until when)"""
        self.genesis = genesis([*CLUSTER_INFO, founder], self._host(founder))
        self.healed = False
        self.destroying = False
        self._asked = 0
        self._checked = 0
        self._joining: set[str] = set()
        first = self.reconcilers[founder]
        first.stored, first.rooted, first.on_disk, first.presented, first.trusted = {1}, {1}, {1}, 1, (1,)
        first.member = True
        for process in processes.values():
            process.reconciler = self.reconcilers[process.name]

    @staticmethod
    def _host(name: str) -> list[Any]:
        return [name, f"mx-{name}", f"{name}.example.org", 9777, "mta/1"]

    def begin(self) -> None:
        """Start the founder's reconciler."""
        self._scheduler.after(0.1, self.reconcilers[self.founder].run)

    # ---- services for the reconcilers

    def check(self, good: bool, text: str) -> None:
        """Report `text` as a violation unless `good` is true."""
        if not good:
            self._checker.violate("members", text)

    def set_clocks(self, names: Collection[str], offset: float) -> None:
        """Offset the wall clocks of these hosts by about `offset` seconds."""
        self._scheduler.trace("", f"-- the clocks of {list(names)} are off by {offset} s")
        for name in names:
            process = self.reconcilers[name].process
            self._former_clocks.append((name, process.wall_offset, self._scheduler.time))
            process.wall_offset = offset + self._scheduler.random.uniform(-0.5, 0.5)

    def on_mint(self, minter: Process) -> None:
        """Check that the clock of some other host has reached the date by which the minter signs.

        The minter may have an old or delayed report of that clock, so the offsets that clocks had recently count too.
        """
        since = self._scheduler.time - 2 * FRESH_MS / 1000
        clocks = [(name, offset) for name, offset, until in self._former_clocks if until >= since]
        clocks += [(name, each.process.wall_offset) for name, each in self.reconcilers.items()]
        lead_ms = 1000 * (minter.wall_offset - max(offset for name, offset in clocks if name != minter.name))
        self.check(lead_ms < BACKDATED_MS, f"{minter.name} mints by a clock that is ahead of all others")
        self._scheduler.counts["renewals by a wrong clock"] += 1000 * abs(minter.wall_offset) > BACKDATED_MS

    def expects(self, code: str) -> bool:
        """Return whether this error code is an expected one."""
        return code in REFUSALS

    def admits(self, one: str, other: str) -> bool:
        """Return whether the two hosts accept each other's certificates."""
        a, b = self.reconcilers[one], self.reconcilers[other]
        return a.admits(b) and b.admits(a)

    def reachable(self, asking: Reconciler) -> list[Reconciler]:
        """Return the reachable hosts that answer a non-member: running members, and hosts with a tombstone."""
        network = asking.process.network
        return [
            each
            for each in self.reconcilers.values()
            if each is not asking
            and network.is_unblocked(asking.name, each.name)
            and ((each.process.up and each.member) or each.left == "destroyed")
        ]

    def submit(self, process: Process, command: list[Any], on_result: ResultCallback, patience: float) -> None:
        """Submit a command through `process`, and call `on_result` exactly once."""
        replica = process.replica
        self._asked += 1
        request_id = self._asked.to_bytes(16, "big")
        done: list[bool] = []

        def answer(results: list[Any] | None, _error: object) -> None:
            """Defer the callback, because this is called in the middle of a step."""
            if not done:
                done.append(True)
                self._scheduler.after(
                    0.0, partial(on_result, None if results is None or results[0] == UNKNOWN else results[0])
                )

        def on_timeout() -> None:
            if not done:
                done.append(False)
                on_result(None)

        if replica is not None:
            operation = Operation("cluster", request_id, replica.engine.applied, [command])
            process.run(lambda: replica.submit(operation, answer))
            process.wake()
        self._scheduler.after(patience, on_timeout)

    # ---- the administrator

    def _random_member(self) -> Process | None:
        up = [each.process for each in self.reconcilers.values() if each.process.up and each.member and not each.left]
        return self._scheduler.random.choice(up) if up else None

    def view(self) -> ClusterView | None:
        """Return the newest view that any running member has."""
        up = [each for each in self.reconcilers.values() if each.process.replica is not None and each.member]
        views = [each.view() for each in up]
        return max(views, key=lambda view: view.revision, default=None)

    def admit(self) -> None:
        """Let a host join that has never been a member, since a removed host would return as another node anyway."""
        new = [
            each
            for each in self.reconcilers.values()
            if not each.member and not each.left and each.name not in self._joining
        ]
        if new and not self.destroying:
            self._joining.add(new[0].name)
            if new[0].process.options.observers and self._scheduler.chance(0.4):
                self._observers.add(new[0].name)
            self._invite(new[0])

    def admit_during_outage(self) -> None:
        """Take a voter down for about as long as a generation waits, or for longer, and let a host join meanwhile.

        A smaller cluster first grows to three members, so that it has a voter to spare.
        """
        view, random = self.view(), self._scheduler.random
        if view is None:
            return
        voters = [self.reconcilers[name].process for name in sorted(view.chain_voters())]
        if len({*view.live(), *self._joining}) < 3:
            self.admit()
        elif len(voters) >= 3 and not self._joining and all(each.up for each in voters):
            random.choice(voters).crash(random.uniform(8.0, 25.0))
            self._scheduler.after(random.uniform(0.0, 2.0), self.admit)

    def _invite(self, host: Reconciler) -> None:
        process = self._random_member()
        again = partial(self._scheduler.after, TRY_SECONDS, partial(self._invite, host))
        if self.destroying or self.healed:
            self._joining.discard(host.name)
            return
        if process is None:
            again()
            return
        if process.options.observers and roles.FEATURE not in self.reconcilers[process.name].view().enabled:
            self.command(["report", self.founder, "mta/1", [roles.FEATURE]])
            again()
            return

        def on_result(result: list[Any] | None) -> None:
            if result is None or result[0] != 0:
                again()
            else:
                self._begin(host)

        token = f"t-{host.name}"
        verb = roles.invitation_verb(host.name in self._observers)
        self.submit(process, [verb, token, b"k" * 32, f"mx-{host.name}", 3600, []], on_result, 2.0)

    def _begin(self, host: Reconciler) -> None:
        """Request a certificate for an invited host. The request is idempotent."""
        process, csr = self._random_member(), b"csr-" + host.name.encode()
        again = partial(self._scheduler.after, TRY_SECONDS, partial(self._begin, host))
        if self.destroying:
            self._joining.discard(host.name)
            return

        def on_result(result: list[Any] | None) -> None:
            if result is not None and result[:2] == [1, "no-member"]:  # it was removed before it was let in
                host.left = "removed"
                self._joining.discard(host.name)
            elif result is None or result[0] != 0:
                again()
            else:
                host.requests[result[1]] = csr
                self._finish_join(host, result[1])

        if process is None:
            again()
        else:
            name, label, address, port, product = self._host(host.name)
            who = [name, label, address, port, product, SCHEMA, "standalone", f"t-{name}", csr.ljust(32), csr]
            self._prepare(process, host, partial(self.submit, process, ["begin", "x", who], on_result, 2.0), again)

    def _prepare(
        self, process: Process, host: Reconciler, begin: Callable[[], None], again: Callable[[], object]
    ) -> None:
        """Start a generation that can do without absent members, as `Admission` does. Then call `begin` or `again`."""
        member = self.reconcilers[process.name]
        view = member.view()
        assert process.replica is not None
        quorum = Quorum(process.replica.journal.voters(), frozenset({member.name, *member.links}))
        try:
            rotation = None if host.name in view.members else rotation_for_join(view, quorum, tuple)
        except (Rejected, TryAgain) as error:
            self._scheduler.counts[f"joins put off: {error.code}"] += 1
            again()
            return

        def on_result(result: list[Any] | None) -> None:
            if result is None or result[0] != 0:
                again()
            else:
                begin()

        if rotation is None:
            begin()
        else:
            self.submit(process, ["rotate", "x", *rotation], on_result, 2.0)

    def _finish_join(self, host: Reconciler, number: int) -> None:
        """Install the host's certificate once it is issued, or start over if the generation was abandoned."""
        view = self.view()
        if self.destroying:
            self._joining.discard(host.name)
        elif view is not None and view.active is not None:
            held = [each for each in (view.active, view.pending) if each is not None and each.root]
            if any(each.number == number and host.name in each.certificates for each in held):
                host.install_bundle(number, tuple(each.number for each in held), view)
                host.member = True
                self._joining.discard(host.name)
                self._scheduler.counts["hosts let in"] += 1
                left_out = [name for each in held if each.number == number for name in each.excluded]
                self._scheduler.counts["joins without a voter"] += any(
                    name in self._endorsers[number] for name in left_out
                )
                self._scheduler.trace(host.name, f"is let in, generation {number}")
                host.process.start()
                host.run()
                return
            if view.newest > number or (view.newest == number and view.pending is None):
                host.requests.pop(number, None)
                self._begin(host)
                return
            self._scheduler.after(0.2, partial(self._finish_join, host, number))
        else:
            self._scheduler.after(0.2, partial(self._finish_join, host, number))

    def command(self, command: list[Any]) -> None:
        """Submit a command through a random member, without retries."""
        process = self._random_member()
        if process is not None and not self.destroying:
            self.submit(process, command, lambda result: None, 2.0)

    def remove(self) -> None:
        """Remove a random member, which may be down or the leader."""
        view = self.view()
        if view is not None and len(view.live()) > 1:
            victim = self._scheduler.random.choice(sorted(view.live()))
            if self._scheduler.chance(0.3):
                self.reconcilers[victim].process.crash(self._scheduler.random.uniform(0.5, 5.0))
            self.command(["leaving", victim])

    def change_role(self) -> None:
        """Switch a random member between voter and observer, or cancel its demotion."""
        view = self.view()
        if view is not None and view.live():
            name = self._scheduler.random.choice(sorted(view.live()))
            self.command(["role", name, "voter" if name in {*view.observers(), view.demoting} else "observer"])

    def destroy(self) -> None:
        """Dismantle the cluster."""
        view, process = self.view(), self._random_member()
        if view is not None and process is not None:

            def on_result(result: list[Any] | None) -> None:
                if result is None or result[0] != 0:
                    self.destroy()

            self.destroying = True
            self.submit(process, ["destroy", "event-1", "mail", True, "the end", False], on_result, 2.0)

    # ---- invariants

    def committed(self, tables: ReadTables, voters: frozenset[str]) -> None:
        """Check the reference model's tables after a command of the `cluster` state machine."""
        shut_out = {name for name, member in ClusterTables(tables).members().items() if member.role == "removed"}
        self.check(not shut_out & voters, f"{sorted(shut_out & voters)} are shut out, and vote")
        for text in observers.violations(ClusterTables(tables), voters):
            self.check(False, text)
        if (coming := ClusterTables(tables).pending()) is not None and coming.root:
            self.certified |= {(coming.number, name): request for name, request in coming.requests.items()}
            self._endorsers[coming.number].update(ClusterTables(tables).chain_voters())
        chain = ClusterTables(tables).links()
        for before, link in pairwise(chain[self._checked :]):
            signed = [each for each in link.endorsements if each in before.content().voters]
            known, current = before.content(), link.content()
            good = current.previous == before.digest and is_endorsed(known.voters, signed)
            self.check(good, f"link {current.sequence} does not follow from {known.sequence}")
        self._checked = max(0, len(chain) - 1)

    def unmet_condition(self) -> str:
        """Return why the membership has not converged yet, or an empty string if it has."""
        here = [each for each in self.reconcilers.values() if each.member and not each.left]
        if self.destroying:
            return f"{[each.name for each in here]} are not dismantled" if here else ""
        if self._joining:
            return f"{sorted(self._joining)} have not joined"
        view = self.view()
        if view is None or view.active is None or view.head is None:
            return "there is no record"
        live = view.live()
        if view.pending is not None or view.amendment is not None or view.removing:
            return f"under way: {view.pending and view.pending.phase}, {view.amendment}, {view.removing}"
        # A removed host learns of its removal from a member that it knows. If it knows none, the operator clears it.
        here = [each for each in here if each.name in live or not live.keys().isdisjoint(each.pins)]
        if set(live) != {each.name for each in here}:
            return f"members are {sorted(live)}, here are {[each.name for each in here]}"
        for each in here:
            if faults := [fault for fault, is_so in each.validity().items() if is_so]:
                return f"the certificate of {each.name} is {faults[0]}"
            if each.trusted != (view.active.number,) or each.on_disk != {view.active.number}:
                return f"{each.name} trusts {each.trusted}, and has {sorted(each.on_disk)} of {view.active.number}"
        replica = max(
            (each.process.replica for each in here if each.process.replica is not None),
            key=lambda replica: replica.engine.applied,
            default=None,
        )
        voters = replica.journal.voters() if replica is not None else frozenset[str]()
        voting = live.keys() - view.observers()
        if not voting == voters == set(view.head.content().voters):
            named = sorted(view.head.content().voters)
            return f"{sorted(voting)} are to vote, voters are {sorted(voters)}, the chain's {named}"
        for name in view.observers():
            if view.standing.get(name) != self.reconcilers[name].unused_spare():
                return f"{name} has no standing request for a new key"
        without_vote = [each.name for each in live.values() if each.asleep_since or each.role == "learner"]
        return f"{without_vote} do not vote" if without_vote else ""
