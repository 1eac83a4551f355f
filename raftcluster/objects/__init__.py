"""Replicated objects: classes whose tables are the same on every node, and whose commands change them everywhere.

    import tempfile
    import raftcluster
    from raftcluster.objects import Replicated, Table, command

    class Visits(Replicated, name="visits"):
        pages = Table(int)

        @command
        def count(self, page: str) -> int:
            self.pages[page] = self.pages.get(page, 0) + 1
            return self.pages[page]

    with tempfile.TemporaryDirectory() as path:
        raftcluster.init(path, cluster="site", node="web1", listen="127.0.0.1:9777", mail=False)
        with raftcluster.Node.open(path, machines=[Visits()]) as node:
            print(Visits(node).count("/"))

The package is built on `StateMachine`. To find your way around, follow one call:

1. `replicated`, `methods` and `table` define what an application declares: the class, its commands and reads, and its
   tables. `decorator_order` refuses a decorator that hides a command.
2. `handle` encodes a call with `encoding`. It proposes commands to the cluster, and sends reads to the node's `api`.
3. `definition` executes the call in the node. A command must first be enabled in the `catalog`. On its way to the log
   it passes through `screening`, where `fit` checks that another version of the class would not alter its arguments.
   `switch_guard` preserves that guarantee if the next version takes over in the meantime.
4. The method accesses its tables through a `context`. `table_type`, `key_type` and `keys` convert keys and values, and
   `rows` stores them. `recorded_defaults` completes old rows, and `round_trips` refuses a value that would come back
   changed. `ordered_sets`, `safe_calls` and `copies` see that the command does the same everywhere, and loses nothing.

A `batch` holds many calls of one command. `batch_sender` sends them in parts, each as one `batch_command`.

`merged_tables` brings rows along when their host joins another cluster, and `row_history` makes each change count once.

`succession` rejects a new version of a class that would lose data, using `type_changes` and `defaults`. `upkeep` does a
node's background work. `watch` provides the iterators over changes, which read from a `change_cursor`, and
`async_methods` provides the asyncio method names. The ready-made objects are in `containers`, `queue` and `rate_limit`,
and `naming` creates several objects from one class. `text_enums` makes the commands that release 0.2 stored give the
same results as they did then.
"""

from raftcluster.internal.waiting.cursors import FellBehind
from raftcluster.objects.batch import CallBatch
from raftcluster.objects.containers import Counter, Dict, Set
from raftcluster.objects.encoding import StoredAs
from raftcluster.objects.merge_decorators import merges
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
    "merges",
    "named",
    "read",
]
