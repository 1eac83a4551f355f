"""Runs in which tables are damaged, in a busy or idle cluster that has had crashes, snapshots and elections.

Each run has one of `CASES`. In all of them no node with sound tables is excluded, nothing is reported before there is
damage, and the cluster goes on.
"""

from dataclasses import replace

from tests.simulation.light_cluster import LightCluster, LightNode
from tests.simulation.machines import LINES, count
from tests.simulation.scheduler import Scheduler

PROFILES = ("damage",)
TABLE = f"ledger.{LINES}"
ROUND_SECONDS = 0.2
PATIENCE = 15.0


class DamageableNode(LightNode):
    """A node whose tables can be damaged."""

    def damage(self, how=None, key=None):
        """Restart with an old row altered, lost or added."""
        self.crash()
        rows, random = self.image.tables[TABLE], self.scheduler.random
        how, key = how or random.choice(("altered", "lost", "added")), key or random.choice(self.cluster.old)
        self.scheduler.trace(self.name, f"has a row {how}")
        if how == "lost":
            del rows[key]
        else:
            rows[key if how == "altered" else random.choice((key + b"\0", b"\0", b"\xff" * 511))] = self.name.encode()
        self.start()

    def misapply(self):
        """Make this node write different ledger rows than the others from now on."""
        ledger = self.replica.applier._machines["ledger"][0]
        apply = ledger.apply

        def own(command, tables, time):
            result = apply(command, tables, time)
            tables.put(LINES, count(tables).to_bytes(8), self.name.encode())
            return result

        ledger.apply = own


class DamageableCluster(LightCluster):
    """A running cluster whose ledger starts with `rows` existing rows."""

    def __init__(self, scheduler, size, disabled=(), *, rows=12, value=b"old", compare_rows=24):
        super().__init__(scheduler, size, 256, disabled, DamageableNode)
        self.bounds = replace(self.bounds, compare_rows=compare_rows)
        self.old = [bytes(8) + number.to_bytes(3) for number in range(rows)]
        self.is_busy = False
        self.compare_tables(ROUND_SECONDS)
        for node in self.nodes.values():
            node.image.tables[TABLE] = dict.fromkeys(self.old, value)
            node.start()
        self.write(PATIENCE)

    @property
    def leader(self):
        self.wait(PATIENCE, lambda: sum(node.replica.engine.is_leader for node in self.running) == 1)
        return next(node for node in self.running if node.replica.engine.is_leader)

    @property
    def followers(self):
        leader = self.leader
        return [node for node in self.running if node is not leader]

    @property
    def excluded(self):
        return {name for node in self.nodes.values() for name in node.rollback_detector.evidence.excluded}

    def run_until(self, until):
        """Run until `until` is true, with writes if the cluster is busy. Return False on a timeout."""
        end = self.scheduler.time + PATIENCE
        while not until() and self.scheduler.time < end:
            if self.is_busy and not self.excluded:
                self.write(0)
            self.wait(0.15)
        return until()

    def compare(self, rounds):
        goals = {node: node.table_comparer.rounds + rounds for node in self.running}
        return self.run_until(
            lambda: all(node.table_comparer.rounds >= goal or not node.up for node, goal in goals.items())
        )

    def return_by_snapshot(self, away):
        """Compact the running nodes' logs until `away` needs a snapshot, and start it."""
        for node in self.running:
            node.replica.bounds = replace(self.bounds, keep_entries=0)
        for _ in range(4):
            self.write(PATIENCE)
        last, before = away.replica.journal.last[1], self.scheduler.counts["snapshots"]
        self.wait(PATIENCE, lambda: all(node.replica.journal.first_index > last + 1 for node in self.running))
        for node in self.running:
            node.replica.bounds = self.bounds
        away.start()
        self.wait(PATIENCE, lambda: self.scheduler.counts["snapshots"] > before)
        self.wait(0.02)

    def has_stopped(self, victims):
        names = {victim.name for victim in victims}
        return all(
            node not in victims and names <= node.rollback_detector.evidence.excluded.keys() for node in self.running
        )

    def has_alarm(self, victim):
        """True if all running nodes name `victim` as a party to a difference."""
        return all(
            any(victim.name in group for each in node.table_comparer.undecided for group in each.groups)
            for node in self.running
        )


def old_rows(cluster):
    """Damage rows on a minority, which must then be stopped."""
    random = cluster.scheduler.random
    victims = random.sample(cluster.running, random.randint(1, (len(cluster.nodes) - 1) // 2))
    for victim in victims:
        victim.damage()
    return victims, cluster.run_until(lambda: cluster.has_stopped(victims))


def new_rows(cluster):
    """Let one node apply differently, in a table that is too large to scan in time. It must be stopped."""
    victim = cluster.scheduler.random.choice(cluster.running)
    victim.misapply()
    cluster.write(PATIENCE)
    return [victim], cluster.run_until(lambda: cluster.has_stopped([victim]))


def no_majority(cluster):
    """Damage at least half of the nodes, each differently. That must raise an alarm and exclude no node."""
    victims = cluster.scheduler.random.sample(cluster.running, (len(cluster.nodes) + 1) // 2)
    for victim in victims:
        victim.damage("altered", cluster.old[0])
    return [], cluster.run_until(lambda: all(map(cluster.has_alarm, victims))) and cluster.compare(2)


def copied(cluster):
    """Spread the leader's damage with a snapshot. That must raise an alarm, and the intact node must stay."""
    leader, (away, sound) = cluster.leader, cluster.followers
    away.crash()
    leader.image.tables[TABLE][cluster.old[0]] = b"decayed"
    leader.disk.tables._view[TABLE].change({cluster.old[0]: b"decayed"})
    cluster.return_by_snapshot(away)
    return [], cluster.run_until(lambda: cluster.has_alarm(sound) and cluster.has_alarm(away)) and cluster.compare(2)


CASES = {old_rows: (3, 3, 3, 3, 3, 3, 4, 5), new_rows: (3,), no_majority: (2, 2, 3, 3, 4), copied: (3,)}
"""Maps each case to its cluster sizes. A case returns the nodes that may be excluded, and whether it was detected."""


def run(profile: str, scheduler: Scheduler, disabled) -> list[str]:
    """Run one seed, and return its violations."""
    random = scheduler.random
    case, fault = random.choice([*CASES, old_rows]), random.choice(("crash", "transfer", "snapshot", "lag", None))
    cluster = DamageableCluster(scheduler, random.choice(CASES[case]), disabled, rows=3000 if case is new_rows else 12)
    cluster.is_busy = random.random() < 0.5
    scheduler.counts[case.__name__] += 1

    # First inject a fault that damages no table. It must raise no alarm.
    node = random.choice(cluster.followers if fault == "lag" else cluster.running)
    if fault == "transfer":
        node.run(node.replica.leadership.transfer)
    elif fault == "lag":  # It applies nothing for some rounds, then all at once.
        node.replica.bounds = replace(cluster.bounds, overlay_keys=0)
        for _ in range(4):
            cluster.write(0)
            cluster.wait(ROUND_SECONDS)
        node.replica.bounds = cluster.bounds
    elif fault == "snapshot" and case is old_rows:
        node.crash()
        cluster.return_by_snapshot(node)
        cluster.run_until(lambda: not node.table_comparer._copied)
    elif fault:
        node.crash()
        node.start()
    if not cluster.compare(2):
        return ["liveness: tables are not compared"]
    if cluster.reports:
        return [f"false alarm: {cluster.reports[0]}"]

    # Damage the tables. That must be detected, and no intact node may be excluded.
    victims, is_noticed = case(cluster)
    scheduler.counts["stopped"] += len(cluster.excluded)
    if innocent := cluster.excluded - {victim.name for victim in victims}:
        return [f"false exclusion: {sorted(innocent)} in {case.__name__}"]
    if not is_noticed:
        return [f"unnoticed: {case.__name__}"]

    # The remaining nodes must make progress, and the alarm must end after an exclusion.
    if not cluster.write(PATIENCE):
        return ["liveness: the cluster does not go on"]
    if victims and not cluster.run_until(lambda: not any(node.table_comparer.undecided for node in cluster.running)):
        return ["false alarm: it stays after the exclusion"]
    return []
