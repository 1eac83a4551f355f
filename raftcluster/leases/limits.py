"""The limit on the number of leases. It is not with the other limits in `machine`, where `LEASES` names a table."""

from __future__ import annotations

from typing import Final

LEASES: Final = 10_000
"""Maximum number of lease names that are held, or kept after release, at the same time."""
