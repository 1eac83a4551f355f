"""Seeded commands over real tables, printed line by line: `python -m tests.native.commands FIRST_SEED SEEDS ROWS WAY`.

Some of the checks are malformed. With the ROWS `sound`, some records are at their limits. With `damaged`, there are
also rows that no command would store, and cluster times at the limits of integers. The WAY is `batch`, or `single` to
keep the checks from `apply_many`. The output must not depend on the way, nor on the C extension. With sound rows, it is
also that of release 1.0, under which this module runs, too.
"""

import logging
import sys
import tempfile
import threading
from pathlib import Path
from random import Random

from raftcluster import codec
from raftcluster.consensus import operations
from raftcluster.consensus.applier import Applier
from raftcluster.internal import limits
from raftcluster.mail.greylist.machine import check, clients, record, rules
from raftcluster.storage.tables import LmdbTableStore
from tests.native.settings import draw_changes
from tests.support.helpers import memory
from tests.support.program import FEATURE_OF, all_machines

LIMITS = [limit + beside for limit in (2**32, 2**56, 2**62, 2**63) for beside in (-1, 0, 1)] + [0, 1, 2**64 - 1]
NODES = [b"node-one", b"node-two", b"another\0"]
PAUSES_MS = [0, 1, 1_000, 30_000, 60_000, 180_000, 3_600_000]
FLAGS = {check.NULL_SENDER: 0.1, check.HASHED: 0.1, check.CLIENT: 0.2, check.ANSWERED: 0.01, check.ALIASED: 0.8}


def damaged(data, chance):
    """Return the data with a byte changed, added or removed, or cut short."""
    at = chance.choice([24, 25, 32, len(data) - 1, chance.randrange(len(data) + 1)])
    byte = bytes([chance.choice([0, 1, 2, 17, 255, chance.randrange(256)])])
    return data[:at] + chance.choice([byte + data[at + 1 :]] * 3 + [byte + data[at:], data[at + 1 :], b""])


class Node:
    """An applier over real tables. `batched` counts the checks that `apply_many` has taken."""

    def __init__(self, path, has_batch):
        machines = [each for each in all_machines() if each.name in ("cluster", "greylist")]
        self.store, self.batched = LmdbTableStore(path), 0
        self.applier = Applier(machines, self.store, 300, 0)
        self.overlay, greylist = self.applier.overlay, next(each for each in machines if each.name == "greylist")
        apply_many = greylist.apply_many

        def counted(*arguments):
            results = apply_many(*arguments) if has_batch else []
            self.batched += len(results)
            return results

        greylist.apply_many = counted

    def put(self, machine, table, key, value):
        self.overlay.begin()
        self.overlay.view(machine, [table]).put(table, key, value)
        self.overlay.commit()

    def checkpoint(self, index):
        """Start a checkpoint, or finish the one in progress."""
        if self.overlay.frozen:
            assert self.done.wait(60)
            self.overlay.release()
        else:
            self.done = threading.Event()
            self.store.checkpoint(self.overlay.freeze(index, b"anchor"), lambda _: self.done.set())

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
    if lot < 0.0003:
        return ["configure", {"training": chance.random() < 0.7}, "", "", None, ""]
    if lot < 0.001:
        return ["configure", draw_changes(chance, 4), "", "", None, ""]
    if lot < 0.003:
        named = {"client": f"192.0.{newest % 90}.1", "sender": f"sender{newest}@example.com"}
        return ["forget", named | chance.choice([{}, {"recipient": "box@example.org"}]), "", "", ""]
    made = new_check(chance, revision, newest)
    return damaged(made, chance) if lot < 0.05 else made


def record_at_limits(chance, newest, now):
    """A record of a recent check, whose counters are full."""
    counters = tuple((b"%08d" % at, 1, 1) for at in range(chance.choice([1, 253, 254])))
    counters += ((NODES[0], record.COUNT_MAX - chance.randrange(2), record.COUNT_MAX - chance.randrange(2)),)
    row = record.Record(now, now, now + 10**7, chance.random() < 0.5, counters, b"").pack()
    return "records", rules.key_of(triplet(newest - 1)), row


def damaged_row(chance, node, newest, now):
    """A row of a recent check with a time at the limits of integers, or with any other damage."""
    key = rules.key_of(triplet(newest - 1))
    if chance.random() < 0.5:
        first, expires = (chance.choice([now, now + 10**7, chance.choice(LIMITS)]) for _ in range(2))
        return "records", key, record.Record(first, now, expires, chance.random() < 0.3, (), b"").pack()
    table, key = chance.choice(
        [
            ("records", key),
            ("aliases", rules.key_of(b"attempt %d" % (newest // 2 - 1))),
            ("clients", clients.client_key(rules.network_in(triplet(newest)))),
        ]
    )
    return table, key, damaged(node.overlay.get(f"greylist.{table}", key) or bytes(16), chance)


def run_scenario(seed, node, has_damage):
    chance, now, newest, commands = Random(seed), 1_750_000_000_000, 1_000, 0
    for index in range(2, 300):
        if index == 20:
            node.put("cluster", "facts", b"enabled", codec.pack(sorted(set(FEATURE_OF.values()))))
        if chance.random() < 0.05:
            node.put("greylist", *record_at_limits(chance, newest, now))
        if has_damage and chance.random() < 0.3:
            node.put("greylist", *damaged_row(chance, node, newest, now))
        settings = node.overlay.get("greylist.settings", b"current")
        revision, packed = codec.unpack(settings)[0] if settings else 0, []
        for _ in range(chance.randint(1, 3)):
            newest += chance.randrange(8)
            made = [new_command(chance, revision, newest) for _ in range(chance.randint(1, 30))]
            packed.append(codec.pack(["greylist", chance.randbytes(16), index, made]))
            commands += len(made)
        late = [limits.TIME_MS - 10**10, limits.TIME_MS - 1, limits.TIME_MS, 2**62, 2**63]
        time = late[index - 300] if has_damage and index >= 300 - len(late) else now
        answers, _ = node.applier.apply((operations.REGULAR + operations.encode_entry(time, packed), index, 1))
        for _, results in answers:
            for kind, *values in results:
                print("result", kind, *(each.hex() if type(each) is bytes else ascii(each) for each in values))
        print("keys", node.overlay.keys)
        now += chance.choice(PAUSES_MS) * (500 if chance.random() < 0.05 else 1)
        if index % 25 == 24:
            for table, rows in node.rows().items():
                for key, value in rows if table.startswith("greylist.") else ():
                    print("row", table, key.hex(), value.hex())
        if chance.random() < 0.1:
            node.checkpoint(index)
    return commands


if __name__ == "__main__":
    first, seeds, rows, way = sys.argv[1:]
    logging.disable()
    for seed in range(int(first), int(first) + int(seeds)):
        print("seed", seed)
        with tempfile.TemporaryDirectory(dir=memory()) as folder:
            node = Node(Path(folder, "tables"), way == "batch")
            commands = run_scenario(seed, node, rows == "damaged")
            node.store.close()
        assert way == "single" or node.batched > commands / 3, "the checks have not gone through `apply_many`"
