"""The limits of the quarantine that several modules use. Times are in seconds and sizes in bytes."""

from __future__ import annotations

from typing import Final

from raftcluster.internal import limits as core_limits
from raftcluster.internal.limits import KIB, MIB

QUARANTINE_MESSAGES: Final = 100_000
"""By default, the cluster holds this many messages."""
QUARANTINE_BYTES: Final = 256 * MIB
"""The envelopes of all held messages may together be this large, or larger with a higher limit of messages."""
QUARANTINE_ENVELOPE_BYTES: Final = 128 * KIB
"""The envelope of one message may be this large."""
QUARANTINE_RECIPIENTS: Final = 1_000
"""A message may have this many recipients, as in Postfix. RFC 5321 asks for 100."""
QUARANTINE_MESSAGE_BYTES: Final = 128 * MIB
"""A message may be this large. It is in memory as a whole while it is delivered."""
QUARANTINE_REASON_BYTES: Final = 1 * KIB
"""The reason for which a message is held, or for which its delivery failed, may be this long."""
QUARANTINE_CLAIM_SECONDS: Final = 120.0
"""By default, a node claims a message this long for one delivery. If it crashes, another node may
try only afterwards."""
QUARANTINE_COPY_SECONDS: Final = 30.0
"""A new message may lack its copies this long before that raises an alarm."""

assert QUARANTINE_ENVELOPE_BYTES + 8 * KIB < core_limits.OPERATION_BYTES, "A captured envelope is one command."
