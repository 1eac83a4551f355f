"""The limits of the policy server that several modules use. Times are in seconds and sizes in bytes."""

from typing import Final

POLICY_CONNECTIONS: Final = 1_000
"""Default maximum number of concurrent connections to the policy server."""
