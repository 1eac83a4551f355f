"""The help desk's access to the greylist: looks up the state of deferred mail, and lets such mail through."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import batched
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.desk.answers import ASK_ADMINISTRATOR, DESK_CHANGE_SECONDS, Declined, Row
from raftcluster.mail.desk.evidence import FoundRecord, MailEvidence
from raftcluster.mail.desk.history import DeferredMail, deferred_mails
from raftcluster.mail.desk.log_reference import LogReference
from raftcluster.mail.desk.log_search import logged_triplet
from raftcluster.mail.desk.recent import RecentMail
from raftcluster.mail.desk.rows import LET_THROUGH, NO_RETRY, PASSED, deferred_row
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.backend import GreylistBackend
from raftcluster.mail.greylist.lists.desk_entries import desk_comment, desk_networks
from raftcluster.mail.greylist.lists.index import LISTED
from raftcluster.mail.greylist.lists.rules import ALLOW, SENDER, normal_pattern, wide_pattern
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.rules import ANY_NETWORK, KEY_BYTES, Triplet, key_of, triplet_of
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.greylist.records.wait_states import ENDED
from raftcluster.mail.maillog.entry import MailLogEntry
from raftcluster.mail.maillog.waits import is_retry_overdue
from raftcluster.mail.text import printable

DESK_ALLOW_SECONDS: Final = 86_400
"""How long a sender that was let through stays allowed. A day is enough, since mail servers retry within hours."""

_READ_KEYS: Final = 8
"""Number of records per read. Small, because a read blocks mail checks and may have to go to disk."""

_ARRIVES: Final = "The mail arrives when the sender’s server tries again, usually within an hour."
_SEND_AGAIN: Final = f"{NO_RETRY} Have the mail sent again."
_NOT_WAITING: Final = "This mail is no longer waiting. Search again."
_ODD_SENDER: Final = "Must wait: no ordinary sender address. The mail arrives if its server tries again."
_MAY_WAIT: Final = "If the administrator has a rule for that server, the mail still waits as long as usual."


class WaitingMail:
    """The help desk's view of the greylist: formats deferred mail as result rows, and lets it through on request."""

    def __init__(self, greylist: Greylist, backend: GreylistBackend, recent: RecentMail) -> None:
        self._recent = recent
        self._greylist = greylist
        self._lists = backend.lists
        self._indexer = backend.indexer
        self._states = backend.wait_states
        self._endings = backend.wait_endings

    def find(self, keys: list[bytes]) -> dict[bytes, FoundRecord | None]:
        """Look up greylist records by key. A key maps to None unless it has an unexpired record of an actual mail."""
        found: dict[bytes, FoundRecord | None] = dict.fromkeys(keys)
        for some in batched(keys, _READ_KEYS, strict=False):
            for key, (record, has_passed) in self._states.find([*some]).items():
                if (triplet := triplet_of(record.triplet)) and triplet.network != ANY_NETWORK:
                    found[key] = FoundRecord(triplet, record, has_passed)
        return found

    def rows(self, found: Mapping[bytes, MailEvidence]) -> Iterator[tuple[bytes, list[Row]]]:
        """Yield each envelope with the rows of its mails, newest first."""
        if not found:
            return
        settings = self._greylist.settings()
        now = self._states.now() / 1000
        was_private = self._states.history_of("privacy")
        for envelope, evidence in found.items():
            # The logs also contain the addresses that `privacy` kept out of the records.
            attempts = [
                each for each in evidence.attempts if not (each.is_deferral and was_private(1000 * each.entry.time))
            ]
            self._add_records(evidence, deferred_mails(attempts, []), settings)
            mails = deferred_mails(attempts, list(filter(None, evidence.records.values())))
            mails = [_without_private_client(mail, was_private) for mail in mails]
            mails.sort(key=lambda mail: mail.passed or mail.attempts[-1].entry.time, reverse=True)
            yield envelope, [row for mail in mails if (row := self._row(mail, settings, now))]

    def _add_records(self, evidence: MailEvidence, mails: list[DeferredMail], settings: Settings) -> None:
        """Look up the records of the mails whose pass is not in the logs, and add them to `evidence`."""
        deferrals = (each for mail in mails if not mail.passed for each in (mail.attempts[-1], mail.main_deferral))
        triplets = (logged_triplet(each.entry, settings) for each in deferrals)
        keys = {key_of(triplet.pack()) for triplet in triplets if triplet}
        evidence.records |= self.find(sorted(keys - evidence.records.keys()))

    def _row(self, mail: DeferredMail, settings: Settings, now: float) -> Row | None:
        """Return the row that the page shows for a mail, or None if the mail has no triplet."""
        deferral = mail.main_deferral
        triplet = mail.waiting.triplet if mail.waiting else logged_triplet(deferral.entry, settings)
        if triplet is None:
            return None
        key = key_of(triplet.pack())
        if not mail.passed and not mail.waiting:
            key += LogReference.to(deferral).pack()
        return deferred_row(mail, triplet, key, self._state(mail, triplet), now)

    def _state(self, mail: DeferredMail, triplet: Triplet) -> str:
        """Return why the mail needs no click or cannot be let through, or else an empty string."""
        if mail.passed:
            return PASSED
        if mail.waiting and mail.waiting.record.passed:
            return LET_THROUGH
        if self._is_listed(triplet):
            return "Must wait, by the administrator’s rule"
        if printable(triplet.network) in self._indexer.index().desk_entries.networks(triplet.sender):
            return LET_THROUGH
        return "" if _sender_pattern(triplet.sender) else _ODD_SENDER

    def let_through(self, author: str, key: str) -> Row:
        """Allow the sender of the row with this `key` for a day, and mark its triplet as known.

        The triplet is not marked if the lists have a `greylist` entry for any client name, because a known triplet
        would bypass that entry. Raises `Declined` if the mail is no longer waiting or cannot be let through.
        """
        record, triplet, logged = self._find_deferred(key)
        deferred = logged.time if logged else record.last / 1000
        text = _SEND_AGAIN if is_retry_overdue(deferred, self._states.now() / 1000) else _ARRIVES
        if not record.passed:
            if self._is_listed(triplet):
                raise Declined(f"A rule makes this mail wait. {ASK_ADMINISTRATOR}")
            reason = f"help desk: mail to {printable(triplet.recipient):.100}"
            is_audited = self._allow(triplet, author, reason)
            if self._indexer.index().has_listed_names():
                # A record lacks its client's name, and a known triplet would pass despite a rule about that name. The
                # list entry, in contrast, yields to such a rule. If none applies, it lets the mail pass, which then
                # makes the triplet known.
                if not is_audited:
                    raise Declined(f"A rule may make this mail wait. {ASK_ADMINISTRATOR}")
                return {"state": LET_THROUGH, "text": f"{text} {_MAY_WAIT}"}
            why = None if is_audited else (f"a pass for {printable(triplet.sender):.100}", author, reason)
            self._states.make_known(key_of(triplet.pack()), record, why, DESK_CHANGE_SECONDS)
            if logged:
                mail = Mail(logged.client, logged.client_name, logged.sender, logged.recipient, None)
                self._endings.restore_aliases(mail, DESK_CHANGE_SECONDS)
        return {"state": LET_THROUGH, "text": text}

    def _find_deferred(self, row_key: str) -> tuple[Record, Triplet, MailLogEntry | None]:
        """Return the record and the triplet of the deferral that a row's key stands for.

        If only a log has the deferral, the record is a new one without attempts, and the third item is the log entry.
        """
        try:
            packed = bytes.fromhex(row_key)
        except ValueError:
            raise Declined(_NOT_WAITING) from None
        key = packed[:KEY_BYTES]
        if (found := self.find([key])[key]) and not found.has_passed:
            return found.record, found.triplet, None
        settings = self._greylist.settings()
        reference = LogReference.parse(packed)
        attempt = reference.read(self._recent) if reference and not settings.privacy else None
        if attempt and attempt.is_deferral and not self._states.history_of("privacy")(1000 * attempt.entry.time):
            triplet = logged_triplet(attempt.entry, settings)
            if triplet and key_of(triplet.pack()) == key:
                now = self._states.now()
                counters = ((ENDED, 0, 0),)  # A valid record has at least one.
                return Record(now, now, now, False, counters, triplet.pack()), triplet, attempt.entry
        # One message for all causes, so that a made-up key reveals nothing about mail that is not shown.
        raise Declined(_NOT_WAITING)

    def _is_listed(self, triplet: Triplet) -> bool:
        """Return True if a list entry forces greylisting for any client in the triplet's network.

        The whole network is checked, because a record does not store the client's address.
        """
        client = printable(triplet.network).partition("/")[0]
        with suppress(Rejected):  # One imported record with another kind of network must not abort a search.
            if self._indexer.index().has_listed_part(printable(triplet.network)):
                return True
            return self._indexer.ruling(client, None, triplet.sender, triplet.recipient, False).rule == LISTED
        return False

    def _allow(self, triplet: Triplet, author: str, reason: str) -> bool:
        """Add or renew the help desk's allowlist entry for the sender.

        Returns False if someone else's entry for the sender already exists.
        """
        pattern = _sender_pattern(triplet.sender)
        if pattern is None:
            raise Declined(_ODD_SENDER)
        earlier = [
            entry for entry in self._indexer.index().desk_entries.entries(triplet.sender) if entry.pattern == pattern
        ]
        networks = [network for entry in earlier for network in desk_networks(entry)]
        comment = desk_comment([printable(triplet.network), *networks])
        try:
            self._lists.add_seen(
                {
                    "effect": ALLOW,
                    "kind": SENDER,
                    "pattern": pattern,
                    "comment": comment,
                    "lifetime": DESK_ALLOW_SECONDS,
                },
                author=author,
                reason=reason,
                replace=bool(earlier),
                deadline=DESK_CHANGE_SECONDS,
            )
        except Rejected as error:
            if error.code != "entry-exists":
                raise
            return False
        return True


def _without_private_client(mail: DeferredMail, was_private: Callable[[float], object]) -> DeferredMail:
    """Hide the client of the mail's pass if `privacy` was on at that time."""
    *earlier, last = mail.attempts
    if last.is_deferral or not was_private(1000 * last.entry.time):
        return mail
    hidden = last._replace(entry=last.entry._replace(client="", client_name=""))
    return mail._replace(attempts=[*earlier, hidden])


def _sender_pattern(sender: bytes) -> str | None:
    """Return a list pattern that matches exactly this sender.

    Returns None for the null sender, and for addresses such as `user@` or `/.*/` that would match many senders.
    """
    pattern = sender.decode("utf-8", "surrogateescape")
    with suppress(Rejected):
        if sender and wide_pattern(SENDER, pattern) is None and normal_pattern(SENDER, pattern) == pattern:
            return pattern
    return None
