"""Replicated objects are classes whose tables are the same on every node, and whose commands change them everywhere.

    class Visits(Replicated, name="visits"):
        pages = Table(int)

        @command
        def count(self, page: str) -> int:
            self.pages[page] = self.pages.get(page, 0) + 1
            return self.pages[page]

    node = Node.open(directory, machines=[Visits()])
    Visits(node).count("/")

The package is a layer on `StateMachine`. To read it, follow one call:

1. `replicated`, `methods` and `table` have what a program declares: the class, its commands and reads, and its tables.
2. `handle` encodes a call with `encoding`. It proposes a command to the cluster, and sends a read to the node's `api`.
3. `definition` executes the call in the node. A command must first be enabled in the `catalog`. On its way to the
   log it passes the `screening`, where `fit` checks that another version of the class would not change its arguments.
   The `switch_guard` keeps that true if the next version takes over meanwhile.
4. The method uses its tables through a `context`. `table_type`, `key_type` and `keys` convert keys and values, and
   `rows` stores them.

A `batch` has many calls of one command. The `batch_sender` sends them in parts, each as one `batch_command`, and the
node's `batch_gate` enables their feature.

`succession` refuses a next version of a class that would lose data, with `type_changes` and `defaults`.
`upkeep` is a node's background work. `watch` has the iterators over changes, which read from a `change_cursor`, and
`twins` has the spelling for asyncio. The ready-made objects are in `containers`, `queue` and `rate_limit`, and
`naming` makes several objects of one class. `text_enums` keeps commands with a `StrEnum` equal to release 0.2 during
an upgrade.
"""

from raftcluster.internal.waiting.cursors import FellBehind
from raftcluster.objects.batch import CallBatch
from raftcluster.objects.containers import Counter, Dict, Set
from raftcluster.objects.encoding import StoredAs
from raftcluster.objects.methods import BoundMethod, command, read
from raftcluster.objects.naming import named
from raftcluster.objects.queue import DeadLetter, Delivery, Queue, QueueFull
from raftcluster.objects.random_numbers import Random
from raftcluster.objects.rate_limit import RateExceeded, RateLimit
from raftcluster.objects.replicated import Replicated
from raftcluster.objects.table import BoundTable, NoSuchKey, Table
from raftcluster.objects.watch import AsyncWatch, Change, Watch

__all__ = [
    "AsyncWatch",
    "BoundMethod",
    "BoundTable",
    "CallBatch",
    "Change",
    "Counter",
    "DeadLetter",
    "Delivery",
    "Dict",
    "FellBehind",
    "NoSuchKey",
    "Queue",
    "QueueFull",
    "Random",
    "RateExceeded",
    "RateLimit",
    "Replicated",
    "Set",
    "StoredAs",
    "Table",
    "Watch",
    "command",
    "named",
    "read",
]
