"""The simulation's profiles. A profile selects the faults and the workload, and the seed decides the rest."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

from raftcluster.consensus.ports import Bounds, Timing
from raftcluster.internal import limits

PARTITIONS: Final = (
    "cut off",
    "cut off",
    "cut off the leader",
    "cut one link",
    "cut one way",
    "reset",
    "reset",
    "second connection",
    "delays",
)
CRASHES: Final = ("crash", "crash", "crash the leader", "strike")
SLOWNESS: Final = ("slow", "pause", "slow processor")
STOPS: Final = ("stop", "stop", "stop", "stop both", "stop in turn", "stop at the return")
FROZEN_STOP: Final = "stop beside a frozen host"


HEALED_SECONDS: Final = 40.0
"""The time within which a healed cluster must have a leader and must have answered every request.

It allows for several elections, each of which may wait for three times the slowest disk's latency.
"""

PROMPT_CHECKPOINTS: Final = Timing(quiet_checkpoint=0.0)
"""These are the product's time-outs, except that no checkpoint is put off: a short run would otherwise have none."""


@dataclass(frozen=True, slots=True)
class Options:
    """The parameters of one run. Times are in seconds of virtual time."""

    voters: int
    spares: int = 0
    least_voters: int = 2
    """The number of voters below which the operator removes none."""
    seconds: float = 8.0
    """The duration of the fault phase."""
    operations_per_second: float = 10.0
    faults_per_second: float = 1.0
    faults: tuple[str, ...] = PARTITIONS + CRASHES + SLOWNESS + ("transfer",)
    disks: tuple[str, ...] = ("fast", "mixed", "mixed", "slow")
    strikes: bool = False
    """Whether processes tend to crash right after sending a message while their writes are not yet durable."""
    duplicates: float = 0.0
    """How often a message arrives a second time, out of order; and whether broken connections still deliver."""
    wall_jumps: bool = False
    """A minority of wall clocks is off by a day or half a minute, again and again."""
    part: bool = False
    """Whether only a majority is healed at first. It must make progress on its own."""
    lasting: bool = False
    """Whether there is a single fault that lasts until the healing. The processes that it spares must make progress
    meanwhile.
    """
    reconcilers: bool = False
    """Whether members, certificates and links follow the cluster's record, as under the product's reconciler."""
    dated: bool = False
    """Whether certificates have dates, and all hosts are members before the trouble begins. Needs `reconcilers`."""
    observers: bool = False
    """Whether some hosts join as observers, and members change their roles. Needs `reconcilers`."""
    destroyed: bool = False
    """Whether the cluster is dismantled in the end."""
    stops: bool = False
    """Whether processes give up their votes at planned stops. Needs `reconcilers`."""
    objects: bool = False
    """Whether the clients use a `Dict`, a `Counter` and a `Queue`, and nothing else."""
    batches: bool = False
    """Whether commands of several clients share an operation, with an id each."""
    healed: float = HEALED_SECONDS
    """The deadline for recovery after the fault phase."""
    heals_under_load: bool = False
    """Whether the load goes on after the trouble until all members have caught up. With an odd seed it always does."""
    copy_seconds: float = 0.0
    """A snapshot takes this much longer to arrive. If it is set, one member is away until the healing."""
    disks_heal: bool = True
    """Whether disks are fast in the end."""
    reconnect: float = 0.3
    stretch: float = 1.0
    """The factor by which faults, patience and idle steps last longer, to match time-outs that are that much longer."""
    sweep: float = 0.5
    """The interval of the checks that are too expensive for every step."""
    compare: float = 0.0
    """The least interval between full comparisons of a disk with the reference model. 0 means every checkpoint."""
    keys: int = 6
    """How many triplets there are."""
    waits: tuple[int, int, int] = (1, 4, 6)
    """Delay, window and life of the greylist, in seconds."""
    distances: tuple[float, ...] = ()
    """These are the round trips of the first processes to the middle of the network. The others are in the middle."""
    loss: float = 0.0
    """This share of the packets is lost between processes at a distance."""
    link_bytes: int = 1 << 20
    timing: Timing = PROMPT_CHECKPOINTS
    bounds: Bounds = field(default_factory=Bounds)


def _bounds(random: Random, *, cut: bool) -> Bounds:
    """Bounds small enough to be reached."""
    append_bytes = random.choice((500, 900, 4_000, 65_536))
    checkpoint_keys = random.choice((15, 100, 1_000))
    return Bounds(
        entry_bytes=min(append_bytes - 300, 2_000),
        entry_operations=random.choice((1, 1, 3, 100)),
        append_bytes=append_bytes,
        in_flight=random.choice((1, 2, 6, 20)),
        pending=200,
        queue=random.choice((5, 200)),
        checkpoint_keys=checkpoint_keys,
        overlay_keys=4 * checkpoint_keys,
        ring=random.choice((20, 10_000, 10_000)),
        keep_entries=random.choice((0, 2, 5)) if cut else 1 << 30,
        keep_bytes=random.choice((1_000, 1 << 30)) if cut else 1 << 30,
    )


def _common(random: Random, *, cut: bool = False) -> Options:
    heartbeat, least, most = random.choice(((0.05, 0.3, 0.6), (0.09, 0.3, 0.6), (0.1, 0.4, 1.0)))
    strikes = random.random() < 0.5
    bounds = _bounds(random, cut=cut)
    return Options(
        voters=random.choice((3, 3, 3, 5)),
        operations_per_second=random.choice((8.0, 20.0, 40.0)),
        faults_per_second=random.choice((0.7, 1.5, 4.0)),
        disks=("mixed", "slow", "crawl") if strikes else ("fast", "mixed", "mixed", "slow"),
        strikes=strikes,
        reconnect=random.choice((0.1, 0.3, 2.0)),
        link_bytes=random.choice((4 * bounds.append_bytes, 1 << 20, 1 << 20)),
        timing=Timing(
            heartbeat=heartbeat,
            election_min=least,
            election_max=most,
            check_quorum=random.choice((most, 1.5)),
            checkpoint=random.choice((0.1, 0.3, 1.0)) if cut else random.choice((0.3, 1.0, 5.0)),
            resend=random.choice((0.2, 0.5)),
            quiet_checkpoint=0.0,
        ),
        bounds=bounds,
    )


def _static(random: Random) -> Options:
    """Three or five members, without log compaction."""
    return _common(random)


def _snapshot(random: Random) -> Options:
    """Eager log compaction, so that a member that was down needs a snapshot."""
    return _common(random, cut=True)


def _membership(random: Random) -> Options:
    """Members come and go."""
    options = _common(random)
    return replace(options, voters=3, spares=2, faults=options.faults + ("membership",) * 9, seconds=10.0)


def _membership_snapshot(random: Random) -> Options:
    """Members come and go, and need snapshots."""
    options = _common(random, cut=True)
    return replace(options, voters=3, spares=2, faults=options.faults + ("membership",) * 9, seconds=10.0)


def _adversarial(random: Random) -> Options:
    """Messages arrive twice, late, and over connections that are gone."""
    options = _common(random, cut=random.random() < 0.6)
    return replace(options, voters=random.choice((2, 3, 4, 5)), duplicates=0.03)


def _single(random: Random) -> Options:
    """A cluster of one."""
    options = _common(random, cut=random.random() < 0.6)
    return replace(options, voters=1, faults=(*CRASHES, *CRASHES, *SLOWNESS), seconds=12.0)


def _small(random: Random) -> Options:
    """One to three members, growing and shrinking down to one."""
    options = _common(random, cut=random.random() < 0.6)
    faults = options.faults + ("membership",) * 12
    return replace(options, voters=random.choice((1, 2, 3)), spares=2, least_voters=1, faults=faults, seconds=10.0)


def _seven(random: Random) -> Options:
    """Seven members."""
    options = _common(random, cut=random.random() < 0.5)
    return replace(options, voters=7, seconds=6.0)


def _replaced(random: Random) -> Options:
    """Hosts are replaced by others, some because they have lost their disks."""
    options = _common(random, cut=random.random() < 0.6)
    faults = options.faults + ("replace",) * 8 + ("empty disk",) * 6
    return replace(options, voters=random.choice((3, 3, 5)), spares=4, faults=faults, seconds=10.0)


def _part(random: Random) -> Options:
    """A liveness run: after a short fault phase, only a majority is healed."""
    options = _common(random, cut=random.random() < 0.5)
    return replace(options, voters=random.choice((3, 5, 7)), part=True, seconds=4.0)


def _power(random: Random) -> Options:
    """One node or all nodes lose power in the middle of writes."""
    options = _common(random, cut=random.random() < 0.5)
    faults = (*CRASHES, *CRASHES, "strike", "power", "power", "power", *PARTITIONS, "transfer")
    return replace(options, faults=faults, strikes=True, disks=("mixed", "slow", "crawl"))


def _clocks(random: Random) -> Options:
    """Wall clocks jump, leaders change, and processes pause."""
    options = _common(random, cut=random.random() < 0.5)
    faults = (*CRASHES, "power", *PARTITIONS, *SLOWNESS, "transfer", "transfer")
    return replace(options, faults=faults, wall_jumps=True, seconds=12.0)


def _full_disk(random: Random) -> Options:
    """Disks fill up and are freed again, or fail permanently."""
    options = _common(random, cut=random.random() < 0.5)
    return replace(options, faults=options.faults + ("full disk",) * 8 + ("failed disk",) * 2, seconds=10.0)


def _slow_disks(random: Random) -> Options:
    """Every write takes a second, even after the healing. All guarantees must still hold."""
    options = _common(random, cut=random.random() < 0.5)
    faults = ("crash", "crash the leader", "reset", "transfer")
    bounds = replace(options.bounds, entry_operations=100, entry_bytes=2_000, append_bytes=4_000)
    link_bytes = max(options.link_bytes, 4 * bounds.append_bytes)  # else a whole append may never find room
    options = replace(options, disks=("second",), disks_heal=False, strikes=False, bounds=bounds, link_bytes=link_bytes)
    return replace(options, faults=faults, operations_per_second=4.0, seconds=16.0)


def _lasting(random: Random, faults: tuple[str, ...], keep_entries: int = limits.LOG_KEEP_ENTRIES) -> Options:
    """The product's time-outs, good disks, and one fault."""
    bounds = Bounds(checkpoint_keys=10, overlay_keys=random.choice((40, 400)), keep_entries=keep_entries)
    return Options(
        voters=random.choice((3, 3, 5)), faults=faults, lasting=True, disks=("fast",), operations_per_second=6.0,
        seconds=13.0, sweep=2.0, bounds=bounds,
    )  # fmt: skip


def _hung_disk(random: Random) -> Options:
    """One disk hangs, and returns."""
    return _lasting(random, ("hung disk",), random.choice((5, limits.LOG_KEEP_ENTRIES)))


def _half_broken(random: Random) -> Options:
    """One process's links are slow, one-way, or lose large packets; or one link is cut."""
    return _lasting(random, ("slow links", "one way links", "narrow links", "cut one link"))


def _lame(random: Random) -> Options:
    """Disks hang and links degrade temporarily, in addition to the usual faults."""
    options = _common(random, cut=random.random() < 0.5)
    lame = ("hung disk", "hung disk", "slow links", "one way links", "narrow links")
    return replace(options, faults=options.faults + lame * 3, seconds=10.0)


def _members(random: Random) -> Options:
    """Hosts join and are removed through the cluster's record, while nodes crash and links break.

    Some of the clusters are destroyed.
    """
    options = _common(random, cut=random.random() < 0.6)
    faults = (*PARTITIONS, *CRASHES, "transfer", *("admit",) * 4, *("remove",) * 3, "rotate")
    bounds = replace(options.bounds, append_bytes=65_536, entry_bytes=2_000)  # a hierarchy does not fit into less
    return replace(
        options, voters=1, spares=6, faults=faults, faults_per_second=random.choice((0.7, 1.5)), bounds=bounds,
        operations_per_second=8.0, reconcilers=True, destroyed=random.random() < 0.3, seconds=30.0, healed=150.0,
        link_bytes=1 << 20, disks=("fast", "mixed"),
    )  # fmt: skip


def _joins(random: Random) -> Options:
    """Hosts join while a voter is down for longer than a generation waits for it, among other faults."""
    faults = (*PARTITIONS, *CRASHES, "transfer", "remove", "rotate", *("admit during outage",) * 16)
    return replace(
        _members(random), spares=5, faults=faults, faults_per_second=0.7, operations_per_second=2.0, seconds=40.0,
        sweep=4.0, destroyed=False,
    )  # fmt: skip


def _observers(random: Random) -> Options:
    """Voters and observers join, change their roles and are removed, while nodes crash and certificates are renewed."""
    faults = (*PARTITIONS, *CRASHES, "pause", "transfer", "admit", "remove", *("rotate",) * 3, *("role",) * 12)
    options = _members(random)
    timing = replace(options.timing, heartbeat=0.1, election_min=0.4, election_max=1.0, check_quorum=1.5)
    return replace(
        options, observers=True, spares=random.choice((3, 4, 4)), faults=faults, faults_per_second=1.5, seconds=8.0,
        operations_per_second=2.0, destroyed=random.random() < 0.1, sweep=4.0, compare=4.0, timing=timing,
        reconnect=random.choice((0.1, 0.3)),
    )  # fmt: skip


def _renewal(random: Random) -> Options:
    """Wall clocks jump by more than a certificate's life and back, and a renewal falls between the two jumps.

    This is either the only fault of the run or one among others.
    """
    if random.random() < 0.5:
        options = _lasting(random, ("wrong dates",))
    else:
        faults = (*PARTITIONS, *CRASHES, "transfer", *("wrong dates",) * 8)
        options = replace(_members(random), faults=faults, destroyed=False)
    return replace(
        options, voters=1, spares=random.choice((2, 2, 4)), reconcilers=True, dated=True, operations_per_second=4.0,
        seconds=16.0, sweep=2.0, healed=150.0,
    )  # fmt: skip


def _stops(random: Random) -> Options:
    """Two hosts, and sometimes three, are stopped in turn and at once. One of two gives up its vote before.

    A third of the runs have no other fault, and in a few the other hosts stand still for longer than a stop may take.
    The rest have crashes, broken links, full disks, renewals of the certificates and removals too.
    """
    options = replace(_members(random), dated=True, stops=True, operations_per_second=4.0, seconds=10.0, sweep=2.0)
    options = replace(options, spares=random.choice((1, 1, 1, 2)))
    if random.random() < 1 / 3:
        return replace(
            options, faults=STOPS, strikes=False, disks=("fast",), destroyed=False, timing=PROMPT_CHECKPOINTS
        )
    if random.random() < 0.05:
        return replace(options, faults=(FROZEN_STOP,), seconds=24.0, operations_per_second=1.0)
    faults = (
        *STOPS * 4,
        *PARTITIONS,
        *CRASHES,
        "power",
        "pause",
        "full disk",
        "transfer",
        "rotate",
        "rotate",
        "remove",
    )
    return replace(options, faults=faults, faults_per_second=random.choice((1.0, 3.0)))


def _objects(random: Random) -> Options:
    """The ready-made objects, briefly, through crashes, power cuts, partitions and snapshots."""
    options = _common(random, cut=random.random() < 0.7)
    faults = (*PARTITIONS, *CRASHES, "cut off the leader", "power", "power", "pause", "transfer")
    return replace(
        options, objects=True, faults=faults, faults_per_second=random.choice((1.0, 2.5)), operations_per_second=20.0,
        disks=("fast", "mixed", "mixed", "slow"), voters=random.choice((3, 3, 3, 3, 3, 5)), seconds=3.5, sweep=2.0,
        compare=2.0,
    )  # fmt: skip


def _batches(random: Random) -> Options:
    """Operations with an id per command, and repetitions of these ids, through crashes, partitions and snapshots."""
    options = _common(random, cut=random.random() < 0.7)
    bounds = replace(options.bounds, append_bytes=65_536, entry_bytes=2_000, ring=random.choice((20, 100, 1_000)))
    return replace(options, batches=True, bounds=bounds, link_bytes=1 << 20, seconds=6.0, sweep=2.0, compare=2.0)


def _quiet(random: Random) -> Options:
    """Few operations, whose checkpoints are put off, through crashes, power cuts, partitions and snapshots."""
    options = _common(random, cut=True)
    timing = replace(options.timing, quiet_checkpoint=random.choice((2.0, 60.0)))
    bounds = replace(options.bounds, keep_entries=random.choice((5, 20)), checkpoint_keys=1_000, overlay_keys=4_000)
    faults = (*PARTITIONS, *CRASHES, "power", "power", "transfer")
    return replace(options, timing=timing, bounds=bounds, faults=faults, operations_per_second=8.0, seconds=6.0)


def _slow_copy(random: Random) -> Options:
    """A member returns under load, a copy of the tables takes minutes, and the leader changes before and meanwhile.

    If the log was kept for the member, the healing is too short for a copy. Otherwise it is too short for two.
    """
    copy_seconds = random.uniform(130, 240)
    is_log_kept = random.random() < 0.5
    return Options(
        voters=3,
        faults=("transfer", "transfer", "reset"),
        faults_per_second=1 / 20,
        operations_per_second=1.0,
        seconds=70.0,
        copy_seconds=copy_seconds,
        heals_under_load=True,
        healed=60.0 if is_log_kept else 60.0 + copy_seconds,
        disks=("fast",),
        stretch=10.0,
        sweep=60.0,
        compare=60.0,
        timing=Timing(heartbeat=0.5, election_min=3.0, election_max=6.0, check_quorum=6.0, quiet_checkpoint=0.0),
        bounds=Bounds(keep_entries=2, absent_seconds=limits.LOG_ABSENT_SECONDS if is_log_kept else 20.0),
    )


def _distance(random: Random) -> Options:
    """Hosts are near and far, on lines that lose packets, while all usual faults happen and members come and go."""
    options = _common(random, cut=random.random() < 0.5)
    return replace(
        options,
        spares=1,
        distances=tuple(random.choice((0.0, 0.0, 0.015, 0.05, 0.14, 0.28)) for _ in range(options.voters + 1)),
        loss=random.choice((0.0, 0.01, 0.05)),
        faults=options.faults + ("membership",) * 3,
        faults_per_second=random.choice((0.3, 1.0)),
        operations_per_second=8.0,
        seconds=12.0,
    )


PROFILES: Final[dict[str, Callable[[Random], Options]]] = {
    "static": _static,
    "snapshot": _snapshot,
    "membership": _membership,
    "membership_snapshot": _membership_snapshot,
    "adversarial": _adversarial,
    "seven": _seven,
    "replaced": _replaced,
    "part": _part,
    "single": _single,
    "small": _small,
    "power": _power,
    "clocks": _clocks,
    "full_disk": _full_disk,
    "slow_disks": _slow_disks,
    "hung_disk": _hung_disk,
    "half_broken": _half_broken,
    "lame": _lame,
    "members": _members,
    "joins": _joins,
    "observers": _observers,
    "renewal": _renewal,
    "stops": _stops,
    "objects": _objects,
    "batches": _batches,
    "quiet": _quiet,
    "slow_copy": _slow_copy,
    "distance": _distance,
}


def options_of(profile: str, seed: int) -> Options:
    """Return the options of one run."""
    return PROFILES[profile](Random(f"{profile}/{seed}/options"))
