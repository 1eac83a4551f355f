"""The measured objects, and their counterparts as state machines. Both `Limits` follow the documentation."""

from __future__ import annotations

import struct

from raftcluster import Rejected, Tables
from raftcluster.codec import Value
from raftcluster.objects import Counter, Dict, Replicated, Table, command

HOUR = 3_600_000


class Visits(Counter, name="visits"):
    """The counter."""


class Names(Dict[str, str], name="names"):
    """The dict."""


class Limits(Replicated, name="limits"):
    """A row expires an hour after its last change."""

    sent = Table(int)

    @command
    def take(self, user: str, count: int, limit: int = 100) -> int:
        used = self.sent.get(user, 0) + count
        if used > limit:
            raise Rejected(f"{user} may send {limit} an hour")
        self.sent.set(user, used, ttl=3600)
        return limit - used


class VisitsByHand:
    """["add", amount, key] returns the new number."""

    name = "visits_by_hand"
    schema = 1
    tables = ("numbers",)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        match command:
            case ["add", int(amount), str(name)]:
                key = b"n" + name.encode()
                number = int.from_bytes(tables.get("numbers", key) or b"", "big", signed=True) + amount
                tables.put("numbers", key, struct.pack(">q", number))
                return number
            case _:
                raise Rejected("malformed command", subject=self.name)

    def tick(self, tables: Tables, time: int) -> None:
        """Nothing expires."""


class LimitsByHand:
    """["take", user, recipients, limit] returns how many are left. The hour is in the key, so expiry needs no index."""

    name = "limits_by_hand"
    schema = 1
    tables = ("counts",)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        match command:
            case ["take", str(user), int(recipients), int(limit)] if 0 < len(user) <= 100 and recipients > 0:
                key = struct.pack(">Q", time // HOUR) + user.encode()
                used = int.from_bytes(tables.get("counts", key) or b"", "big") + recipients
                if used > limit:
                    raise Rejected(f"{user} may send to {limit} recipients per hour", subject=user, remedy="wait")
                tables.put("counts", key, struct.pack(">Q", used))
                return limit - used
            case _:
                raise Rejected("malformed command", subject=self.name)

    def tick(self, tables: Tables, time: int) -> None:
        for key, _ in tables.scan("counts", stop=struct.pack(">Q", time // HOUR), limit=100):
            tables.delete("counts", key)


MACHINES = (Visits(), Names(), Limits(), VisitsByHand(), LimitsByHand())
