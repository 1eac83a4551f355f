"""Clients upload large values in parts while nodes crash, links break and the power fails.

Some clients die between two parts.

No node may ever have an incomplete value, all must have the same values, the chain of changes must hold on each, and an
upload that was never set must be gone in the end.
"""

from hashlib import sha256
from random import Random
from typing import Any

import pytest

from raftcluster.codec import pack
from raftcluster.config import blobs
from raftcluster.config import limits as config_limits
from raftcluster.config.blobs import BLOBS, PARTS, UPLOADS, parts_of, read_blob
from raftcluster.config.change_chain import ProofPosition, prove
from raftcluster.config.machine import HISTORY, entry_of
from raftcluster.machine import ReadTables
from tests.simulation.simulation import Simulation
from tests.simulation.workload import Client
from tests.support.histories import shorten_histories

pytestmark = pytest.mark.slow

UPLOADERS = 12
KEYS = ("large/a", "large/b", "d")
"""The last one is set and deleted by the other clients, too."""


def document(number: int) -> dict[str, Any]:
    return {"number": number, "text": Random(number).randbytes(200 + 17 * number).hex()}


class Uploader:
    """A client that sets one large value; it dies when one of its commands is given up, and what it has sent stays."""

    def __init__(self, simulation: Simulation, number: int) -> None:
        self._simulation = simulation
        packed = pack(document(number))
        digest, parts = sha256(packed).digest(), parts_of(packed)
        self._commands: list[list[Any]] = [["part", digest, len(packed), n, part] for n, part in enumerate(parts)]
        change = ["blob", KEYS[number % len(KEYS)], digest]
        self._commands.append(["transact", [], [change], "admin", "large", "n1"])
        self._client: Client | None = None
        self._at = 0
        self.state = "uploads"
        simulation.scheduler.after(simulation.scheduler.random.uniform(0.5, 6.0), self._step)

    def _step(self) -> None:
        client, scheduler = self._client, self._simulation.scheduler
        if client is not None and client.abandoned:
            self.state = "died"
            return
        if client is None or client.settled:
            if client is not None:
                assert client.results is not None
                self._at = self._at + 1 if client.results[0][0] == 0 else 0  # from the beginning, once it has expired
            if self._at == len(self._commands):
                self.state = "done"
                return
            self._client = self._simulation.workload._submit("config", [self._commands[self._at]])
        scheduler.after(0.05, self._step)


def verify_chain(tables: ReadTables) -> ProofPosition:
    place = ProofPosition()
    while not place.done:
        place = prove(tables, place, 7)
    return place


def check_values(tables: ReadTables, known: set[bytes]) -> dict[bytes, int]:
    """Check that each stored version is complete and was set by a client. Return the reference counts by digest."""
    references: dict[bytes, int] = {}
    for name, row in tables.scan(HISTORY):
        entry = entry_of(tables, name.partition(b"\0")[0].decode(), row)
        if isinstance(entry.value, dict):
            assert pack(entry.value) in known
            digest = sha256(pack(entry.value)).digest()
            references[digest] = references.get(digest, 0) + 1
    assert verify_chain(tables).bad is None, verify_chain(tables).reason
    return references


@pytest.mark.nightly
@pytest.mark.parametrize("profile", ["static", "power", "snapshot", "clocks"])
def test_crashes_leave_no_partial_values_or_orphaned_chunks(profile: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_limits, "CONFIG_INLINE_BYTES", 60)
    monkeypatch.setattr(config_limits, "CONFIG_PART_BYTES", 100)
    monkeypatch.setattr(blobs, "CONFIG_UPLOAD_SECONDS", 5.0)
    shorten_histories(monkeypatch, 6)
    known = {pack(document(number)) for number in range(UPLOADERS)}
    states: list[str] = []
    for seed in range(7_000, 7_004):
        print(f"{profile}/{seed}")
        simulation = Simulation(profile, seed)
        uploaders = [Uploader(simulation, number) for number in range(UPLOADERS)]
        outcome = simulation.run()
        assert outcome.violations == [], outcome
        for _ in range(3):  # cluster time is late at most by a clock's slew
            simulation.scheduler.run(simulation.scheduler.time + 4.0, lambda: False)
            simulation.workload.operation()
        simulation.heal()
        assert simulation.checker.violations == []
        states += [each.state for each in uploaders]
        found = []
        for process in simulation.processes.values():
            if process.replica is not None:
                tables = process.replica.applier.tables("config")
                references = check_values(tables, known)
                assert {digest for digest, _ in tables.scan(BLOBS)} == set(references), "no more and no less is kept"
                assert {key[:32] for key, _ in tables.scan(PARTS)} == set(references)
                for digest, count in references.items():
                    blob = read_blob(tables, digest)
                    assert blob is not None
                    assert blob.references == count
                    assert blob.items > 0
                assert tables.scan(UPLOADS) == []
                found.append(references)
        assert len(found) > 1
        assert all(each == found[0] for each in found)
    assert "done" in states, states
    assert "died" in states, states
