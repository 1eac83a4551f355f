"""The form in which a built-in exemption is written: a reason, and conditions on the parts of a mail.

A condition sees only its own part. So stage 1 can use the same function to decide a mail and to prefilter it, and the
two cannot disagree.
"""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, replace
from functools import lru_cache
from typing import Final, NamedTuple

from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.rules import normal_sender, to_bytes
from raftcluster.mail.greylist.reasons import Reason
from raftcluster.mail.text import cut

_RESULTS_KEPT: Final = 4_096
"""Size of the cache of each condition."""


class NormalMail(NamedTuple):
    """A valid mail, with one type for each field, whichever the caller has used."""

    client: str
    """The client's IP address, as the caller wrote it."""
    client_name: str
    """The client's verified name in lower case. Empty or `unknown` if it has none."""
    sender: bytes
    """The sender in normal form. Empty for the null sender."""
    recipient: bytes
    """The recipient in normal form."""
    helo: str
    """The name in HELO, in lower case. Empty in `explain`, which has no such argument."""


@dataclass(frozen=True, slots=True)
class Exemption:
    """A rule that lets a mail pass if all of its conditions hold.

    A condition must give the same result whenever it gets the same argument, because results are cached until the
    settings change. It must not block or raise.
    """

    reason: Reason
    _: KW_ONLY
    recipient: Callable[[bytes], bool] | None = None
    """A condition on the recipient in normal form, such as `b"box@example.org"`."""
    name_ending: Callable[[str], bool] | None = None
    """A condition on the client's verified name from its first dot on, in lower case, such as `".example.net"`.

    A name without a dot, such as `unknown` or the empty one, is passed whole.
    """
    sender_domain: Callable[[bytes], bool] | None = None
    """A condition on the sender's domain in lower case, such as `b"example.net"`. The domain may be empty."""
    envelope: Callable[[NormalMail], bool] | None = None
    """A condition on anything else. If it is the only one, every mail is screened in Python, which is slower."""

    def cached(self) -> Exemption:
        """Return a copy that caches its results for recipients and name endings, which recur."""
        cache = lru_cache(_RESULTS_KEPT)
        recipient = None if self.recipient is None else cache(self.recipient)
        name_ending = None if self.name_ending is None else cache(self.name_ending)
        return replace(self, recipient=recipient, name_ending=name_ending)


def ending_of(client_name: str | None) -> str:
    """Return the argument for `Exemption.name_ending`."""
    if not client_name:
        return ""
    first, dot, rest = client_name.partition(".")
    return (dot + rest if dot else first).lower()


def domain_of(sender: str | bytes) -> bytes:
    """Return the argument for `Exemption.sender_domain`."""
    _, at, domain = bytes(to_bytes(sender)).rpartition(b"@")
    return domain.lower().rstrip(b".") if at else b""


def envelope_of(mail: Mail, recipient: bytes) -> NormalMail:
    """Return the argument for `Exemption.envelope`. `recipient` is in normal form."""
    sender = bytes(normal_sender(mail.sender))
    return NormalMail(mail.client, (mail.client_name or "").lower(), sender, recipient, cut(mail.helo).lower())
