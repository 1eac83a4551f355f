"""Fast path that applies many checks in one call to the C extension.

The rows and results are the same as with `GreylistMachine.apply`. The batch stops at any rare case and leaves it to
`apply`. Examples are a malformed check or row, an unusual flag, a different settings revision, a forgotten triplet, a
change to the allowed clients, and an expired record during training.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, Final, Protocol

from raftcluster.codec import Value
from raftcluster.internal.machines.machine_parts import STATE
from raftcluster.mail.greylist.machine import aliases, check, clients, expiry, record, tombstones
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.native import kernel

DirectTable = tuple[dict[bytes, bytes | None], dict[bytes, bytes | None], Any]
"""A table as three layers. The first layer that contains a key wins.

The first holds the latest changes and receives the writes, the second holds older changes, and the third is an object
whose `get` looks up a stored row.
"""

_TABLES: Final = (record.RECORDS, aliases.ALIASES, clients.CLIENTS, tombstones.FORGOTTEN, STATE)


class DirectTables(Protocol):
    """The interface through which the C extension directly accesses the layers of the applier's tables."""

    def direct(self, table: str) -> DirectTable:
        """Return direct access to a table for the rest of the log entry. Writes are not validated or rolled back."""


@kernel
class CheckBatch:
    """The checks of one log entry under one revision of the settings.

    Without the compiled extension, this class leaves them all to `apply`.
    """

    def __init__(
        self,
        terms: dict[str, int],
        time: int,
        tables: Sequence[DirectTable],
        client_key: Callable[[bytes], bytes],
        client_counts: bytes,
        triplet_mark: bytes,
        due: expiry.Due,
        counts: dict[bytes, list[int]],
    ) -> None:
        """Prepare a batch. Its checks add to `due` and `counts`, which the state machine writes in its `tick`."""

    def apply(self, commands: list[Value], start: int) -> tuple[list[bytes], int]:
        """Apply the common-case checks from index `start` on. Return their results and the number of new aliases."""
        return [], 0


def open_batch(
    tables: DirectTables,
    time: int,
    current: SettingsRevision,
    flags: int,
    due: expiry.Due,
    counts: dict[bytes, list[int]],
) -> CheckBatch:
    """Open a batch for one log entry. Checks with a flag outside the mask `flags` are left to the Python code."""
    direct = [tables.direct(table) for table in _TABLES]
    terms = terms_of(current, flags)
    return CheckBatch(terms, time, direct, clients.client_key, clients.COUNTS, tombstones.TRIPLET, due, counts)


@lru_cache(maxsize=2)
def terms_of(current: SettingsRevision, flags: int) -> dict[str, int]:
    """Return the settings and constants that the C extension needs to apply checks."""
    return {
        "revision": current.revision,
        "training": current.settings.training,
        "auto_allow": current.auto_allow,
        **current.waits._asdict(),
        **{f"access_line_{name}": value for name, value in current.access_line_waits._asdict().items()},
        "check_bytes": check.CHECK_BYTES,
        "nodes_max": record.NODES_MAX,
        "count_max": record.COUNT_MAX,
        "passes_max": clients.PASSES_MAX,
        "counted_ms": clients.HOUR_MS,
        "minute_ms": expiry.MINUTE_MS,
        "hour_minutes": expiry.HOUR_MINUTES,
        "day_ms": expiry.DAY_MS,
        "flags": flags,
        "null_sender": check.NULL_SENDER,
        "hashed": check.HASHED,
        "client": check.CLIENT,
        "aliased": check.ALIASED,
        "repeated": check.REPEATED,
        "access_line": check.ACCESS_LINE,
        "attempt": ord(aliases.ATTEMPT),
        "former": ord(aliases.FORMER),
        "sender": ord(aliases.SENDER),
        "correspondent": ord(aliases.CORRESPONDENT),
        "vouched": ord(aliases.VOUCHED),
        "deferred": check.DEFERRED,
        "passed": check.PASSED,
        "served": check.SERVED,
        "known_sender": check.KNOWN_SENDER,
        "answer": check.ANSWER,
    }
