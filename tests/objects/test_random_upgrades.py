"""Random rolling upgrades of generated classes: each acknowledged write reads back whole, and the replicas are equal.

A value that passes between the versions is converted exactly once, or the call is refused before it changes anything.

`SEED=100 SCALE=50 ./run test -s tests/objects/test_random_upgrades.py` runs the 50 seeds from 100 on.
"""

import os
from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from raftcluster import Migration, RaftclusterError, Rejected
from raftcluster.errors import Incomplete, TryAgain
from raftcluster.objects import Dict, Queue, command
from raftcluster.testing import Cluster
from tests.objects.generated_classes import Changing, Sample, changing_type
from tests.objects.hosts import ObjectHost
from tests.support.helpers import SEED

pytestmark = pytest.mark.usefixtures("real_nodes")

SEEDS = range(SEED, SEED + int(os.environ.get("SCALE", "1")))
HOSTS = range(3)
PAIRS = 8
WRITES_PER_STEP = 30
KEYS = 6
PATIENT = 30.0


class VersionPair:
    """Two versions of one class, and what their object must hold."""

    def __init__(self, name: str, values: Changing) -> None:
        class Old(Dict[int, values.old], name=name): ...

        class New(Dict[int, values.new], name=name, version=2): ...

        class Newest(New, name=name, version=2):
            @command
            def wipe(self) -> None:
                for key in list(self.table):
                    self.table.delete(key)

        ObjectHost(Old, New)  # This raises if the change needs `upgrade=`.
        self.values = values
        self.old = Old
        self.new = New
        self.newest = Newest
        self.rows: dict[int, Sample] = {}


def pairs_of(random: Random) -> list[VersionPair]:
    pairs = []
    while len(pairs) < PAIRS:
        try:
            pairs.append(VersionPair(f"pair{len(pairs)}", changing_type(random, random.randrange(4))))
        except Rejected:
            continue
    return pairs


def refusal_of(call, *arguments) -> Rejected | TryAgain | None:
    try:
        call(*arguments)
    except (Rejected, TryAgain) as error:
        return error
    return None


def write(random: Random, cluster: Cluster, pair: VersionPair, *, is_migrated: bool) -> str:
    """Write a random row through a random version of the class, check the answer, and return the kind of the case."""
    number = random.choice(HOSTS)
    host = random.choice([cluster[number], cluster.worker(number)])
    key = random.randrange(KEYS)
    sample = pair.values.sample()
    is_old_caller = sample.is_old and random.random() < 0.4
    handle = (pair.old if is_old_caller else pair.new)(host, deadline=PATIENT)
    case = f"{'old' if is_old_caller else 'new'} caller {'after' if is_migrated else 'before'} the migration"
    error = refusal_of(handle.set, key, sample.old if is_old_caller else sample.new)
    if error is not None:
        assert error.code == "not-enabled"
        assert is_old_caller if is_migrated else not sample.is_old, f"{sample} was refused without need: {error}"
        return f"{case}, refused"
    # A value without any such record, as an empty list, replaces the row on purpose.
    if is_old_caller and key in pair.rows and "added" in repr(sample.new):
        assert not pair.rows[key].has_new_field, f"{sample.old} has reset a field of {pair.rows[key].new}"
    pair.rows[key] = sample
    return f"{case}, acknowledged"


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.slow
def test_acknowledged_writes_survive_random_rolling_upgrades(seed):
    print(f"SEED={seed}")
    random = Random(seed)
    pairs = pairs_of(random)
    lacks_wipe = random.choice(HOSTS)
    upgraded: set[int] = set()
    cases: Counter[str] = Counter()

    def program(number):
        if number not in upgraded:
            return [each.old for each in pairs]
        return [Migration(old=each.old(), new=each.new() if number == lacks_wipe else each.newest()) for each in pairs]

    with Cluster(len(HOSTS), *program(0), mail=False, replay=False) as cluster:
        while len(upgraded) < len(HOSTS):
            goes_back = bool(upgraded) and random.random() < 0.2
            number = random.choice([each for each in HOSTS if (each in upgraded) == goes_back])
            upgraded ^= {number}
            random.choice([cluster.stop, cluster.stop, cluster.kill])(number)
            cluster.start(number, *program(number))
            is_migrated = len(upgraded) == len(HOSTS)
            for _ in range(WRITES_PER_STEP * (2 if is_migrated else 1)):
                cases[write(random, cluster, random.choice(pairs), is_migrated=is_migrated)] += 1
            with pytest.raises(TryAgain, match="is not enabled"):
                random.choice(pairs).newest(cluster[number], deadline=PATIENT).wipe()

        for node in cluster:
            for pair in pairs:
                found = dict(pair.new(node, deadline=PATIENT).items())
                assert found == {key: sample.new for key, sample in pair.rows.items()}
    print(dict(sorted(cases.items())))


class VersionedContainers:
    """A dict and a queue in two versions. Each value has a number, to which `upgrade=` adds 1, if there is one."""

    def __init__(self, name: str, random: Random, *, is_converted: bool) -> None:
        self.values = random.choice(pairs_of(random)).values
        self.conversions = int(is_converted)
        self.samples: list[Sample] = []
        old_type = tuple[self.values.old, int]
        new_type = tuple[self.values.new, int]

        def convert(old):
            value, number = old
            return next(each.new for each in self.samples if each.old == value), number + 1

        convert.__annotations__ = {"old": old_type}
        upgrade = {1: convert} if is_converted else {}

        class OldRows(Dict[int, old_type], name=f"{name}_rows"): ...

        class NewRows(Dict[int, new_type], name=f"{name}_rows", version=2, upgrade=upgrade): ...

        class OldJobs(Queue[old_type], name=f"{name}_jobs"): ...

        class NewJobs(Queue[new_type], name=f"{name}_jobs", version=2, upgrade=upgrade): ...

        self.classes = {1: (OldRows, OldJobs), 2: (NewRows, NewJobs)}

    def try_call(self, random: Random, node, host, running: int) -> str:
        """Store a value through the running version, and make a random call for it through a random version."""
        sample = self.values.sample()
        while running == 1 and not sample.is_old:
            sample = self.values.sample()
        self.samples = [sample]
        right = {1: (sample.old, 0), 2: (sample.new, self.conversions)}
        stored, waiting = (each(node, deadline=PATIENT) for each in self.classes[running])
        stored[0] = right[running]
        job = waiting.put(right[running])

        caller = random.choice([1, 2])
        rows, jobs = (each(host, deadline=PATIENT) for each in self.classes[caller])
        calls = {
            "pop": lambda: rows.pop(0),
            "batch": lambda: pop_in_batch(rows),
            "get": lambda: jobs.get(wait=PATIENT).item,
            "setdefault": lambda: rows.setdefault(0, right[caller]),
            "write back": lambda: rows.set(0, rows[0]),
        }
        name = random.choice(list(calls))
        results = []
        refusal = refusal_of(lambda: results.append(calls[name]()))
        if refusal is not None:
            assert caller != running, refusal
            assert caller < running or self.conversions, f"{name} was refused without need: {refusal}"
            assert waiting.take().attempt == 1
        if refusal is not None or name == "write back":
            assert stored[0] == right[running], name
        else:
            assert results == [right[caller]], name
        assert jobs.acknowledge(job), "a call without values is never refused"
        return f"version {caller} at {running}, {'refused' if refusal else 'done'}"


def pop_in_batch(rows):
    batch = rows.pop.batch()
    batch.add(0)
    with suppress(Incomplete):
        batch.call()
    (outcome,) = batch.outcomes
    if isinstance(outcome, RaftclusterError):
        raise outcome
    return outcome


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.slow
def test_values_stay_intact_during_a_rolling_upgrade(seed):
    print(f"SEED={seed}")
    random = Random(seed)
    objects = [VersionedContainers(f"pair{number}", random, is_converted=number % 2 == 0) for number in range(4)]
    versions = [pair for each in objects for pair in zip(each.classes[1], each.classes[2], strict=True)]
    migrations = [Migration(old=old(), new=new()) for old, new in versions]
    cases: Counter[str] = Counter()
    with Cluster(2, *(old for old, _ in versions), mail=False, replay=False) as cluster:
        for number, program, running in [(0, migrations, 1), (1, migrations, 2), (0, [new for _, new in versions], 2)]:
            cluster.stop(number)
            cluster.start(number, *program)
            for _ in range(2 * WRITES_PER_STEP):
                host = random.choice([*cluster, cluster.worker(0), cluster.worker(1)])
                cases[random.choice(objects).try_call(random, cluster[0], host, running)] += 1
    print(dict(sorted(cases.items())))
