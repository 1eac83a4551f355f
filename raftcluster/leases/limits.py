"""The limit on the number of leases.

The other lease limits are in `machine`, but there the name `LEASES` is taken by a table.
"""

from __future__ import annotations

from typing import Final

LEASES: Final = 10_000
"""Maximum number of leases at any time, including released ones whose `at_least` has not elapsed."""
