"""The addresses that local users write to, whose replies skip the wait: `node.greylist.correspondents`.

A correspondent is stored as the record of the expected reply, with the network `*`. It is therefore listed, exported
and forgotten like any triplet. It expires one `life` after the last mail to it.
"""

from __future__ import annotations

__lazy_modules__ = [
    "raftcluster.mail.greylist.envelope.addresses",
    "raftcluster.mail.greylist.machine.machine",
    "raftcluster.mail.greylist.records.postfix_log",
    "raftcluster.mail.greylist.settings.known",
]

from collections.abc import Sequence
from io import BufferedIOBase
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.arguments import invalid
from raftcluster.internal.host import Host
from raftcluster.internal.offers import offered
from raftcluster.internal.plain_arguments import plain_arguments
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.retries.commitment import Parts
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.internal.waiting import steps
from raftcluster.internal.waiting.aio import to_async
from raftcluster.mail.greylist.envelope.addresses import mailbox_of, plain_address, without_brackets, without_srs
from raftcluster.mail.greylist.machine.machine import NAME
from raftcluster.mail.greylist.machine.record import Record, node_label
from raftcluster.mail.greylist.machine.rules import (
    ANY_NETWORK,
    CONTROL,
    key_of,
    normal_recipient,
    normal_sender,
    pack_triplet,
    to_bytes,
)
from raftcluster.mail.greylist.records.postfix_log import add_outgoing
from raftcluster.mail.greylist.settings.known import KnownSettings

log = get_queued_logger("raftcluster.greylist")
_failures = QuietLog(log)

Outgoing = Sequence[tuple[str | bytes, str | bytes]]
"""The envelope sender and recipient of each mail that local users sent."""
BATCH_ROWS: Final = 100
"""Maximum number of correspondents in one command."""
PATH_BYTES: Final = 256
"""Maximum length of an address in SMTP (RFC 5321, 4.5.3.1.3)."""
_LATEST: Final = 2**62
"""Placeholder timestamp for new records, far in the future. The merge replaces it with times based on cluster time."""


@plain_arguments("submit")
class Correspondents:
    """The addresses that local users write to, learned from outgoing mail. Their replies pass without a wait.

    A correspondent expires one `life` after the last mail to it. All methods may be called from any thread.
    """

    def __init__(self, host: Host, settings: KnownSettings) -> None:
        self._host = host
        self._settings = settings

    @offered(right="change", workers=True)
    @draws_one_id
    @steps.stepwise
    async def add(self, mails: Outgoing) -> int:
        """Store the recipients of outgoing mails as correspondents of their senders, on all nodes.

        Bounces and invalid addresses are skipped. So is mail within one domain, because spam often forges such replies.

        Args:
            mails: The envelope of each mail, as a pair of sender and recipient.

        Returns:
            The number of correspondents that were stored or renewed.

        Raises:
            Rejected: The setting `correspondents` is off, or `mails` is not a list of such pairs.
            Unavailable, OutcomeUnknown: The cluster did not confirm all of them in time. It is safe to retry.
        """
        settings = (await steps.call(self._settings.read, "local")).settings
        if not settings.correspondents:
            remedy = "run `raftcluster greylist settings correspondents=on`"
            raise Rejected("correspondents are turned off", subject="correspondents", remedy=remedy)
        try:
            rows = self._rows(mails, settings.privacy)
        except TypeError, ValueError, AttributeError:
            raise invalid("mails", mails, "give a list of (sender, recipient)") from None
        stored = 0
        with Parts("adding the correspondents") as parts:
            for at in range(0, len(rows), BATCH_ROWS):
                stored += (await steps.propose(self._host, NAME, ["merge", rows[at : at + BATCH_ROWS]]))[0]
                parts.has_begun = True
        return stored

    aadd = to_async(add)

    def submit(self, sender: str | bytes, recipient: str | bytes) -> None:
        """Like `add` for a single mail, but without waiting for the cluster.

        Does nothing if the setting `correspondents` is off. A cluster failure is logged rather than raised, because its
        only effect is that the reply has to wait like other mail.

        Args:
            sender: The envelope sender, who is a local user.
            recipient: The envelope recipient, who becomes the correspondent.
        """
        try:
            settings = self._settings.fresh().settings
            if settings.correspondents and (rows := self._rows([(sender, recipient)], settings.privacy)):
                self._host.submit(NAME, ["merge", rows], _on_result)
        except RaftclusterError as error:
            _on_result(None, error)

    @draws_one_id
    def load(self, postfix_log: BufferedIOBase) -> int:
        """Read a Postfix log to its end, and `add` the outgoing mail in it.

        Mail is outgoing if it came from the `sendmail` command or from an authenticated client, and was delivered by
        SMTP.

        Args:
            postfix_log: The log, opened in binary mode. It may be a pipe, in which case mail is added as it arrives.

        Returns:
            The number of correspondents that were stored or renewed.

        Raises:
            Rejected: The log contains outgoing mail, and the setting `correspondents` is off.
            Unavailable, OutcomeUnknown: The cluster did not confirm all of them in time. It is safe to retry.
        """
        return add_outgoing(postfix_log, self.add)

    aload = to_async(load)

    def _rows(self, mails: Outgoing, privacy: bool) -> list[Value]:
        record = Record(_LATEST, _LATEST, _LATEST, True, ((node_label(self._host.id), 0, 0),), b"")
        answers = dict.fromkeys(_reply_triplet(sender, recipient) for sender, recipient in mails)
        return [[key_of(each), 0, record.pack() + (b"" if privacy else each)] for each in answers if each]


def _reply_triplet(sender: str | bytes, recipient: str | bytes) -> bytes:
    """Return the packed triplet of the reply to a mail.

    The result is empty for a bounce, for mail within one domain, and if an address is invalid or has no domain.
    """
    if CONTROL.search(to_bytes(sender) + to_bytes(recipient)):
        return b""
    try:
        user = mailbox_of(without_srs(normal_recipient(without_brackets(sender))))
        correspondent = plain_address(normal_sender(without_brackets(recipient)))
    except Rejected:
        return b""
    domains = {each.rpartition(b"@")[2] for each in (user, correspondent) if b"@" in each and len(each) <= PATH_BYTES}
    return pack_triplet(ANY_NETWORK, correspondent, user) if len(domains) == 2 else b""


def _on_result(_: Value | None, error: RaftclusterError | None) -> None:
    if error is not None:
        _failures.warning(f"a correspondent was not stored: {error}")
