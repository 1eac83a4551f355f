"""Default values of the settings that `serve`, `Service` and `ServiceProcess` share.

They are defined here so that the command line can show them without loading a node, and so that `Node` and `Service`
can use them without loading the mail code.
"""

from typing import Final

from raftcluster.internal.limits import CALL_SECONDS, GIB

GIVE_UP_VOTE: Final = True
"""Whether one of two voters gives up its vote before it stops. If it does not, the other one loses its quorum."""
POLICY_ADDRESS: Final = "inet:127.0.0.1:10023"
"""The address at which the policy server of `serve` listens."""
POLICY_SECONDS: Final = CALL_SECONDS
"""The time within which the policy server answers."""
RELEASE_ADDRESS: Final = "127.0.0.1:9780"
"""The address of the SMTP server that receives released mail."""
QUARANTINE_BYTES: Final = 5 * GIB
"""Maximum total size of the held messages on one host."""
