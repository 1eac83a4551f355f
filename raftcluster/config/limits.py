"""Configuration limits that several modules share. Sizes are in bytes."""

from typing import Final

from raftcluster.internal import limits as core_limits
from raftcluster.internal.limits import KIB, MIB

CONFIG_VALUE_BYTES: Final = 1 * MIB
"""Maximum size of a value. The old and the new value of a change fit in one frame together."""
CONFIG_VALUE_ITEMS: Final = 32_768
"""Maximum number of items in a value.

Validating that many items takes each node 50 ms, during which it cannot apply the next log entry.
"""
CONFIG_INLINE_BYTES: Final = 64 * KIB
"""Maximum size of a value sent inline in its command. A larger one is first uploaded in parts."""
CONFIG_PART_BYTES: Final = 128 * KIB
"""Size of the parts in which a large value is uploaded."""
CONFIG_PAGE_BYTES: Final = 1 * MIB
"""Soft limit on the size of one page of a paginated read.

A revision is never split across pages, so a page may exceed this size.
"""
TRANSACTION_KEYS: Final = 1_000
"""Maximum number of changes in a transaction, and also of its conditions.

That many changes fit in one operation, not counting the values that are uploaded separately.
"""
TRANSACTION_BYTES: Final = 4 * MIB
"""Maximum total size of the values that one transaction sets.

`Config.transact` counts all values, while the state machine counts only the uploaded ones.
"""
TRANSACTION_ITEMS: Final = 2 * CONFIG_VALUE_ITEMS
"""Maximum total number of items in the values of one transaction."""

assert CONFIG_INLINE_BYTES < core_limits.OPERATION_BYTES, "A value inside its command fits an operation."
assert CONFIG_PART_BYTES + KIB < core_limits.OPERATION_BYTES, "A part fits an operation."
assert CONFIG_VALUE_BYTES < TRANSACTION_BYTES, "A transaction can set the largest value."
assert 2 * CONFIG_VALUE_BYTES + 64 * KIB < core_limits.FRAME_BYTES, "The old and the new value fit one frame."
