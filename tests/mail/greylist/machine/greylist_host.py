"""A host for the greylist's state machine, and builders for its commands."""

from typing import Any

from raftcluster.mail.greylist.machine.check import NULL_SENDER, CheckOutcome, command
from raftcluster.mail.greylist.machine.clients import CLIENTS
from raftcluster.mail.greylist.machine.expiry import EXPIRY
from raftcluster.mail.greylist.machine.machine import (
    GreylistMachine,
    read_record,
)
from raftcluster.mail.greylist.machine.record import Record, node_label
from raftcluster.mail.greylist.machine.settings import Settings, waits_of
from tests.support.local_host import MachineHost

DELAY, WINDOW, LIFE = waits_of(Settings())
HOUR = 3_600_000
DAY = 24 * HOUR
NODE = node_label("node-1")


def key(number: int) -> bytes:
    return number.to_bytes(16, "big")


def check(number: int, *, node: bytes = NODE, flags: int = 0, triplet: bytes = b"triplet", revision: int = 0) -> Any:
    return command(revision, key(number), node, flags == NULL_SENDER, triplet)


def decode_result(result: Any) -> Any:
    """Unpack a check's binary result into a readable list. Other results are returned unchanged."""
    if type(result) is not bytes:
        return result
    passes, *rest = CheckOutcome.unpack(result)
    return ["pass" if passes else "defer", *(rest[1], rest[0], *rest[2:])]


def change(changes: Any, expected: Any = None, author: Any = "me", reason: Any = "why") -> Any:
    return ["settings", changes, author, reason, expected, "mx1"]


class GreylistHost(MachineHost):
    """Hosts one greylist machine, with accessors for its records and its expiry index."""

    def __init__(self) -> None:
        super().__init__(GreylistMachine())

    def check(self, number: int, **arguments: Any) -> Any:
        return decode_result(self.propose("greylist", check(number, **arguments)))

    def record(self, number: int) -> Record:
        record = read_record(self.rows, key(number))
        assert record is not None
        return record

    def idle(self) -> None:
        """Apply a log entry that has no greylist commands."""
        self.entry("greylist", [])

    def indexed(self) -> list[bytes]:
        """Return the record keys in the expiry index, and assert that each client is indexed exactly once."""
        found = [row[at : at + 16] for row in self.rows.rows[EXPIRY].values() for at in range(0, len(row), 16)]
        clients = [key for key in found if key in self.rows.rows[CLIENTS]]
        assert sorted(clients) == sorted(self.rows.rows[CLIENTS])
        return [key for key in found if key not in clients]
