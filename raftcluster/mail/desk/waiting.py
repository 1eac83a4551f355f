"""How the help desk presents mail that greylisting has deferred, and how it lets such mail through."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.desk.answers import ASK_ADMINISTRATOR, DESK_CHANGE_SECONDS, Declined, Row
from raftcluster.mail.desk.history import DeferredMail, FoundRecord, History
from raftcluster.mail.desk.log_search import logged_triplet
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.lists.desk_entries import desk_comment, desk_networks
from raftcluster.mail.greylist.lists.index import LISTED
from raftcluster.mail.greylist.lists.rules import ALLOW, SENDER, normal_pattern, wide_pattern
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.rules import ANY_NETWORK, Triplet, key_of, triplet_of
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.maillog.waits import RETRY_HOURS, is_retry_overdue
from raftcluster.mail.text import printable

DESK_ALLOW_SECONDS: Final = 86_400
"""How long a sender that was let through stays allowed. A day is enough, since mail servers retry within hours."""

_READ_KEYS: Final = 8
"""Number of records per read. Small, because a read blocks mail checks and may have to go to disk."""

_LET_THROUGH: Final = "Sender is let through"
_ARRIVES: Final = "The mail arrives when the sender’s server tries again, usually within an hour."
_SEND_AGAIN: Final = (
    f"The sender’s server has not tried again for {RETRY_HOURS} hours or more. Have the mail sent again."
)
_CLICK_FIRST: Final = "Let it through first, so that it does not wait again."
_IF_AGAIN: Final = "If that waits too, let it through and have it sent once more."
_UNLOGGED: Final = "A retry may be missing from the mail logs. If the mail has not arrived, have it sent again."
_OTHER_PASS: Final = (
    "Mail with these addresses has since passed from another server. If this one has not arrived, have it sent again."
)
_MAY_BE_REFUSED: Final = (
    "The mail server may still have refused it, so check the recipient’s address. "
    "It may also be held, or be in a Junk folder."
)
_MAY_WAIT: Final = "If the administrator has a rule for that server, the mail still waits as long as usual."


class WaitingMail:
    """The help desk's view of the greylist: formats deferred mail as result rows, and lets it through on request."""

    def __init__(self, greylist: Greylist) -> None:
        self._greylist = greylist
        self._states = greylist._wait_states  # noqa: SLF001 - It is no part of the public API.

    def find(self, keys: list[bytes]) -> dict[bytes, FoundRecord | None]:
        """Look up greylist records by key. A key maps to None unless it has an unexpired record of an actual mail."""
        found: dict[bytes, FoundRecord | None] = dict.fromkeys(keys)
        for start in range(0, len(keys), _READ_KEYS):
            for key, (record, has_passed) in self._states.find(keys[start : start + _READ_KEYS]).items():
                if (triplet := triplet_of(record.triplet)) and triplet.network != ANY_NETWORK:
                    found[key] = FoundRecord(triplet, record, has_passed)
        return found

    def rows(self, histories: Mapping[bytes, History], logged_since: float) -> Iterator[tuple[bytes, list[Row]]]:
        """Yield each envelope with the rows of its mails, newest first.

        A mail that passed is omitted once that pass is older than the greylist's `window`. A mail that was deferred
        while `privacy` was on is omitted unless it has a waiting record with addresses.
        """
        if not histories:
            return
        settings = self._greylist.settings()
        now = self._states.now() / 1000
        was_private = self._states.history_of("privacy")
        for envelope, history in histories.items():
            if open_times := [mail.deferral.time for mail in history.mails(logged_since) if not mail.passed]:
                self._add_records(history, settings, since=min(open_times))
            mails = [each for each in history.mails(logged_since) if not 0 < each.passed <= now - settings.window]
            # The logs also contain the addresses that `privacy` kept out of the records.
            mails = [each for each in mails if each.waiting or not was_private(1000 * each.deferral.time)]
            mails.sort(key=lambda mail: mail.passed or mail.deferral.time, reverse=True)
            yield envelope, [row for mail in mails if (row := self._row(mail, settings, now))]

    def _add_records(self, history: History, settings: Settings, since: float) -> None:
        """Look up the records of the attempts at or after `since`, and add them to `history`."""
        triplets = (logged_triplet(entry, settings) for entry in history.entries if entry.time >= since)
        keys = {key_of(triplet.pack()) for triplet in triplets if triplet}
        history.records |= self.find(sorted(keys - history.records.keys()))

    def _row(self, mail: DeferredMail, settings: Settings, now: float) -> Row | None:
        """Return the row that the page shows for a mail, or None if the mail has no triplet.

        The row's `passed` is a time or 0. If its `state` is empty, the page shows the button that lets the mail
        through.
        """
        triplet = mail.waiting.triplet if mail.waiting else logged_triplet(mail.deferral, settings)
        if triplet is None:
            return None
        state = self._state(mail.waiting) if mail.waiting else None
        outcome, advice = _outcome_and_advice(mail, now, has_button=state == "")
        return {
            **{name: printable(part) for name, part in triplet._asdict().items()},
            "time": int(1000 * (mail.passed or mail.deferral.time)),
            "key": key_of(triplet.pack()).hex(),
            "attempts": mail.attempts,
            "passed": int(1000 * mail.passed),
            "outcome": outcome,
            "advice": advice,
            "state": outcome if state is None else state,
            "is_done": state == _LET_THROUGH or bool(mail.passed),
        }

    def _state(self, waiting: FoundRecord) -> str:
        triplet = waiting.triplet
        if waiting.record.passed:
            return _LET_THROUGH
        if self._is_listed(triplet):
            return "Must wait, by the administrator’s rule"
        if printable(triplet.network) in self._greylist.lists.index().desk_entries.networks(triplet.sender):
            return _LET_THROUGH
        return ""

    def let_through(self, author: str, key: str) -> Row:
        """Allow the sender of the triplet with this `key` for a day, and mark the triplet as known.

        The triplet is not marked if the lists have a `greylist` entry for any client name, because a known triplet
        would bypass that entry. Raises `Declined` if the mail is no longer waiting or cannot be let through.
        """
        record, triplet = self._find_waiting(key)
        text = _SEND_AGAIN if is_retry_overdue(record.last / 1000, self._states.now() / 1000) else _ARRIVES
        if not record.passed:
            if self._is_listed(triplet):
                raise Declined(f"A rule makes this mail wait. {ASK_ADMINISTRATOR}")
            reason = f"help desk: mail to {printable(triplet.recipient):.100}"
            is_audited = self._allow(triplet, author, reason)
            if self._greylist.lists.index().has_listed_names():
                # A record lacks its client's name, and a known triplet would pass despite a rule about that name. The
                # list entry, in contrast, yields to such a rule. If none applies, it lets the mail pass, which then
                # makes the triplet known.
                if not is_audited:
                    raise Declined(f"A rule may make this mail wait. {ASK_ADMINISTRATOR}")
                return {"state": _LET_THROUGH, "text": f"{text} {_MAY_WAIT}"}
            why = None if is_audited else (f"a pass for {printable(triplet.sender):.100}", author, reason)
            self._states.make_known(bytes.fromhex(key), record, why, DESK_CHANGE_SECONDS)
        return {"state": _LET_THROUGH, "text": text}

    def _find_waiting(self, key: str) -> tuple[Record, Triplet]:
        with suppress(ValueError):
            [found] = self.find([bytes.fromhex(key)]).values()
            if found and not found.has_passed:
                return found.record, found.triplet
        raise Declined("This mail is no longer waiting. Search again.")

    def _is_listed(self, triplet: Triplet) -> bool:
        """Return True if a list entry forces greylisting for any client in the triplet's network.

        The whole network is checked, because a record does not store the client's address.
        """
        client = printable(triplet.network).partition("/")[0]
        with suppress(Rejected):  # One imported record with another kind of network must not abort a search.
            if self._greylist.lists.index().has_listed_part(printable(triplet.network)):
                return True
            return self._greylist.lists.ruling(client, None, triplet.sender, triplet.recipient, False).rule == LISTED
        return False

    def _allow(self, triplet: Triplet, author: str, reason: str) -> bool:
        """Add or renew the help desk's allowlist entry for the sender.

        Returns False if someone else's entry for the sender already exists.
        """
        lists = self._greylist.lists
        pattern = _sender_pattern(triplet.sender)
        earlier = [entry for entry in lists.index().desk_entries.entries(triplet.sender) if entry.pattern == pattern]
        networks = [network for entry in earlier for network in desk_networks(entry)]
        try:
            lists.add(
                ALLOW,
                SENDER,
                pattern,
                comment=desk_comment([printable(triplet.network), *networks]),
                author=author,
                reason=reason,
                lifetime=DESK_ALLOW_SECONDS,
                replace=bool(earlier),
                deadline=DESK_CHANGE_SECONDS,
            )
        except Rejected as error:
            if error.code != "entry-exists":
                raise
            return False
        return True


def _outcome_and_advice(mail: DeferredMail, now: float, *, has_button: bool) -> tuple[str, str]:
    if mail.passed:
        return "Passed greylisting", _MAY_BE_REFUSED
    if not is_retry_overdue(mail.deferral.time, now):
        return "Waiting", ""
    if mail.has_other_pass or not mail.is_fully_logged:
        return "No retry is known", _OTHER_PASS if mail.has_other_pass else _UNLOGGED
    return "Never came back", f"{_SEND_AGAIN} {_CLICK_FIRST if has_button else _IF_AGAIN}"


def _sender_pattern(sender: bytes) -> str:
    """Return a list pattern that matches exactly this sender.

    Raises `Declined` for the null sender, and for addresses such as `user@` or `/.*/` that would match many senders.
    """
    pattern = sender.decode("utf-8", "surrogateescape")
    with suppress(Rejected):
        if sender and wide_pattern(SENDER, pattern) is None and normal_pattern(SENDER, pattern) == pattern:
            return pattern
    raise Declined("This mail has no ordinary sender address, so it must wait. It arrives if its server tries again.")
