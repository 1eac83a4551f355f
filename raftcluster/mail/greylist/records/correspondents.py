"""The addresses that local users write to, whose answers need not wait: `node.greylist.correspondents`.

A correspondent is the record of the expected answer, with the network `*`. So it is listed, exported and forgotten like
a triplet, and it expires one `life` after the last mail to it.
"""

from __future__ import annotations

import logging
from io import BufferedIOBase
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.arguments import invalid
from raftcluster.internal.host import Host
from raftcluster.internal.quiet_log import QuietLog
from raftcluster.internal.request_ids import draws_one_id
from raftcluster.internal.waiting.aio import twin
from raftcluster.mail.greylist.envelope.addresses import mailbox_of, plain_address, without_srs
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
from raftcluster.mail.greylist.records.postfix_log import read_outgoing
from raftcluster.mail.greylist.settings.known import KnownSettings
from raftcluster.mail.greylist.signatures import Outgoing

log = logging.getLogger("raftcluster.greylist")
_failures = QuietLog(log)

BATCH_ROWS: Final = 100
"""One command stores at most this many correspondents."""
PATH_BYTES: Final = 256
"""An address in SMTP is at most this long (RFC 5321, 4.5.3.1.3)."""
_LATEST: Final = 2**62
"""New records carry this time in the far future, which the merge reduces according to cluster time."""


class Correspondents:
    """The addresses that local users write to, learned from outgoing mail. Their answers pass without a wait.

    A correspondent expires one `life` after the last mail to it. Every method may be called from any thread.
    """

    def __init__(self, host: Host, settings: KnownSettings) -> None:
        self._host = host
        self._settings = settings

    @draws_one_id
    def add(self, mails: Outgoing) -> int:
        """Store the recipients of outgoing mails as correspondents of their senders, on all nodes.

        Bounces and invalid addresses are left out. So is mail within one domain, because spam likes to forge its
        answers.

        Args:
            mails: The envelope of each mail, as a pair of sender and recipient.

        Returns:
            The number of correspondents that were stored or renewed.

        Raises:
            Rejected: The setting `correspondents` is off, or `mails` is no list of such pairs.
            Unavailable, OutcomeUnknown: The cluster did not confirm all of them in time. A repetition is harmless.
        """
        settings = self._settings.read("local").settings
        if not settings.correspondents:
            remedy = "raftcluster greylist settings correspondents=on"
            raise Rejected("correspondents are turned off", subject="correspondents", remedy=remedy)
        try:
            rows = self._rows(mails, settings.privacy)
        except (TypeError, ValueError, AttributeError):
            raise invalid("mails", mails, "give a list of (sender, recipient)") from None
        batches = (rows[at : at + BATCH_ROWS] for at in range(0, len(rows), BATCH_ROWS))
        return sum(self._host.propose(NAME, ["merge", batch])[0] for batch in batches)

    aadd = twin(add)

    def submit(self, sender: str | bytes, recipient: str | bytes) -> None:
        """Do the same as `add` for one mail, without waiting for the cluster.

        Nothing happens if the setting `correspondents` is off. A failure of the cluster is logged and not raised,
        because it only makes the answer wait like other mail.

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
        """Read a log of Postfix to its end, and `add` the outgoing mail in it.

        Mail is outgoing if it came from the command `sendmail` or from an authenticated client, and was delivered by
        SMTP.

        Args:
            postfix_log: The log, open for reading bytes. It may be a pipe, whose mail is added as it arrives.

        Returns:
            The number of correspondents that were stored or renewed.

        Raises:
            Rejected: The log has outgoing mail, and the setting `correspondents` is off.
            Unavailable, OutcomeUnknown: The cluster did not confirm all of them in time. A repetition is harmless.
        """
        return sum(map(self.add, read_outgoing(postfix_log)))

    aload = twin(load)

    def _rows(self, mails: Outgoing, privacy: bool) -> list[Value]:
        record = Record(_LATEST, _LATEST, _LATEST, True, ((node_label(self._host.id), 0, 0),), b"")
        answers = dict.fromkeys(_answer_to(sender, recipient) for sender, recipient in mails)
        return [[key_of(each), 0, record.pack() + (b"" if privacy else each)] for each in answers if each]


def _answer_to(sender: str | bytes, recipient: str | bytes) -> bytes:
    """Return the packed triplet of the answer to a mail. The result is empty if none is expected."""
    if CONTROL.search(to_bytes(sender) + to_bytes(recipient)):
        return b""
    try:
        user = mailbox_of(without_srs(normal_recipient(sender)))
        correspondent = plain_address(normal_sender(recipient))
    except Rejected:
        return b""
    domains = {each.rpartition(b"@")[2] for each in (user, correspondent) if b"@" in each and len(each) <= PATH_BYTES}
    return pack_triplet(ANY_NETWORK, correspondent, user) if len(domains) == 2 else b""


def _on_result(_: Value | None, error: RaftclusterError | None) -> None:
    if error is not None:
        _failures.warning(f"a correspondent was not stored: {error}")
