"""Default values of the mail settings.

They are defined here so that `Node` and `Service` can use them without loading the mail code.
"""

from typing import Final

from raftcluster.internal.limits import GIB

POLICY_ADDRESS: Final = "inet:127.0.0.1:10023"
"""The address at which the policy server of `serve` listens."""
RELEASE_ADDRESS: Final = "127.0.0.1:9780"
"""The address of the SMTP server that receives released mail."""
QUARANTINE_BYTES: Final = 5 * GIB
"""Maximum total size of the held messages on one host."""
