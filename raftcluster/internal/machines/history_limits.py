"""How long a history keeps its entries. One rule serves all audit trails, and the versions of a configuration key.

Each node records the entries as events on a thread of its own, which no change waits for. A burst of changes can be
longer than any fixed number of entries, so a history also keeps everything recent.

This module is pure: it uses no clock and does no I/O.
"""

from collections.abc import Callable
from typing import Final

from raftcluster.internal import limits
from raftcluster.internal.machines.confinement import has_safe_defaults
from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.machine import Tables

DROPS_PER_CHANGE: Final = 8
"""Maximum number of outdated entries that one change drops, so that none has to clean up after a whole burst."""


def is_outdated(length: int, age: int) -> bool:
    """Return whether a history of `length` entries drops its oldest, which is `age` milliseconds old.

    This is the rule under safe defaults. Without them, the age does not matter.
    """
    is_recent = age < 1000 * limits.HISTORY_SECONDS
    return length > limits.HISTORY_REVISIONS and (length > limits.HISTORY_BURST or not is_recent)


def trim_trail(tables: Tables, table: str, newest: int, time: int, time_of: Callable[[bytes], int]) -> None:
    """Drop outdated rows of a trail whose keys are the numbers up to `newest`. `time_of` returns a row's time."""
    if newest <= limits.HISTORY_REVISIONS:
        return
    last_surplus = newest - limits.HISTORY_REVISIONS
    if not has_safe_defaults():
        tables.delete(table, NUMBER.pack(last_surplus))
        return
    for key, row in tables.scan(table, NUMBER.pack(1), NUMBER.pack(last_surplus + 1), DROPS_PER_CHANGE):
        if not is_outdated(newest - NUMBER.unpack(key)[0] + 1, time - time_of(row)):
            return
        tables.delete(table, key)
