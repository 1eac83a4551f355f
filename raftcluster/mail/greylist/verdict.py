"""The answer to a check."""

import math
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from raftcluster.errors import Excluded, OutcomeUnknown, Removed, StorageRefusal, Unavailable
from raftcluster.mail.greylist.machine.rules import DEFER, PASS, Action
from raftcluster.mail.greylist.reasons import REASONS
from raftcluster.mail.greylist.reply import to_reply

CANNOT_DECIDE: Final = (Unavailable, OutcomeUnknown, StorageRefusal, Removed, Excluded)
"""Errors that cause a check to get a degraded verdict."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The greylist's answer to one check: whether the mail passes, and why."""

    action: Action
    """`pass` if the caller should accept the mail, or `defer` if it should tell the client to try again later."""
    reason: str
    """The reason for the action, as one word.

    A triplet is deferred as `new`, or as `early` if it was retried too soon. It passes as `waited` the first time, and
    as `known` afterward. Other reasons name what spared the mail its wait, such as `allowed` for an entry of the lists.
    docs/reference/mail-log.md lists them all. If neither the cluster nor the node's own table could decide, the reason
    is the code of the error that prevented a decision.
    """
    seconds_left: int = 0
    """The remaining wait in seconds, rounded up. It is 0 if the mail passes, except when `training` is true."""
    delayed_seconds: int = 0
    """The seconds since the first attempt if the reason is `waited`, and 0 otherwise."""
    header: str | None = None
    """A header line that the caller should prepend to the message, or None.

    It is set if the reason is `waited`, but only for one recipient of an SMTP transaction. It is never set during
    `training`, or if the setting `header` is empty.
    """
    degraded: bool = False
    """True if the verdict is a fallback, usually because the cluster did not decide and `on_unavailable` was applied.

    While `replicate` is off, a verdict is degraded only if the node's own table did not decide it.
    """
    text: str = ""
    """The reply to a deferred client. It is empty when the mail passes."""
    training: bool = False
    """True if the mail's record calls for a deferral, but the setting `training` lets it pass.

    `reason` and `seconds_left` then describe the deferral that the mail would otherwise have received.
    """


WITHOUT_SETTINGS: Final = Verdict(
    action=DEFER, reason=Unavailable.code, seconds_left=60, degraded=True, text="Try again later"
)
"""The verdict of a node that does not know the cluster's settings yet. It is compared by identity.

It defers, because only a deferral can be made good later. Postfix and workers do not get it, since they have their own
fallback for a node that is stopped.
"""


def is_undecided(verdict: Verdict) -> bool:
    """Return True if neither the cluster nor the node's own table has decided, so that a fallback applies."""
    return verdict.degraded and verdict.reason not in REASONS


def undecided(action: Action, reason: str, delay: float, text: str, recipient: str | bytes) -> Verdict:
    """Return the degraded verdict for a mail that neither the cluster nor the node's own table decided.

    `delay` and `text` are the values of the settings with those names.
    """
    if action == DEFER and "%r" in text:
        return _undecided(action, reason, delay, text, recipient)
    return _shared_undecided(action, reason, delay, text, b"")


def _undecided(action: Action, reason: str, delay: float, text: str, recipient: str | bytes) -> Verdict:
    if action == PASS:
        return Verdict(action=PASS, reason=reason, degraded=True)
    seconds = math.ceil(delay)
    reply = to_reply(text, seconds, recipient)
    return Verdict(action=DEFER, reason=reason, seconds_left=seconds, degraded=True, text=reply)


_shared_undecided: Final = lru_cache(maxsize=32)(_undecided)
"""Cached, because under overload a degraded verdict must cost much less than a decision."""
