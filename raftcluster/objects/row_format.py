"""Storage format of a replicated object: the rows of all its tables, with their expiry, counts and changes.

All `Table`s of an object share four stored tables, in which each has a prefix: its name followed by 0x00.

    table     key                        value
    rows      prefix + key               the `HEAD` of the row, and its packed value
    expiry    due time + prefix + key    nothing
    changes   prefix + number            the packed [key, row or None], from the first watch of that table on
    facts     prefix                     the table's `rows._Counts`
              ".catalog"                 the `catalog.Catalog`
              ".defaults " + prefix + N  the `recorded_defaults` for the table's rows of version N
              ".deleted " + N + hash     how far version N has deleted a path of its `dropped_data`
              ".dropped " + N + hash     the same under the rules of release 3.0
              ".history " + prefix + id  the `row_history` of a row that can be merged
              ".seen " + table's name    how much of other clusters' changes such a table has had
              ".draws"                   the counter of `random_numbers`

Times are milliseconds of cluster time. An expired row is hidden until a sweep removes it.

The due time of a row is the time at which a sweep examines it. It is never later than the row's expiry. It is left
unchanged when the expiry is extended, so that renewing a `ttl` costs only one write. The sweep then finds the row still
alive, and reschedules it.

This module is pure: it uses no clock and does no input or output.
"""

from struct import Struct
from typing import Final

from raftcluster.internal import limits
from raftcluster.internal.machines.machine_parts import NUMBER

ROWS: Final = "rows"
EXPIRY: Final = "expiry"
CHANGES: Final = "changes"
FACTS: Final = "facts"
TABLES: Final = (ROWS, EXPIRY, CHANGES, FACTS)

HEAD: Final = Struct(">QIQ")
"""Row header: the expiry (0 for never), the class version that wrote the row, and the due time."""
NEVER: Final = bytes(NUMBER.size)
EXPIRY_IN_ROW: Final = slice(0, NUMBER.size)
DUE_TIME_IN_ROW: Final = slice(HEAD.size - NUMBER.size, HEAD.size)
VALUE_IN_ROW: Final = slice(HEAD.size, None)
AFTER_LASTING_ROWS: Final = NUMBER.pack(1)
"""Threshold for a fast expiry test: `row < AFTER_LASTING_ROWS` if and only if the stored row never expires.

The comparison is cheaper than unpacking `HEAD`.
"""
KEY_BYTES: Final = limits.KEY_BYTES - NUMBER.size
"""Maximum combined size of a prefix and a key, leaving room for the due time in the `expiry` table."""
