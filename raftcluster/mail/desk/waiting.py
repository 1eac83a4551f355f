"""What the help desk says of mail that has had to wait, and how it lets such mail through."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.desk.answers import ASK_ADMINISTRATOR, DESK_CHANGE_SECONDS, Declined, Row
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.envelope.addresses import plain_address
from raftcluster.mail.greylist.lists.helped import helped_comment, helped_networks
from raftcluster.mail.greylist.lists.index import LISTED
from raftcluster.mail.greylist.lists.rules import ALLOW, SENDER, normal_pattern, wide_pattern
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.rules import ANY_NETWORK, Triplet, key_of, triplet_of
from raftcluster.mail.greylist.records.wait_states import count_deferrals
from raftcluster.mail.text import printable

DESK_ALLOW_SECONDS: Final = 86_400
"""A sender that was let through stays allowed for a day, since mail servers retry within hours."""

_LET_THROUGH: Final = "Sender is let through"
_ARRIVES: Final = "The mail arrives when the sender’s server tries again, usually within an hour."
_MAY_WAIT: Final = "If the administrator has a rule for that server, the mail still waits as long as usual."


class WaitingMail:
    """The greylist as the help desk sees it."""

    def __init__(self, greylist: Greylist) -> None:
        self._greylist = greylist
        self._states = greylist._wait_states  # noqa: SLF001 - It is no part of the public API.

    def row(self, key: bytes, packed: bytes) -> Row | None:
        """Return the row for a stored record, or `None` if the desk says nothing of it.

        `passed` is the time at which the mail has passed, or 0 while it waits. Mail that has passed without a wait has
        only `mail` and `time`, because it may be the retry of mail that has waited under another record.
        """
        record = Record.unpack(packed)
        if (triplet := triplet_of(record.triplet)) is None or triplet.network == ANY_NETWORK:
            return None
        if (state := self._states.of(record)) is None:
            return None
        envelope = plain_address(triplet.sender) + b"\0" + plain_address(triplet.recipient)
        row: Row = {"mail": key_of(envelope).hex(), "time": record.last}
        if not state.has_waited:
            return row
        if not state.is_waiting:
            words = "Waited, and has passed"
        elif record.passed:
            words = _LET_THROUGH
        elif self._is_listed(triplet):
            words = "Must wait, by the administrator’s rule"
        elif printable(triplet.network) in self._greylist.lists.index().helped.networks(triplet.sender):
            words = _LET_THROUGH
        else:
            words = ""
        return {
            **row,
            **{name: printable(part) for name, part in triplet._asdict().items()},
            "key": key.hex(),
            "attempts": count_deferrals(record),
            "passed": 0 if state.is_waiting else record.last,
            "state": words,
            "is_done": words == _LET_THROUGH or not state.is_waiting,
        }

    def let_through(self, author: str, key: str) -> Row:
        """Make the triplet of the row with this `key` known, and allow its sender for a day."""
        record, triplet = self._find_waiting(key)
        if not record.passed:
            if self._is_listed(triplet):
                raise Declined(f"A rule makes this mail wait. {ASK_ADMINISTRATOR}")
            reason = f"help desk: mail to {printable(triplet.recipient):.100}"
            is_audited = self._allow(triplet, author, reason)
            if self._greylist.lists.index().has_listed_names():
                # A record lacks its client's name, and a known triplet would pass despite a rule about that. The entry
                # yields to such a rule. Otherwise it lets the mail pass, which then makes the triplet known.
                if not is_audited:
                    raise Declined(f"A rule may make this mail wait. {ASK_ADMINISTRATOR}")
                return {"state": _LET_THROUGH, "text": f"{_ARRIVES} {_MAY_WAIT}"}
            why = None if is_audited else (f"a pass for {printable(triplet.sender):.100}", author, reason)
            self._states.make_known(bytes.fromhex(key), record, why, DESK_CHANGE_SECONDS)
        return {"state": _LET_THROUGH, "text": _ARRIVES}

    def _find_waiting(self, key: str) -> tuple[Record, Triplet]:
        with suppress(ValueError):
            record = self._states.find(bytes.fromhex(key))
            if record and (triplet := triplet_of(record.triplet)):
                state = self._states.of(record)
                if state and state.is_waiting:
                    return record, triplet
        raise Declined("This mail is no longer waiting. Search again.")

    def _is_listed(self, triplet: Triplet) -> bool:
        """Return True if an entry enforces the wait for any client in the network, which is all that a record has."""
        client = printable(triplet.network).partition("/")[0]
        with suppress(Rejected):  # One imported record with another kind of network must not end a search.
            if self._greylist.lists.index().has_listed_part(printable(triplet.network)):
                return True
            return self._greylist.lists.ruling(client, None, triplet.sender, triplet.recipient, False).rule == LISTED
        return False

    def _allow(self, triplet: Triplet, author: str, reason: str) -> bool:
        """Add or renew the desk's entry for the sender. Return False if somebody else's entry is in its place."""
        lists = self._greylist.lists
        pattern = _sender_pattern(triplet.sender)
        earlier = [entry for entry in lists.index().helped.entries(triplet.sender) if entry.pattern == pattern]
        networks = [network for entry in earlier for network in helped_networks(entry)]
        try:
            lists.add(
                ALLOW,
                SENDER,
                pattern,
                comment=helped_comment([printable(triplet.network), *networks]),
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


def _sender_pattern(sender: bytes) -> str:
    """Return the pattern for this sender alone. The null sender, `user@` and `/.*/` would let many through."""
    pattern = sender.decode("utf-8", "surrogateescape")
    with suppress(Rejected):
        if sender and wide_pattern(SENDER, pattern) is None and normal_pattern(SENDER, pattern) == pattern:
            return pattern
    raise Declined("This mail has no ordinary sender address, so it must wait. It arrives if its server tries again.")
