"""Helpers that put a cluster under load, and make the tables of one node diverge."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import lmdb

from raftcluster import Node
from raftcluster.codec import Value
from raftcluster.machine import Tables

RECORDS = "greylist.records"
CHECKS_PER_SECOND = 500
WORKERS = 40


def check(node: Node, number: int) -> None:
    node.greylist.check(client=f"192.0.{number % 200}.7", sender=f"s{number}@example.net", recipient="r@example.org")


def rewrite_first_row(path: Path, table: str, change: Callable[[bytes, bytes], bytes | None]) -> bytes:
    """Replace the table's first row on a stopped node, or delete it if `change` returns None. Return its key."""
    env = lmdb.open(str(path / "tables"), max_dbs=64)
    try:
        with env.begin(write=True) as transaction:
            database = env.open_db(table.encode(), txn=transaction)
            cursor = transaction.cursor(database)
            assert cursor.first()
            key, value = cursor.item()
            new = change(key, value)
            if new is None:
                transaction.delete(key, db=database)
            else:
                transaction.put(key, new, db=database)
            return key
    finally:
        env.close()


@contextmanager
def load(nodes: list[Node], seed: int) -> Iterator[list[int]]:
    """Make about `CHECKS_PER_SECOND` checks a second, half of them of known triplets, and change the configuration.

    Yield a list that grows by one item for each check that is answered.
    """
    answered: list[int] = []
    stop = threading.Event()

    def work(worker: int) -> None:
        choice = Random(seed + worker)
        while not stop.wait(WORKERS / CHECKS_PER_SECOND):
            check(choice.choice(nodes), choice.randrange(len(answered) + 100))
            answered.append(worker)
            if choice.random() < 0.01:
                choice.choice(nodes).config.set(f"load/{choice.randrange(50)}", len(answered), deadline=60.0)

    workers = [threading.Thread(target=work, args=(number,)) for number in range(WORKERS)]
    for worker in workers:
        worker.start()
    try:
        yield answered
    finally:
        stop.set()
        for worker in workers:
            worker.join()


def flip_bit(value: bytes, at: int) -> bytes:
    return value[:at] + bytes([value[at] ^ 1]) + value[at + 1 :]


class NondeterministicMachine:
    """Writes a different value on the nodes where `odd` is set."""

    name, schema, tables = "own", 1, ("rows",)

    def __init__(self) -> None:
        self.odd = False

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        tables.put("rows", command.encode(), b"odd" if self.odd else b"common")
        return None

    def tick(self, tables: Tables, time: int) -> None: ...
