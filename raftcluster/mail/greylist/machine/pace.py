"""Rate limiting for expiry and the sweep of `forget`, which leaves most of the disk's capacity to checks.

    state     "expired-at" -> the time of the last expiry step, if it left work undone
              "swept-at" -> the time of the last sweep step, if it left work undone

Log entries advance both tasks in steps that are at least `SHORTEST_STEP_MS` of cluster time apart. A sweep step scans a
fixed number of rows.

Expiry processes `KEYS_PER_SECOND` keys per second, or the whole index once a day if that is faster. This keeps up with
any rate of new triplets and any `window`, because the backlog is itself part of the index. An expiry step does the work
for the time since the last step, capped at `LONGEST_STEP_MS` so that an idle period does not cause a burst. If mail
produces too few entries for that rate, `idle_expiry` adds some.
"""

from typing import Final

from raftcluster.internal.machines.machine_parts import NUMBER, STATE
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist.machine import expiry, tombstones

KEYS_PER_SECOND: Final = 200
"""Base rate of expiry. Each key may cost a 1 ms read, so this uses up to a fifth of the tick thread's time."""
SHORTEST_STEP_MS: Final = 20
"""Minimum interval between steps, so that most log entries on a busy node skip this work."""
LONGEST_STEP_MS: Final = 320
"""Maximum elapsed time for which one step catches up. At the base rate, that is 64 keys."""

EXPIRED_AT: Final = b"expired-at"
SWEPT_AT: Final = b"swept-at"


def take_due(tables: Tables, time: int, due: expiry.Due) -> int:
    """Run `expiry.take_due` for as many keys as the rate limit allows, and return how many were processed."""
    elapsed = since_last_step(tables, EXPIRED_AT, time)
    if elapsed < SHORTEST_STEP_MS:
        return 0
    budget = max(elapsed * KEYS_PER_SECOND // 1000, elapsed * expiry.read_indexed(tables) // expiry.DAY_MS)
    taken = expiry.take_due(tables, time, budget, due, paced=True)
    _note_step(tables, EXPIRED_AT, time, is_finished=not expiry.may_have_due(tables, time))
    return taken


def sweep(tables: Tables, time: int) -> None:
    """Advance an unfinished sweep, unless its last step was less than `SHORTEST_STEP_MS` ago."""
    if since_last_step(tables, SWEPT_AT, time) >= SHORTEST_STEP_MS:
        tombstones.sweep(tables, time, tombstones.ENTRY_ROWS)
        _note_step(tables, SWEPT_AT, time, is_finished=not tombstones.is_sweeping(tables))


def since_last_step(tables: ReadTables, key: bytes, time: int) -> int:
    """Return the milliseconds since the last step recorded under `key`, capped at `LONGEST_STEP_MS`.

    If no step is recorded, the result is that cap.
    """
    last_step = int.from_bytes(tables.get(STATE, key) or b"")
    return min(time - last_step, LONGEST_STEP_MS)


def _note_step(tables: Tables, key: bytes, time: int, *, is_finished: bool) -> None:
    """Record the time of a step that left work undone, or delete that row once the work is finished.

    Work that finishes in one step, as at a small site, therefore never writes the row.
    """
    if not is_finished:
        tables.put(STATE, key, NUMBER.pack(time))
    elif tables.get(STATE, key) is not None:
        tables.delete(STATE, key)
