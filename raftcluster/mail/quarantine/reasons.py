"""What the `reason` of a record contains.

For a message that the nodes store, it is the subject, so that hosts without a copy can show and search it. A reason
that was passed to `Quarantine.hold` precedes the subject there, because the format of a record has no other place.
"""

from typing import Final

from raftcluster.internal.utf8 import truncate
from raftcluster.mail.quarantine.limits import QUARANTINE_REASON_BYTES
from raftcluster.mail.quarantine.machine import Content
from raftcluster.mail.quarantine.proposals import cut

_SEPARATOR: Final = "\x1f"


def is_kept_by_node(content: Content) -> bool:
    """Return whether the nodes store the message, rather than an embedding application."""
    return content.reference == content.id.hex()


def to_recorded(reason: str, subject: str) -> str:
    """Return the `reason` for the record of a message that the nodes store."""
    reason = truncate(reason, QUARANTINE_REASON_BYTES - len(_SEPARATOR))  # The separator must survive the cut.
    # The sender chooses the subject, and must not be able to supply a reason.
    return cut(_SEPARATOR.join(part.replace(_SEPARATOR, " ") for part in ((reason, subject) if reason else (subject,))))


def given_reason(content: Content) -> str:
    """Return the reason that the application gave, or an empty string."""
    return content.reason.rpartition(_SEPARATOR)[0] if is_kept_by_node(content) else content.reason


def recorded_subject(content: Content) -> str:
    """Return the subject if the record has it, or else an empty string."""
    return content.reason.rpartition(_SEPARATOR)[2] if is_kept_by_node(content) else ""


def shown_reason(content: Content) -> str:
    """Return the `reason` of a result: the application's reason, or else the subject."""
    return given_reason(content) or recorded_subject(content)
