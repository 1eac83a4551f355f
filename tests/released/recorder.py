"""Recorder of a release's logs, with the results and tables that it makes of them. `record` runs it under that release.

The candidates are `scenarios`, the commands of the release's unit tests, the same commands with nonsense among them,
the release's fuzz corpus, and seeded input to its fuzzers. Each log begins with all features enabled, and goes on until
everything has expired. A log is kept if it executes code or gets a rejection that no other log does, those of earlier
releases included.
"""

import logging
import os
import re
import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module
from itertools import takewhile
from pathlib import Path
from random import Random
from typing import Any

import pytest

from raftcluster.codec import pack, unpack
from raftcluster.consensus.applier import Applier
from raftcluster.consensus.operations import Operation, encode_operation
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.internal.host import ChosenId
from tests.long.fuzz.commands import Make
from tests.long.fuzz.source import Source
from tests.long.fuzz.surfaces.cluster import FOUNDER, GENESIS
from tests.released import objects
from tests.released.releases import NEWEST, before
from tests.released.replay import FIRST_INDEX, Recording, load, replay, save, traced
from tests.released.scenarios import OF_ADDITIONS, SCENARIOS, Entries, OperationOf
from tests.support.program import FEATURES, all_machines

OF_MACHINES = re.compile(r"\b(Cluster|Config|Greylist|Lease|Lists|Notifications|Quarantine)Machine\b|cluster_log")
"""Text of a test file that applies commands."""
NO_UNIT_TESTS = {"e2e", "integration", "long", "native", "released", "simulation"}
SEED = 1
LOG_ENTRIES, LOG_BYTES = 120, 500_000
COMPRESSED_BYTES = 20_000
"""Of one log: large random values would fill the repository."""
FUZZED = 30
"""Seeded logs per machine."""
PAUSES_MS = (1_000, 3_600_000, 3 * 86_400_000, 40 * 86_400_000, 400 * 86_400_000)

Log = tuple[str, list[bytes]]
Commands = list[tuple[int, Any]]
"""Cluster time and command."""


def entry(time: int, operations: list[bytes]) -> bytes:
    return b"\0" + min(time, 2**64 - 1).to_bytes(8) + pack(operations)


def with_features(log: Log) -> Log:
    """The log with a first entry that founds a cluster, unless it does so itself, and enables all features."""
    machine, (first, *rest) = log
    operations = unpack(first[9:], limit_bytes=len(first))
    commands = [GENESIS, ["report", FOUNDER[0], FOUNDER[-1], list(FEATURES)]]
    enabling = [pack(["cluster", 16 * b"\xff", FIRST_INDEX, commands])]
    operations = operations + enabling if machine == "cluster" else enabling + operations
    return machine, [first[:9] + pack(operations), *rest]


def to_log(machine: str, commands: Commands) -> Log:
    numbered = enumerate(commands, FIRST_INDEX)
    return machine, [entry(time, [pack([machine, n.to_bytes(16), n, [command]])]) for n, (time, command) in numbered]


def unit_tests() -> Iterator[str]:
    for file in sorted(Path("tests").rglob("test_*.py")):
        text = file.read_text()
        if OF_MACHINES.search(text) and "real_nodes" not in text and NO_UNIT_TESTS.isdisjoint(file.parts):
            yield str(file)


def from_unit_tests() -> list[tuple[str, Commands]]:
    """The commands that each test applies to the first tables of a machine."""
    found: dict[tuple[str, str], tuple[object, Commands]] = {}
    with pytest.MonkeyPatch.context() as patch:
        for kind in map(type, all_machines()):

            def apply(self: Any, command: Any, tables: Any, time: int, real: Any = kind.apply) -> Any:
                test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
                first, commands = found.setdefault((test, self.name), (tables, []))
                if first is tables and len(commands) < LOG_ENTRIES:
                    with suppress(TypeError, ValueError, OverflowError, FrameError):  # no log can hold it
                        commands.append((time, unpack(pack(command))))
                return real(self, command, tables, time)

            patch.setattr(kind, "apply", apply)
        # The library is a plugin of pytest. It is imported already, so pytest cannot rewrite its assertions.
        assert pytest.main(["-q", "--assert=plain", *unit_tests()]) == 0
    return [(machine, commands) for (_, machine), (_, commands) in found.items() if commands]


def spoilt(value: Any, random: Random) -> Any:
    """`value` with nonsense in one place."""
    if not isinstance(value, list | dict) or not value or random.random() < 0.1:
        return Source(random.randbytes(24)).value(2)
    copy = value.copy()
    place = random.choice(list(value) if isinstance(value, dict) else range(len(value)))
    copy[place] = spoilt(value[place], random)
    return copy


def from_fuzzer(machine: str, data: bytes) -> Log:
    entries: dict[int, bytes] = {}

    def apply(self: Any, applied: Any, real: Any = Applier.apply) -> Any:
        entries[applied[1]] = applied[0]
        return real(self, applied)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Applier, "apply", apply)
        import_module(f"tests.long.fuzz.surfaces.{machine}").run(data)
    return machine, list(entries.values())


def from_scenario(scenario: Callable[[], Entries]) -> Log:
    machine = scenario.__name__.partition("_")[0]
    numbered = enumerate(scenario(), FIRST_INDEX)
    return machine, [entry(index * 1_000, _packed(machine, index, step)) for index, step in numbered]


def _packed(machine: str, index: int, step: list[Any] | OperationOf) -> list[bytes]:
    """Return the operations of the entry that a scenario of this machine has yielded."""
    if isinstance(step, OperationOf):
        request_id = ChosenId(step.chosen_id, step.fingerprint) if step.chosen_id else index.to_bytes(8) + bytes(8)
        return [encode_operation(Operation(step.machine, request_id, index - 1 - step.entries_late, step.commands))]
    size = limits.OPERATION_COMMANDS
    starts = range(0, len(step), size)
    return [pack([machine, index.to_bytes(8) + n.to_bytes(8), index, step[n : n + size]]) for n in starts]


def candidates(seed: int) -> Iterator[Log]:
    yield from map(from_scenario, OF_ADDITIONS + SCENARIOS)
    random = Random(seed)
    tested = from_unit_tests()
    logging.disable()  # Some nonsense makes a machine fail, which is a result, too.
    for machine, commands in tested:
        yield to_log(machine, commands)
        yield to_log(
            machine, [(time, each) for time, command in commands for each in (spoilt(command, random), command)]
        )
    for machine in [each.name for each in all_machines()]:
        corpus = [file.read_bytes() for file in sorted(Path("tests/long/fuzz/corpus", machine).iterdir())]
        for data in corpus + [random.randbytes(800) for _ in range(FUZZED)]:
            yield from_fuzzer(machine, data)


def rejections(recording: Recording) -> set[tuple[str, ...]]:
    """Return the code and the first two words of each rejection, because one line of source rejects many fields.

    The ids of messages are left out: they differ from run to run, and would make every log look new.
    """
    results = [result for packed in recording.results for operation in unpack(packed) for result in operation]
    texts = [(each[1], re.sub(r"\b[0-9a-f]{32}\b", "ID", each[2])) for each in results if each[0] == 1]
    return {(recording.machine, code, *takewhile(str.isalnum, text.split()[:2])) for code, text in texts}


@cache
def _traced_files() -> set[str]:
    """Return the library's files above the storage, and those with the classes of the recorded objects."""
    library = [each for each in Path("raftcluster").absolute().glob("*/**/*.py") if "storage" not in each.parts]
    return {*map(str, library), *(str(module.__file__) for module in objects.modules(NEWEST))}


def covering(make: Make, machine: str, entries: list[bytes]) -> tuple[Recording, set[Any]]:
    """Replay a log. Return its outcome, and the code and the rejections that it has reached."""
    with traced(_traced_files()) as arcs:
        recording = replay(make, machine, entries)
    return recording, arcs | rejections(recording)


def record(file: Path) -> None:
    print(f"seed {SEED}")
    logs = list(map(with_features, candidates(SEED)))
    # The earlier logs come first, so that code which only fills a cache does not count as new.
    earlier = [each for release in before(NEWEST) for each in load(release)]
    covered = set().union(*(covering(all_machines, each.machine, each.entries)[1] for each in earlier))
    found = []
    for machine, entries in logs:
        data = b"".join(entries)
        if len(data) <= LOG_BYTES and len(zlib.compress(data)) <= COMPRESSED_BYTES:
            end = max(int.from_bytes(each[1:9]) for each in entries)
            found.append(covering(all_machines, machine, entries + [entry(end + pause, []) for pause in PAUSES_MS]))
    # A new scenario of an addition is kept whatever it covers: it tries values, such as both sides of a limit.
    chosen = [recording for recording, _ in found[: len(OF_ADDITIONS)] if recording not in earlier]
    covered = covered.union(*(new for _, new in found[: len(OF_ADDITIONS)]))
    while found := [(recording, rest) for recording, new in found if (rest := new - covered)]:
        best, covered = max(found, key=lambda each: len(each[1]) / len(each[0].entries))
        chosen.append(best)
    save(file, sorted(chosen, key=lambda each: each.machine))


if __name__ == "__main__":
    record(Path(sys.argv[1]))
