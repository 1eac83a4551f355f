"""Random rolling upgrades of generated classes: each acknowledged write reads back whole, and the replicas are equal.

`SEED=100 SCALE=50 ./run test -s tests/objects/test_random_upgrades.py` runs the 50 seeds from 100 on.
"""

from __future__ import annotations

import os
from collections import Counter
from random import Random

import pytest

from raftcluster import Migration, Rejected
from raftcluster.objects import Dict, command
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


class Pair:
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


def pairs_of(random: Random) -> list[Pair]:
    pairs = []
    while len(pairs) < PAIRS:
        try:
            pairs.append(Pair(f"pair{len(pairs)}", changing_type(random, random.randrange(4))))
        except Rejected:
            continue
    return pairs


def refusal_of(call, *arguments) -> Rejected | None:
    try:
        call(*arguments)
    except Rejected as error:
        return error
    return None


def write(random: Random, cluster: Cluster, pair: Pair, *, is_migrated: bool) -> str:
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


@pytest.mark.parametrize("seed", SEEDS)
def test_every_acknowledged_write_reads_back_whole(seed):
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
            with pytest.raises(Rejected, match="is not enabled"):
                random.choice(pairs).newest(cluster[number], deadline=PATIENT).wipe()

        for node in cluster:
            for pair in pairs:
                found = dict(pair.new(node, deadline=PATIENT).items())
                assert found == {key: sample.new for key, sample in pair.rows.items()}
    print(dict(sorted(cases.items())))
