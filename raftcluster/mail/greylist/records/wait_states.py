"""Determines from a record whether its mail is still waiting, and lets waiting mail through.

A record reflects only the verdicts that were based on it. Three other facts are encoded in ways that every release can
store:

* Mail that was let through has a record that is marked as passed but has not counted a pass yet.
* When waiting mail passes without its record being consulted, `wait_endings` sets the record's `ENDED` counter to its
  number of deferrals. No verdict depends on that counter.
* A deferral during `training` was really a pass. The settings history shows when training was on.
"""

__lazy_modules__ = ["raftcluster.mail.greylist.records.record_file"]

from collections.abc import Callable
from typing import Final, Literal

from raftcluster.internal import limits
from raftcluster.internal.host import Host
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.machine.machine import NAME, read_record, read_settings, read_settings_history
from raftcluster.mail.greylist.machine.record import Record, join, node_label
from raftcluster.mail.greylist.machine.rules import KEY_BYTES
from raftcluster.mail.greylist.records.record_file import import_command

_Switch = Literal["training", "privacy"]

ENDED: Final = node_label("exempt")
"""Pseudo node label in a record's counters. Its pass count is the number of deferrals whose wait has ended."""


def count_deferrals(record: Record) -> int:
    return sum(deferred for _, deferred, _ in record.counters)


def ends_with_deferral(record: Record) -> bool:
    """Return True if the last attempt counted in the record was deferred, and its wait is not marked as ended."""
    if record.passed and any(passes for node, _, passes in record.counters if node != ENDED):
        return False
    ended = sum(passes for node, _, passes in record.counters if node == ENDED)
    return count_deferrals(record) > ended


def with_ended_wait(record: Record, time: int) -> Record:
    """Return the record with its wait marked as ended, for mail that passed at `time` without consulting it."""
    return join(record, record._replace(last=time, counters=((ENDED, 0, count_deferrals(record)),)))


class WaitStates:
    """Reports whether a mail is still waiting, regardless of which host deferred it.

    May be called from any thread except the tick thread.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._revision = -1
        # (time, new value) for each change of a setting up to `_revision`, newest first.
        self._switches: dict[_Switch, list[tuple[int, bool]]] = {}

    def now(self) -> int:
        """Return the cluster's time, in milliseconds."""
        return self._host.query(NAME, lambda _, now: now)

    def find(self, keys: list[bytes]) -> dict[bytes, tuple[Record, bool]]:
        """Return the records with these keys, each paired with whether its last attempt passed.

        A record is omitted if it has expired, or if its mail has been waiting for a whole window without a retry.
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
        """Mark the triplet as known, so that it passes. `why` is (description, author, reason) for the audit trail.

        `record` is used only if the triplet has no unexpired record. Merging it into one would advance the time of the
        last attempt, although there was no attempt.
        """

        def read_known(tables: ReadTables, now: int) -> Record:
            stored = read_record(tables, key)
            current = stored if stored is not None and now < stored.expires else record
            return current._replace(passed=True, expires=current.last + read_settings(tables).waits.life)

        known = self._host.query(NAME, read_known)
        self._host.propose(NAME, import_command([[key, 0, known.pack()]], why, self._host.name), deadline=deadline)

    def history_of(self, setting: _Switch) -> Callable[[float], bool]:
        """Return a function that reports whether `setting` was on at a given time, in milliseconds."""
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
        # The setting's last change may be older than the retained history.
        switches = self._switches[setting] or [(0, getattr(current.settings, setting))]
        return lambda time: next((is_on for changed_at, is_on in switches if changed_at <= time), False)
