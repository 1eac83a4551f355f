"""Planning of bulk operations: which held messages they affect, and what a change of the settings would remove.

This code runs in the client, so that it can ask the user for confirmation between planning and acting, regardless of
the release that the node runs.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from itertools import batched
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.internal.incomplete import report_of
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.mail.quarantine.machine import ID_BYTES
from raftcluster.mail.quarantine.results import Discarded, SelectedMessage
from raftcluster.mail.quarantine.settings import QuarantineSettings

ID_DIGITS: Final = 2 * ID_BYTES
"""Number of hexadecimal digits in a message id."""
_ID: Final = re.compile(rf"[0-9a-fA-F]{{{ID_DIGITS}}}")
_DISCARD_STEP: Final = 2_000
"""Number of messages discarded per call, so that no call times out."""


class Plan(NamedTuple):
    """The messages that a bulk discard or release would affect.

    `ids` lists the messages to act on, and `left_out` the selected ones that are skipped for safety.
    """

    ids: list[str]
    left_out: list[str]


def check_ids(ids: Sequence[str], advice: str = "") -> None:
    """Raise `Rejected` if any of `ids` is malformed.

    The node receives the ids in batches, so it would notice a bad id only after acting on the earlier batches.
    """
    for each in ids:
        if not _ID.fullmatch(each):
            raise Rejected(
                f"{each!r:.80} is not a message id, so nothing was done",
                subject="id",
                remedy=f"{ID_DIGITS} hexadecimal digits, see `list`{advice}",
            )


def plan_discard(ids: Sequence[str], selected: Sequence[SelectedMessage]) -> Plan:
    """Plan to discard the messages with these `ids`, or else those that `Quarantine.select` found.

    A selected message is skipped if a recipient outside the selection would lose it too.
    """
    taken = [each.id for each in selected if not each.others]
    shared = [each.id for each in selected if each.others]
    return Plan(list(dict.fromkeys(ids)) or taken, shared)


def plan_release(ids: Sequence[str], selected: Sequence[SelectedMessage], *, malware: bool) -> Plan:
    """Plan to release the messages with these `ids`, or else the selected ones for which a recipient is waiting.

    The plan lists selected messages oldest first, and skips those flagged as malware unless `malware` is true.
    """
    waiting = [each for each in reversed(selected) if each.waiting]
    infected = {each.id for each in waiting if each.malware and not malware}
    taken = [each.id for each in waiting if each.id not in infected]
    return Plan(list(dict.fromkeys(ids)) or taken, sorted(infected))


def discard_in_steps(quarantine: Quarantine, ids: Sequence[str], *, author: str, reason: str) -> Discarded:
    """Discard any number of messages, in batches small enough that no call times out."""
    discarded = 0
    claimed: list[str] = []
    for some in batched(ids, _DISCARD_STEP, strict=False):
        done = report_of(quarantine.discard_many, some, author=author, reason=reason)
        discarded += done.messages
        claimed += done.claimed
    return Discarded(discarded, claimed)


def expiry_cutoff(quarantine: Quarantine, present: QuarantineSettings, future: QuarantineSettings) -> float | None:
    """Return the cutoff of the `future` retention, in milliseconds: mail captured before that time would expire.

    Returns None if the retention is not shortened, or if the held message with the oldest id is not that old.
    """
    if future.retention >= present.retention:
        return None
    cutoff: float = 1000 * (time.time() - future.retention)
    page = quarantine.list(limit=1)
    while not page.messages and page.next:
        page = quarantine.list(page.next, limit=1)
    return cutoff if any(each.captured < cutoff for each in page.messages) else None


def messages_to_evict(quarantine: Quarantine, present: QuarantineSettings, future: QuarantineSettings) -> int:
    """Return the number of held messages beyond the message limit of the `future` settings, which would be evicted.

    The result is 0 if the settings do not change, or if `when_full` will not be `evict`.
    """
    if future.when_full != "evict" or future == present:
        return 0
    surplus: int = quarantine.usage()["messages"] - future.messages
    return max(0, surplus)
