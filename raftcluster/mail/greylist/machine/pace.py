"""Spreads expiry and the sweep of `forget` evenly over cluster time, so that checks keep most of the disk.

    state     "expired-at", "swept-at" -> the time of the last step that left some of that work undone

Expiry looks at `KEYS_PER_SECOND` keys, or at the whole index in a day if that is more. This keeps up with any rate of
new triplets and any `window`, because the keys that wait are themselves a part of the index. An entry does the work for
the time since the last step, but for at most `LONGEST_STEP_MS`, so that a pause saves up nothing. Where mail brings too
few entries for that pace, `idle_expiry` adds some.
"""

from __future__ import annotations

from typing import Final

from raftcluster.internal.machine_parts import NUMBER, STATE
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist.machine import expiry, tombstones

KEYS_PER_SECOND: Final = 200
"""Each key may cost a read of a millisecond, so this takes up to a fifth of the tick thread's time."""
SHORTEST_STEP_MS: Final = 20
"""At least this much time lies between two steps, so that most entries of a busy node do no such work."""
LONGEST_STEP_MS: Final = 320
"""A step does the work for at most this much time, which is 64 keys at the usual pace."""

EXPIRED_AT: Final = b"expired-at"
SWEPT_AT: Final = b"swept-at"


def take_due(tables: Tables, time: int, due: expiry.Due) -> int:
    """Do `expiry.take_due` for as many keys as the pace allows now, and return their number."""
    elapsed = since_last_step(tables, EXPIRED_AT, time)
    if elapsed < SHORTEST_STEP_MS:
        return 0
    budget = max(elapsed * KEYS_PER_SECOND // 1000, elapsed * expiry.read_indexed(tables) // expiry.DAY_MS)
    taken = expiry.take_due(tables, time, budget, due, paced=True)
    _note_step(tables, EXPIRED_AT, time, is_finished=not expiry.may_have_due(tables, time))
    return taken


def sweep(tables: Tables, time: int) -> None:
    """Advance an unfinished sweep, unless its last step was only a moment ago."""
    if since_last_step(tables, SWEPT_AT, time) >= SHORTEST_STEP_MS:
        tombstones.sweep(tables, time, tombstones.ENTRY_ROWS)
        _note_step(tables, SWEPT_AT, time, is_finished=not tombstones.is_sweeping(tables))


def since_last_step(tables: ReadTables, key: bytes, time: int) -> int:
    """Return the milliseconds for which a step may do the work."""
    last_step = int.from_bytes(tables.get(STATE, key) or b"")
    return min(time - last_step, LONGEST_STEP_MS)


def _note_step(tables: Tables, key: bytes, time: int, *, is_finished: bool) -> None:
    """Remember the time of a step. Work that needs only one step, as at a small site, writes no row."""
    if not is_finished:
        tables.put(STATE, key, NUMBER.pack(time))
    elif tables.get(STATE, key) is not None:
        tables.delete(STATE, key)
