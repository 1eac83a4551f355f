"""Injected faults, and the operator's changes during them."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from raftcluster.consensus.voter_set import VoterChange
from raftcluster.transport.certificates import LEAF_DAYS
from tests.simulation.membership import Membership
from tests.simulation.network import Network
from tests.simulation.process import Process
from tests.simulation.profiles import FROZEN_STOP, STOPS, Options
from tests.simulation.replacement import Replacement
from tests.simulation.scheduler import Scheduler
from tests.simulation.stops import Stops

DAY: Final = 86_400.0
BEYOND_CERTIFICATES: Final = (LEAF_DAYS + 10) * DAY

KINDS: Final = (
    "partitions",
    "leaders cut off",
    "links cut",
    "links cut one way",
    "resets",
    "second connections",
    "stale messages",
    "changes of delay",
    "crashes",
    "leader crashes",
    "strikes",
    "power cuts",
    "lost tails",
    "torn writes",
    "slow writes",
    "slow processes",
    "pauses",
    "slow processors",
    "full disks",
    "failed disks",
    "hung disks",
    "slow links",
    "narrow links",
    "stopped by their disk",
    "clock jumps",
    "renewals by a wrong clock",
    "leadership transfers",
    "voters added",
    "voters removed",
    "joins without a voter",
    "replacements",
    "empty disks refused",
    "snapshots",
    "broken snapshots",
    "truncations",
    "runs with 7 voters",
    "runs healed in part",
)
"""Faults are counted when they occur, not when they are attempted. `--ci` fails if a kind never occurs."""


class Faults:
    """Injects the faults of the options at random times, until `heal` is called."""

    def __init__(
        self,
        scheduler: Scheduler,
        options: Options,
        processes: Mapping[str, Process],
        network: Network,
        burst: Callable[[Process], None],
        membership: Membership | None = None,
    ) -> None:
        self._scheduler, self._options, self._processes, self._network = scheduler, options, processes, network
        self._burst, self._cluster_membership = burst, membership
        self._over = False
        self._names = list(processes)
        self._replacements: list[Replacement] = []
        self.stops: Stops | None = None
        """This is set in runs with planned stops."""
        self.faulty: set[str] = set()
        """Processes from which no progress is expected."""

    def begin(self) -> None:
        self._scheduler.counts["runs with 7 voters"] += self._options.voters == 7
        self._scheduler.after(2.0 if self._options.lasting else 1.0, self._next)
        if self._options.wall_jumps:
            self._jump()
        if self._options.copy_seconds:
            absent = self._processes[self._scheduler.random.choice(self._names)]
            self._scheduler.after(10.0, absent.crash)
            for share in (0.25, 0.5, 0.75):
                self._scheduler.after(self._options.seconds + share * self._options.copy_seconds, self._transfer)

    def _next(self) -> None:
        if not self._over:
            kind = self._scheduler.random.choice(self._options.faults)
            self._scheduler.counts["faults"] += 1
            self._scheduler.trace("", f"-- {kind}")
            if self.stops is not None and kind in (*STOPS, FROZEN_STOP):
                self.stops.begin(kind)
            else:
                getattr(self, "_" + kind.replace(" ", "_"))()
            if not self._options.lasting:
                self._scheduler.after(self._scheduler.random.expovariate(self._options.faults_per_second), self._next)

    def heal(self) -> None:
        """Stop injecting faults, repair the network and the disks, and restart crashed processes."""
        self._over = True
        self._scheduler.trace("", "-- healing")
        if self._cluster_membership is not None and self._options.destroyed:
            self._cluster_membership.destroy()
        if self._cluster_membership is not None and self._options.dated:
            self._cluster_membership.set_clocks(self._names, 0.0)
        self._network.healing = True
        self._network.delays = "lan"
        self._scheduler.read_seconds = 1e-6
        self._network.unblock()
        for process in self._processes.values():
            process.slow_until = process.paused_until = 0.0
            process.wake()
            if process.disk is not None:
                process.disk.healing = self._options.disks_heal
                process.disk.empty()
                process.disk.hang()
            elif process.incarnation:
                self._scheduler.after(0.1, process.start)

    def heal_majority(self, voters: list[str]) -> list[str]:
        """Heal a majority of the voters permanently, and return their names.

        Each other process crashes, or is cut off in one direction or in both.
        """
        random, network = self._scheduler.random, self._network
        healthy = sorted(random.sample(voters, len(voters) // 2 + 1))
        self._scheduler.counts["runs healed in part"] += 1
        self.heal()
        self._scheduler.trace("", f"-- only {healthy}")
        for name in sorted(set(self._names) - set(healthy)):
            how = random.choice(("gone", "cut off", "deaf", "dumb"))
            if how == "gone":
                self._processes[name].crash()  # and cut off: it may be about to start again
            for other in self._names:
                if other != name and how in ("gone", "cut off", "deaf"):
                    network.block(other, name)
                if other != name and how in ("gone", "cut off", "dumb"):
                    network.block(name, other)
        return healthy

    @property
    def replacing(self) -> list[str]:
        """The members whose replacement is not finished."""
        return [each.outgoing.name for each in self._replacements if not each.done]

    # ---- choosing a process

    def _up(self) -> list[Process]:
        return [p for p in self._processes.values() if p.up]

    def _leader(self) -> Process | None:
        leaders = [p for p in self._up() if p.replica is not None and p.replica.engine.is_leader]
        return self._scheduler.random.choice(leaders) if leaders else None

    def _victim(self) -> Process:
        """Choose a process, usually the leader, and mark it as faulty."""
        leader = self._leader() if self._scheduler.chance(0.7) else None
        victim = leader or self._processes[self._scheduler.random.choice(self._names)]
        self._scheduler.trace(victim.name, "is harmed")
        self.faulty.add(victim.name)
        return victim

    def _restart_delay(self) -> float:
        return self._options.stretch * self._scheduler.random.choice((0.05, self._scheduler.random.uniform(0.05, 3.0)))

    # ---- the network

    def _count(self, kind: str) -> None:
        self._scheduler.counts[kind] += 1

    def _cut(self, group: list[str]) -> None:
        for one in self._names:
            for other in self._names:
                if one != other and (one in group) != (other in group):
                    self._network.block(one, other)
        self._end_partitions_later()

    def _end_partitions_later(self) -> None:
        random = self._scheduler.random
        seconds = random.choice((random.uniform(0.1, 1.5), random.uniform(0.5, 5.0)))
        if not self._options.lasting:
            self._scheduler.after(self._options.stretch * seconds, self._end_partitions)

    def _end_partitions(self) -> None:
        if not self._over:  # Later partitions are those of `heal_majority`, and must stay.
            self._scheduler.trace("", "-- partitions end")
            self._network.unblock()

    def _cut_off(self) -> None:
        if len(self._names) > 1:
            self._count("partitions")
            self._cut(
                self._scheduler.random.sample(self._names, self._scheduler.random.randint(1, len(self._names) // 2))
            )

    def _cut_off_the_leader(self) -> None:
        leader = self._leader()
        if leader is not None:
            group = {leader.name}
            if len(self._names) > 3 and self._scheduler.chance(0.5):
                group.add(self._scheduler.random.choice(self._names))
            self._burst(leader)
            self._count("leaders cut off")
            self._cut(sorted(group))

    def _cut_one_link(self) -> None:
        if len(self._names) > 1:
            self._count("links cut")
            one, other = self._scheduler.random.sample(self._names, 2)
            self._network.block(one, other)
            self._network.block(other, one)
            self._end_partitions_later()

    def _cut_one_way(self) -> None:
        if len(self._names) > 1:
            self._count("links cut one way")
            self._network.block(*self._scheduler.random.sample(self._names, 2))
            self._end_partitions_later()

    def _half_broken(self, harm: Callable[[str, str], object]) -> None:
        """Apply `harm` to all inbound or all outbound links of one process."""
        name, is_outbound = self._victim().name, self._scheduler.chance(0.5)
        for other in self._names:
            if other != name:
                harm(*((name, other) if is_outbound else (other, name)))
        self._end_partitions_later()

    def _one_way_links(self) -> None:
        self._count("links cut one way")
        self._half_broken(self._network.block)

    def _narrow_links(self) -> None:
        self._count("narrow links")
        self._half_broken(lambda source, target: self._network.narrow.add((source, target)))

    def _slow_links(self) -> None:
        """A queue in front of one process fills so slowly that no heartbeat is missed."""
        scheduler, began, rate = self._scheduler, self._scheduler.time, self._scheduler.random.uniform(0.3, 0.6)
        self._count("slow links")
        self._network.lag[self._victim().name] = lambda: min(3.0, rate * (scheduler.time - began))
        self._end_partitions_later()

    def _reset(self) -> None:
        self._network.reset(self._scheduler.chance(0.6))

    def _second_connection(self) -> None:
        self._network.open_second_connection()

    def _delays(self) -> None:
        self._count("changes of delay")
        self._network.delays = self._scheduler.random.choice(("lan", "jitter", "wan"))

    # ---- processes

    def _crash(self) -> None:
        up = self._up()
        if up:
            self._scheduler.random.choice(up).crash(self._restart_delay())

    def _crash_the_leader(self) -> None:
        leader = self._leader()
        if leader is not None:
            self._count("leader crashes")
            leader.crash(self._restart_delay())

    def _strike(self) -> None:
        up = self._up()
        if up:
            self._scheduler.random.choice(up).crash_soon()

    def _power(self) -> None:
        """Crash all processes at once."""
        self._count("power cuts")
        for process in self._up():
            process.crash(self._restart_delay())

    def _slow(self) -> None:
        process = self._processes[self._scheduler.random.choice(self._names)]
        self._count("slow processes")
        process.slow_until = self._scheduler.time + self._options.stretch * self._scheduler.random.uniform(0.5, 4.0)

    def _pause(self) -> None:
        process = self._processes[self._scheduler.random.choice(self._names)]
        self._count("pauses")
        process.paused_until = self._scheduler.time + self._options.stretch * self._scheduler.random.uniform(0.2, 3.0)

    def _slow_processor(self) -> None:
        self._count("slow processors")
        self._scheduler.read_seconds = self._scheduler.random.choice((1e-6, 1e-6, 0.001, 0.004))

    # ---- disks and clocks

    def _full_disk(self) -> None:
        up = [p for p in self._up() if p.disk is not None]
        if up:
            process = self._scheduler.random.choice(up)
            incarnation, disk = process.incarnation, process.disk
            assert disk is not None
            self._count("full disks")
            disk.fill()

            def empty() -> None:
                if process.incarnation == incarnation and process.up:
                    disk.empty()

            self._scheduler.after(self._scheduler.random.uniform(0.2, 4.0), empty)

    def _hung_disk(self) -> None:
        disk = self._victim().disk
        if disk is not None:
            self._count("hung disks")
            disk.hang(*self._scheduler.random.choice((("log", "tables"), ("log", "tables"), ("log",), ("tables",))))
            if not self._options.lasting:
                self._scheduler.after(self._scheduler.random.uniform(0.5, 6.0), disk.hang)

    def _failed_disk(self) -> None:
        up = [p for p in self._up() if p.disk is not None]
        if up:
            disk = self._scheduler.random.choice(up).disk
            assert disk is not None
            self._count("failed disks")
            disk.fail()

    def _jump(self) -> None:
        """Set a minority of the wall clocks wrong, and the others about right."""
        if self._over:
            return
        random, founders = self._scheduler.random, [p for p in self._processes.values() if p.name[0] == "n"]
        for process in self._processes.values():
            process.wall_offset = random.uniform(-0.5, 0.5)
        for process in random.sample(founders, random.randint(0, (len(founders) - 1) // 2)):
            self._count("clock jumps")
            process.wall_offset = random.choice((-DAY, DAY, 30.0, -30.0))
        self._scheduler.after(random.uniform(1.0, 8.0), self._jump)

    def _wrong_dates(self) -> None:
        """Let the clocks of all nodes, of the leader or of some nodes jump beyond the certificates' dates and back.

        The operator begins a renewal meanwhile, since the leader itself waits a minute before it replaces expired
        certificates.
        """
        scheduler, random, membership, leader = (
            self._scheduler,
            self._scheduler.random,
            self._cluster_membership,
            self._leader(),
        )
        assert membership is not None
        some = random.sample(self._names, random.randint(1, len(self._names)))
        names = random.choice((self._names, self._names, [leader.name] if leader else some, some))
        self._count("clock jumps")
        membership.set_clocks(names, random.choice((1, 1, 1, -1)) * BEYOND_CERTIFICATES)
        scheduler.after(random.choice((0.0, random.uniform(0.0, 2.0))), self._rotate)
        scheduler.after(random.uniform(0.5, 9.0), partial(membership.set_clocks, names, 0.0))

    # ---- the administrator

    def _admit(self) -> None:
        if self._cluster_membership is not None:
            self._cluster_membership.admit()

    def _admit_during_outage(self) -> None:
        if self._cluster_membership is not None:
            self._cluster_membership.admit_during_outage()

    def _remove(self) -> None:
        if self._cluster_membership is not None:
            self._cluster_membership.remove()

    def _role(self) -> None:
        if self._cluster_membership is not None:
            self._cluster_membership.change_role()

    def _rotate(self) -> None:
        if self._cluster_membership is not None:
            self._cluster_membership.command(["rotate", "x", [], self._scheduler.chance(0.3)])

    def _transfer(self) -> None:
        leader = self._leader()
        if leader is not None and leader.replica is not None:
            target = self._scheduler.random.choice((None, *self._names))
            leader.run(partial(leader.replica.leadership.transfer, target))
            leader.wake()

    def _membership(self) -> None:
        """Add or remove a voter."""
        random, leader = self._scheduler.random, self._leader()
        if leader is None or leader.replica is None:
            return
        voters = leader.replica.journal.voters()
        absent = [n for n in self._names if n not in voters]
        removable = sorted(voters - {leader.name})
        if absent and (not removable or len(voters) <= self._options.least_voters or random.random() < 0.5):
            self._add(random.choice(absent), 1 if random.random() < 0.2 else 20)
        elif len(voters) > self._options.least_voters and removable:
            if random.random() < 0.2:  # the leader itself: hand over first, then the successor removes it
                leader.run(partial(leader.replica.leadership.transfer, None))
                self._scheduler.after(random.uniform(0.2, 1.0), partial(self._change, VoterChange("rem", leader.name)))
            else:
                self._change(VoterChange("rem", random.choice(removable)))

    def _newcomer(self) -> Process | None:
        """Return a spare process that has never run, or None if there is none or a replacement is in progress."""
        new = [p for p in self._processes.values() if not p.incarnation and p.name[0] == "s"]
        return new[0] if new and not self.replacing else None

    def _replace(self) -> None:
        """Replace a random voter, which may be down or the leader, with a new host."""
        leader, newcomer = self._leader(), self._newcomer()
        if leader is not None and leader.replica is not None and newcomer is not None:
            outgoing = self._scheduler.random.choice(sorted(leader.replica.journal.voters()))
            self._replacements.append(Replacement(self._scheduler, self._processes[outgoing], newcomer, self._leader))

    def _empty_disk(self) -> None:
        """Wipe a voter's stores and replace it with a new host. Its restart under the old id must be refused."""
        leader, newcomer = self._leader(), self._newcomer()
        if leader is not None and leader.replica is not None and newcomer is not None:
            voters = leader.replica.journal.voters()
            process = self._scheduler.random.choice([p for p in self._up() if p.name in voters])
            process.wipe(self._restart_delay())
            self._replacements.append(Replacement(self._scheduler, process, newcomer, self._leader))

    def _add(self, name: str, patience: int) -> None:
        """Start a learner, and promote it when it has caught up. The last attempt does not wait, which must be safe."""
        process = self._processes[name]
        if not process.incarnation:
            process.start()
        leader = self._leader()
        if self._over or patience == 0:
            return
        if leader is not None and leader.replica is not None and (patience == 1 or leader.replica.has_caught_up(name)):
            self._change(VoterChange("add", name))
        else:
            self._scheduler.after(0.2, partial(self._add, name, patience - 1))

    def _change(self, change: VoterChange) -> None:
        leader = self._leader()
        if leader is None or leader.replica is None or self._over:
            return
        replica, counts = leader.replica, self._scheduler.counts
        if change.action == "rem" and len(replica.journal.voters()) <= self._options.least_voters:
            return

        def done(committed: bool) -> None:
            counts["member changes lost"] += not committed
            if committed:
                counts["voters added" if change.action == "add" else "voters removed"] += 1

        leader.run(lambda: self._scheduler.trace(leader.name, f"{change}: {replica.change_voters(change, done)}"))
        leader.wake()
