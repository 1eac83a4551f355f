"""The client's side of `quarantine.hold`, which sends a large message ahead in parts. See `uploads` for the node's."""

import math
import os
from typing import Final

from raftcluster.calls.node_client import NodeClient, wait_for_result
from raftcluster.calls.preparation import Preparation
from raftcluster.codec import Value
from raftcluster.errors import OutcomeUnknown, Refusal, Unavailable
from raftcluster.internal.arguments import check_deadline
from raftcluster.internal.limits import KIB
from raftcluster.internal.waiting.deadlines import Deadline
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.messages import check_arguments, to_text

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
    check_arguments(envelope, message)
    check_deadline(deadline)

    def hold(**content: Value) -> Value:
        about = {"reason": to_text(reason), "malware": bool(malware), "client": to_text(client), "deadline": deadline}
        outgoing = node.outgoing("quarantine.hold", {"envelope": envelope.values(), **about, **content}, None)
        # The node says when the copy to a second host advances, and the deadline then starts again.
        return wait_for_result(node, outgoing._replace(max_seconds=math.inf))

    if len(message) <= PART_BYTES:
        return str(hold(message=bytes(message)))
    if message_id := hold(upload=_upload(node, message, node.deadline(deadline)), size=len(message)):
        return str(message_id)
    # The node has restarted, and may have held the message before. It then returns the same id.
    limit = node.deadline(deadline)
    try:
        while not message_id:
            message_id = hold(upload=_upload(node, message, limit), size=len(message))
    except (Unavailable, Refusal) as error:
        raise OutcomeUnknown(error.message, subject=error.subject, remedy=error.remedy) from error
    return str(message_id)


def _upload(node: NodeClient, message: bytes | bytearray, deadline: Deadline) -> bytes:
    """Send a message to the node in parts, and return the name of the upload."""
    name = os.urandom(16)
    offset = 0
    while offset < len(message):
        if deadline.has_passed:
            raise Unavailable("timed out sending the message to the node", subject="deadline", remedy="try again")
        part = bytes(message[offset : offset + PART_BYTES])
        offset = Preparation(node, deadline.left()).read("quarantine.upload", name=name, offset=offset, part=part)
    return name
