"""The extended retry window that lets the greylist learn during `training`.

In training no mail is deferred, so senders do not retry, and a sender's next mail has to serve as its retry. That mail
may arrive long after the normal window, so while training lasts, a first attempt stays valid for eight days, or for
`life` if that is shorter. The stored expiry does not change, so a triplet that was seen only once gains nothing from
this after training ends. Decisions from a node's local table use the normal window.
"""

from typing import Final, cast

from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist.machine.record import HEAD, RECORDS
from raftcluster.mail.greylist.machine.settings import DAY, SettingsRevision
from raftcluster.mail.greylist.machine.standing import expiry_in_training

TRAINING_WINDOW_MS: Final = 8 * DAY * 1000
"""Length to which training extends the retry window, unless `life` is shorter.

It is a week plus one day, so that weekly mail is learned.
"""


def training_window(current: SettingsRevision) -> int:
    """Return the length of the extended window, or 0 outside training."""
    return min(TRAINING_WINDOW_MS, current.waits.life) if current.settings.training else 0


def with_training_window[T: ReadTables](tables: T, time: int, current: SettingsRevision) -> T:
    """Return the tables as expiry and `explain` see them at `time`. They differ only during training."""
    window = training_window(current)
    return cast(T, _TrainingTables(cast(Tables, tables), time, window)) if window else tables


class _TrainingTables:
    """A view of the tables that extends the window of records whose normal window has ended."""

    def __init__(self, tables: Tables, time: int, window: int) -> None:
        self._tables = tables
        self._time = time
        self._window = window

    def get(self, table: str, key: bytes) -> bytes | None:
        row = self._tables.get(table, key)
        if table != RECORDS or row is None:
            return row
        first, last, expires, passed, nodes = HEAD.unpack_from(row)
        expires = expiry_in_training(first, expires, passed, self._time, self._window)
        return HEAD.pack(first, last, expires, passed, nodes) + row[HEAD.size :]

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = 1000
    ) -> list[tuple[bytes, bytes]]:
        return self._tables.scan(table, start, stop, limit)

    def put(self, table: str, key: bytes, value: bytes) -> None:
        self._tables.put(table, key, value)

    def delete(self, table: str, key: bytes) -> None:
        self._tables.delete(table, key)
