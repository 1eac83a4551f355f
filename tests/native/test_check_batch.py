"""`CheckBatch` and `GreylistMachine.apply` give equal results and rows for seeded checks.

Some of the checks and some of the rows are damaged.
"""

import logging
import os
from collections import Counter
from random import Random

import pytest

from raftcluster import codec
from raftcluster.consensus import operations
from raftcluster.consensus.applier import Applier
from raftcluster.mail.greylist.machine import batch, check, clients, record, rules
from raftcluster.storage.tables import LmdbTableStore
from tests.native.built import built_extension
from tests.native.settings import draw_changes
from tests.support.helpers import SEED, eventually
from tests.support.program import FEATURE_OF, all_machines

pytestmark = pytest.mark.slow

SCALE = int(os.environ.get("SCALE", "1"))
NODES = [b"node-one", b"node-two", b"another\0"]
PAUSES_MS = [0, 1, 1_000, 30_000, 60_000, 180_000, 3_600_000]
FLAGS = {check.NULL_SENDER: 0.1, check.HASHED: 0.1, check.CLIENT: 0.2, check.ANSWERED: 0.01, check.ALIASED: 0.8}


def damaged(data, chance):
    """Return the data with a byte changed, added or removed, or cut short."""
    at = chance.choice([24, 25, 32, len(data) - 1, chance.randrange(len(data) + 1)])
    byte = bytes([chance.choice([0, 1, 2, 17, 255, chance.randrange(256)])])
    return data[:at] + chance.choice([byte + data[at + 1 :]] * 3 + [byte + data[at:], data[at + 1 :], b""])


class Node:
    """An applier over real tables. `taken` counts the checks that went through the batch, by their outcome."""

    def __init__(self, path, has_batch):
        machines = [each for each in all_machines() if each.name in ("cluster", "greylist")]
        self.store, self.taken = LmdbTableStore(path), Counter()
        self.applier = Applier(machines, self.store, 300, 0)
        self.overlay, greylist = self.applier.overlay, next(each for each in machines if each.name == "greylist")
        apply_many = greylist.apply_many

        def counted(*arguments):
            results = apply_many(*arguments) if has_batch else []
            self.taken.update(result[:2] for result in results)
            return results

        greylist.apply_many = counted

    def put(self, machine, table, key, value):
        self.overlay.begin()
        self.overlay.view(machine, [table]).put(table, key, value)
        self.overlay.commit()

    def checkpoint(self, index):
        """Start a checkpoint, or finish the one in progress."""
        if self.overlay.frozen:
            eventually(lambda: self.done)
            self.overlay.release()
        else:
            self.done = []
            self.store.checkpoint(self.overlay.freeze(index, b"anchor"), self.done.append)

    def rows(self):
        return {table: self.overlay.scan(table, limit=10**7) for table in self.applier.table_names}


def triplet(number):
    return rules.pack_triplet(b"192.0.%d.0/24" % (number % 90), b"sender%d@example.com" % number, b"box@example.org")


def new_check(chance, revision, newest):
    """Return a check of a recent triplet, which shares aliases with its neighbors."""
    number = newest - int(chance.expovariate(1 / 40))
    flags = sum(flag for flag, share in FLAGS.items() if chance.random() < share)
    rest = clients.client_key(rules.network_in(triplet(number))) if flags & check.HASHED else triplet(number)
    if flags & check.ALIASED:
        flags |= chance.choice([0] * 6 + [check.REPEATED, check.ACCESS_LINE, check.REPEATED | check.ACCESS_LINE])
        kinds = [
            (b"a", b"attempt %d" % (number // 2), 0.8),
            (b"a", b"pool %d" % (number // 3), 0.2),
            (b"s", b"sender %d" % (number // 5), 0.6),
            (b"s", b"attempt %d" % (number // 2), 0.01),
            (b"f", triplet(number - chance.randrange(3)), 0.1),
            (b"c", triplet(number - 50), 0.2),
            (b"v", triplet(number), 0.05),
            (b"x", triplet(number - 1), 0.01),
        ]
        aliases = [kind + rules.key_of(name) for kind, name, share in kinds if chance.random() < share]
        chance.shuffle(aliases)
        rest += b"".join(aliases) + bytes([17 * len(aliases)])
    return check.HEAD.pack(revision, rules.key_of(triplet(number)), chance.choice(NODES), flags) + rest


def new_command(chance, revision, newest):
    lot = chance.random()
    if lot < 0.001:
        return ["configure", draw_changes(chance, 4), "", "", None, ""]
    if lot < 0.003:
        named = {"client": f"192.0.{newest % 90}.1", "sender": f"sender{newest}@example.com"}
        return ["forget", named | chance.choice([{}, {"recipient": "box@example.org"}]), "", "", ""]
    made = new_check(chance, revision, newest)
    return damaged(made, chance) if lot < 0.05 else made


def odd_row(chance, node, newest, now):
    """A damaged row of a recent check, or a record at its limits."""
    key = rules.key_of(triplet(newest - 1))
    if chance.random() < 0.3:
        counters = tuple((b"%08d" % at, 1, 1) for at in range(chance.choice([1, 253, 254])))
        counters += ((NODES[0], record.COUNT_MAX, record.COUNT_MAX),)
        return "records", key, record.Record(now, now, now + 10**7, chance.random() < 0.5, counters, b"").pack()
    table, key = chance.choice(
        [
            ("records", key),
            ("aliases", rules.key_of(b"attempt %d" % (newest // 2 - 1))),
            ("clients", clients.client_key(rules.network_in(triplet(newest)))),
        ]
    )
    return table, key, damaged(node.overlay.get(f"greylist.{table}", key) or bytes(16), chance)


@pytest.mark.parametrize("seed", range(SEED, SEED + 4 * SCALE))
def test_batch_gives_the_same_results_and_rows_as_single_checks(seed, tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.CRITICAL, "raftcluster.engine")
    monkeypatch.setattr(batch, "CheckBatch", built_extension().CheckBatch)
    nodes = ours, plain = Node(tmp_path / "batch", True), Node(tmp_path / "single", False)
    chance, now, newest, commands = Random(seed), 1_750_000_000_000, 1_000, 0
    for index in range(2, 300):
        if index == 20:
            for node in nodes:
                node.put("cluster", "facts", b"enabled", codec.pack(sorted(set(FEATURE_OF.values()))))
        if seed % 2 and chance.random() < 0.1:
            row = odd_row(chance, plain, newest, now)
            for node in nodes:
                node.put("greylist", *row)
        settings = plain.overlay.get("greylist.settings", b"current")
        revision, packed = codec.unpack(settings)[0] if settings else 0, []
        for _ in range(chance.randint(1, 3)):
            newest += chance.randrange(8)
            made = [new_command(chance, revision, newest) for _ in range(chance.randint(1, 30))]
            packed.append(codec.pack(["greylist", chance.randbytes(16), index, made]))
            commands += len(made)
        entry = (operations.REGULAR + operations.encode_entry(now, packed), index, 1)
        assert ours.applier.apply(entry) == plain.applier.apply(entry), index
        assert ours.overlay.keys == plain.overlay.keys, index
        now += chance.choice(PAUSES_MS) * (500 if chance.random() < 0.05 else 1)
        if index % 25 == 0:
            assert ours.rows() == plain.rows(), index
        if chance.random() < 0.1:
            for node in nodes:
                node.checkpoint(index)
    assert ours.rows() == plain.rows()
    for node in nodes:
        node.store.close()
    print(commands, ours.taken)
    assert ours.taken.total() > 0.7 * commands
    ways = {check.DEFERRED, check.PASSED, check.KNOWN_SENDER, check.ANSWER}
    assert {outcome[0] for outcome in ours.taken} >= ways
