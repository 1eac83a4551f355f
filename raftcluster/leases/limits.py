"""The limit on the number of leases.

The other lease limits are in `machine`, but there the name `LEASES` is taken by a table.
"""

from __future__ import annotations

from typing import Final

LEASES: Final = 10_000
"""Maximum number of leases at any time.

A released or expired lease still counts until its `at_least` has elapsed and a tick has removed it.
"""
