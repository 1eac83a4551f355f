"""Reads from a record whether its mail still waits, and lets waiting mail through.

A record shows the verdicts that were taken from it. Three other facts are kept in ways that every release can store:

* Mail that was let through has a record that has passed, but has counted no pass yet.
* When waiting mail passes without a look at its record, `wait_endings` sets the record's counter `ENDED` to the number
  of its deferrals. No verdict depends on that counter.
* A deferral during `training` was a pass. The history of the settings tells when that was on.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

from raftcluster.internal import limits
from raftcluster.internal.host import Host
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.machine.machine import NAME, read_record, read_settings, read_settings_history
from raftcluster.mail.greylist.machine.record import Record, join, node_label
from raftcluster.mail.greylist.machine.rules import KEY_BYTES

_Switch = Literal["training", "privacy"]

ENDED: Final = node_label("exempt")
"""This label stands among those of the nodes in a record's counters."""


def count_deferrals(record: Record) -> int:
    return sum(deferred for _, deferred, _ in record.counters)


def ends_with_deferral(record: Record) -> bool:
    """Return True if the last attempt that the record has counted is a deferral."""
    if record.passed and any(passes for node, _, passes in record.counters if node != ENDED):
        return False
    ended = sum(passes for node, _, passes in record.counters if node == ENDED)
    return count_deferrals(record) > ended


def with_ended_wait(record: Record, time: int) -> Record:
    """Return the record after its mail has passed at `time` without a look at it."""
    return join(record, record._replace(last=time, counters=((ENDED, 0, count_deferrals(record)),)))


class WaitStates:
    """Tells the state of the mail of any host. Any thread but the tick thread may call it."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._revision = -1
        self._switches: dict[_Switch, list[tuple[int, bool]]] = {}
        """Each change of a setting up to that revision, as its time and the new value, newest first."""

    def now(self) -> int:
        """Return the cluster's time, in milliseconds."""
        return self._host.query(NAME, lambda _, now: now)

    def find(self, keys: list[bytes]) -> dict[bytes, tuple[Record, bool]]:
        """Return the records with these keys, each with True if its last attempt has passed.

        A record is left out if it has expired, or if its mail has waited for a whole window without an attempt.
        """

        def read(tables: ReadTables, now: int) -> dict[bytes, tuple[Record, bool]]:
            window = read_settings(tables).waits.window
            was_training = self._history_of(tables, "training")
            found = {}
            for key in keys:
                record = read_record(tables, key) if len(key) == KEY_BYTES else None
                if record is not None and now < record.expires:
                    has_passed = not ends_with_deferral(record) or was_training(record.last)
                    if has_passed or now < record.last + window:
                        found[key] = record, has_passed
            return found

        return self._host.query(NAME, read)

    def make_known(self, key: bytes, record: Record, why: tuple[str, str, str] | None, deadline: float) -> None:
        """Let the triplet pass from now on. `why` has a description, the author and a reason for the audit trail."""
        life = self._host.query(NAME, lambda tables, _: read_settings(tables).waits.life)
        known = record._replace(passed=True, expires=record.last + life)
        origin = None
        if why is not None:
            description, author, reason = why
            origin = [description, author, self._host.name, reason]
        self._host.propose(NAME, ["import", [[key, 0, known.pack()]], origin], deadline=deadline)

    def history_of(self, setting: _Switch) -> Callable[[float], bool]:
        """Return a function that says whether the setting was on at a time, in milliseconds."""
        return self._host.query(NAME, lambda tables, _: self._history_of(tables, setting))

    def _history_of(self, tables: ReadTables, setting: _Switch) -> Callable[[float], bool]:
        current = read_settings(tables)
        if current.revision != self._revision:
            self._revision = current.revision
            self._switches = {}
        if setting not in self._switches:
            self._switches[setting] = [
                (changed_at, bool(changes[setting]))
                for _, changes, _, _, changed_at, _ in read_settings_history(tables, limits.SCAN_ROWS)
                if setting in changes
            ]
        # The last switch may be older than the history.
        switches = self._switches[setting] or [(0, getattr(current.settings, setting))]
        return lambda time: next((is_on for changed_at, is_on in switches if changed_at <= time), False)
