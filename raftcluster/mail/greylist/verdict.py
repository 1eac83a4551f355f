"""The answer to a check."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from raftcluster.errors import Excluded, OutcomeUnknown, Removed, StorageRefusal, Unavailable
from raftcluster.mail.greylist.machine.rules import DEFER, PASS, Action
from raftcluster.mail.greylist.reply import to_reply

CANNOT_DECIDE: Final = (Unavailable, OutcomeUnknown, StorageRefusal, Removed, Excluded)
"""A check that meets one of these errors gets a degraded verdict."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The greylist's answer to one check: whether the mail passes, and why."""

    action: Action
    """With `pass` the caller accepts the mail. With `defer` it tells the client to try again later."""
    reason: str
    """The reason for the action, as one word.

    A triplet is deferred as `new`, or as `early` if it was retried too soon. It passes as `waited` the first time, and
    as `known` afterwards. Mail also passes if its network is allowed (`client`), if other mail of the sender has passed
    (`sender`), if the recipient has written to the sender (`correspondent`), or if the previous greylister knew it
    (`inherited`). Exempt mail has one of the reasons `authenticated`, `opted-out`, `not-opted-in`, `allowed`, `role`,
    `provider`, `member`, `unsuspicious` and `spf`. If neither the cluster nor the node's own table has decided, the
    reason is the code of the error that prevented it.
    """
    seconds_left: int = 0
    """The rest of the wait in seconds, rounded up. It is 0 when the mail passes, except by `training`."""
    delayed_seconds: int = 0
    """The seconds since the first attempt, if the triplet passes for the first time. Otherwise it is 0."""
    header: str | None = None
    """A header line that the caller prepends to the message, or None.

    It comes with the first pass of a triplet, and only for one recipient of an SMTP transaction.
    """
    degraded: bool = False
    """True if the cluster did not decide, so that the setting `on_unavailable` was applied."""
    text: str = ""
    """The reply to a deferred client. It is empty when the mail passes."""
    training: bool = False
    """True if the mail passes only because of the setting `training`.

    `reason` and `seconds_left` are then those of the deferral that it would have got.
    """


def undecided(action: Action, reason: str, delay: float, text: str, recipient: str | bytes) -> Verdict:
    """Return the verdict when neither the cluster nor the node has decided. `delay` and `text` are the settings."""
    if action == PASS:
        return Verdict(action=PASS, reason=reason, degraded=True)
    seconds = math.ceil(delay)
    reply = to_reply(text, seconds, recipient)
    return Verdict(action=DEFER, reason=reason, seconds_left=seconds, degraded=True, text=reply)
