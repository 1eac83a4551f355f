"""Quarantine limits shared by several modules. Times are in seconds and sizes in bytes."""

from __future__ import annotations

from typing import Final

from raftcluster.internal import limits as core_limits
from raftcluster.internal.limits import KIB, MIB

QUARANTINE_MESSAGES: Final = 100_000
"""Default maximum number of messages that the cluster holds."""
QUARANTINE_BYTES: Final = 256 * MIB
"""Maximum total size of all held envelopes. It is scaled up if the message limit is raised above its default."""
QUARANTINE_ENVELOPE_BYTES: Final = 128 * KIB
"""Maximum size of one message's envelope."""
QUARANTINE_RECIPIENTS: Final = 1_000
"""Maximum number of recipients per message, as in Postfix. RFC 5321 requires support for at least 100."""
QUARANTINE_MESSAGE_BYTES: Final = 128 * MIB
"""Maximum size of a message. The whole message is in memory during delivery."""
QUARANTINE_REASON_BYTES: Final = 1 * KIB
"""Maximum length of a `reason` or a `detail`.

These record why a message is held or discarded, why the settings were changed, and how a delivery ended.
"""
QUARANTINE_CLAIM_SECONDS: Final = 120.0
"""Default duration of a claim for one delivery. If the node crashes, other nodes must wait until the claim expires."""
QUARANTINE_HOLD_SECONDS: Final = 30.0
"""Default timeout of `Quarantine.hold`. It outlasts an election or a restart."""
QUARANTINE_COPY_SECONDS: Final = 30.0
"""How long a new message may remain uncopied between hosts before an alarm is raised."""

assert QUARANTINE_ENVELOPE_BYTES + 8 * KIB < core_limits.OPERATION_BYTES, "A captured envelope is one command."
