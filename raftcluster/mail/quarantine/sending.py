"""The client's side of `quarantine.hold`, which sends a large message ahead in parts. See `uploads` for the node's."""

from __future__ import annotations

import os
import time
from typing import Final

from raftcluster.calls.node_client import NodeClient
from raftcluster.calls.preparation import Preparation
from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.internal.arguments import check_deadline
from raftcluster.internal.limits import KIB
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.messages import check_arguments, to_reason

PART_BYTES: Final = 256 * KIB
"""Size of a part. A message up to this size is sent in the call itself."""


def send_to_hold(
    node: NodeClient,
    envelope: Envelope,
    message: bytes | bytearray,
    reason: str,
    malware: bool,
    client: str,
    deadline: float,
) -> str:
    """Have the node hold a message, and return its id. See `Quarantine.hold`."""
    reason = to_reason(reason)
    check_arguments(envelope, message, reason, client)
    check_deadline(deadline)
    about: dict[str, Value] = {"envelope": envelope.values(), "reason": reason, "malware": bool(malware)}
    if client:
        about["client"] = client
    if len(message) <= PART_BYTES:
        return str(node.call("quarantine.hold", message=bytes(message), deadline=deadline, **about))
    end = time.monotonic() + deadline
    name = os.urandom(16)
    offset = 0
    while (left := end - time.monotonic()) > 0:
        if offset < len(message):
            part = bytes(message[offset : offset + PART_BYTES])
            offset = Preparation(node, left).read("quarantine.upload", name=name, offset=offset, part=part)
        elif message_id := node.call("quarantine.hold", upload=name, size=len(message), deadline=left, **about):
            return str(message_id)
        else:  # The node has restarted. If it had held the message before, it will return the same id.
            offset = 0
    raise Unavailable("timed out sending the message to the node", subject="deadline", remedy="try again")
