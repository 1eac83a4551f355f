"""The limit on the number of leases.

The other lease limits are in `machine`. This one is separate because `machine` uses the name `LEASES` for a table.
"""

from typing import Final

LEASES: Final = 10_000
"""Maximum number of leases at any time.

A released or expired lease still counts until its `at_least` has elapsed and a tick has removed it.
"""
