"""Recorder of the logs of replicated objects, with the results and tables that a release makes of them.

`record` runs it under that release. The commands are those that handles and the node itself send while every command of
the `objects.modules` is called. Each object gets a second log, which has nonsense before each command, and a third, in
which the commands are pinned to a schema. In a fourth, they come in bursts, which travel as columns. A log is kept if
it executes code or gets a rejection that no log of an earlier release does.
"""

import logging
import sys
from contextlib import suppress
from decimal import Decimal
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from raftcluster import Node
from raftcluster.codec import pack, unpack
from raftcluster.errors import Incomplete
from raftcluster.internal.machines.call_columns import LEAST_CALLS, CallColumns
from raftcluster.testing import Cluster
from tests.released import later_objects, objects
from tests.released.later_objects import DAYS, Holidays, Letters, Stock
from tests.released.objects import ENTRY, Blocked, Jobs, Ledger, Sent, Users, Visits, rejection
from tests.released.recorder import PAUSES_MS, SEED, Commands, Log, covering, entry, spoilt, to_log, with_features
from tests.released.releases import NEWEST, before
from tests.released.replay import FIRST_INDEX, load, save
from tests.support.program import all_machines

NONSENSE = 6
"""The number of spoilt copies of each command."""


def with_objects(release: str) -> list[Any]:
    """Return the built-in state machines and the objects of a program for this release."""
    return [*all_machines(), *objects.machines(release)]


def _call_every_command(node: Node) -> None:
    with Ledger(node).entries.watch():
        objects.fill(node, "anna")
        objects.check(node, "anna")
    Ledger(node).book("bert", ENTRY, ttl=5)
    rejection(Ledger(node).book, "bert", ENTRY, ttl=-1)
    rejection(Ledger(node).book, "b" * 600, ENTRY)
    Ledger(node).withdraw("bert", Decimal(1))

    users = Users(node)
    users.update({"bert": ENTRY, "cleo": ENTRY}, ttl=5)
    for name in ("bert", "dora"):
        users.setdefault(name, ENTRY, ttl=5)
        users.compare_and_set(name, None, ENTRY)
        users.compare_and_set(name, ENTRY, ENTRY, ttl=60)
    for _ in range(2):
        users.pop("cleo")
        users.delete("dora")
        Blocked(node).add("bert", ttl=5)
        Blocked(node).discard("anna")
        Visits(node).reset("anna")
        rejection(Visits(node).add, 2**63 - 1)

    jobs = Jobs(node)
    number = jobs.put("again")
    rejection(jobs.put, "too many", bound=1)
    rejection(jobs.take, lifetime=-1)
    jobs.take(lifetime=5)
    for attempt in (1, 9):
        jobs.postpone(number, attempt, 0)
    jobs.take(lifetime=5)
    for _ in range(2):
        jobs.acknowledge(number)
    jobs.put("never acknowledged")
    jobs.take(lifetime=5)

    for count in (1, 2, 3, -1):
        rejection(Sent(node).take, "bert", count, limit=3, seconds=5)
    Sent(node).reset("anna")
    for each in (Users, Blocked, Visits):
        each(node).clear()
    users.set("emil", ENTRY, ttl=5)


def _call_every_later_command(node: Node) -> None:
    later_objects.fill(node, "anna")
    later_objects.check(node, "anna")

    Holidays(node).update([("bert", DAYS[0])], ttl=5)
    rejection(Holidays(node).remove, ("anna", DAYS[0]))
    for _ in range(2):
        rejection(Holidays(node).pop)

    batch = Stock(node).add.batch()
    batch.add()
    for amount in (2**63 - 1, 2**63 - 1, -1):
        batch.add(amount, key="large")
    with suppress(Incomplete):  # The counter overflows.
        batch.call()

    letters = Letters(node)
    for wrong in ({"delay": -1}, {"max_attempts": 0}, {"bound": 0}):
        rejection(letters.schedule, "refused", **wrong)
    number = letters.schedule("twice", max_attempts=2, priority=-1)
    fail_now = partial(letters.fail, delay=0.0)
    for attempt, end in enumerate((letters.give_back, fail_now, fail_now), 1):
        letters.retry(number)
        letters.take(lifetime=60)
        for _ in range(2):
            end(number, attempt)
    for _ in range(2):
        letters.discard(number)
    letters.clear()
    letters.schedule("its taker dies", max_attempts=1)
    letters.take(lifetime=5)
    letters.schedule("soon", delay=5)


def _applied() -> dict[str, Commands]:
    """Return the commands that each object applies in a real node."""
    found: dict[str, Commands] = {}
    modules = objects.modules(NEWEST)
    classes = [kind for module in modules for kind in module.CLASSES]
    with pytest.MonkeyPatch.context() as patch:
        for kind in classes:

            def apply(self: Any, command: Any, tables: Any, time: int, real: Any = kind.apply) -> Any:
                found.setdefault(self.name, []).append((time, unpack(pack(command))))
                return real(self, command, tables, time)

            patch.setattr(kind, "apply", apply)
        with Cluster(1, *classes) as cluster:
            _call_every_command(cluster[0])
            _call_every_later_command(cluster[0])
            for module in modules:
                if module not in (objects, later_objects):  # In the others, these two call every command.
                    module.fill(cluster[0], "anna")
                    module.check(cluster[0], "anna")
    return found


def _of_handles(commands: Commands) -> Commands:
    """Return those that a program has called. The names of the node's own commands begin with a dot."""
    return [(time, command) for time, command in commands if not command[0].startswith(".")]


def _repeated(commands: Commands) -> Commands:
    """Return the commands, and after each of several pauses those of handles again, and a sweep of expired rows."""
    again = [*(command for _, command in _of_handles(commands)), [".sweep", None]]
    again += [[".sweep", path] for path in ("former", "entries", "entries.former")]  # As for a class with `dropped=`.
    end = commands[-1][0]
    return commands + [(end + pause, command) for pause in PAUSES_MS for command in again]


def _with_nonsense(commands: Commands, random: Random) -> Commands:
    """Return the commands with spoilt copies before those of handles. A false announcement would stop the node."""
    found: Commands = []
    for each in commands:
        for time, command in _of_handles([each]) * NONSENSE:
            found.append((time, spoilt(command, random)))
        found.append(each)
    return found


def _pinned(name: str, schema: int, commands: Commands) -> Log:
    """Return a log that has each command of a handle with three pins: for another schema, malformed, for `schema`."""
    entries = []
    for index, (time, command) in enumerate(commands, FIRST_INDEX):
        operations = [[command]]
        if _of_handles([(time, command)]):
            substitute = [command[0], None]
            places = ([1, schema + 1, substitute], [2, schema + 1, substitute], [1, schema, substitute])
            operations = [[[".pin", [place]], command] for place in places]
        packed = [pack([name, index.to_bytes(8) + n.to_bytes(8), index, each]) for n, each in enumerate(operations)]
        entries.append(entry(time, packed))
    return name, entries


def _in_bursts(name: str, commands: Commands, random: Random) -> Log:
    """Return a log that has each call of a handle many times in columns, after a spoilt copy of these columns."""
    entries = []
    for index, (time, command) in enumerate(commands, FIRST_INDEX):
        operations = [[command]]
        if _of_handles([(time, command)]) and (columns := CallColumns.of([command] * LEAST_CALLS)):
            operations = [spoilt(columns.to_plain(), random), columns.to_plain()]
        packed = [pack([name, index.to_bytes(8) + n.to_bytes(8), index, each]) for n, each in enumerate(operations)]
        entries.append(entry(time, packed))
    return name, entries


def record(file: Path) -> None:
    """Write the logs that are kept to `file`."""
    logging.disable()  # Some commands make an object fail, which is a result, too.
    random = Random(SEED)
    recordings = []
    make = partial(with_objects, NEWEST)
    schemas = {each.name: each.schema for each in make()}
    applied = _applied()
    earlier = [each for release in before(NEWEST) for each in load(release, file.name)]
    covered = set().union(*(covering(make, each.machine, each.entries)[1] for each in earlier))
    for name, commands in sorted(applied.items()):
        logs = (
            to_log(name, _repeated(commands)),
            to_log(name, _with_nonsense(commands, random)),
            _pinned(name, schemas[name], commands),
            _in_bursts(name, commands, random),
        )
        for log in logs:
            recording, reached = covering(make, *with_features(log))
            if reached - covered or name not in {each.machine for each in earlier}:
                recordings.append(recording)
    save(file, recordings)


if __name__ == "__main__":
    record(Path(sys.argv[1]))
