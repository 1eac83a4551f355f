"""The help desk: find waiting and held mail, let it through, and release it.

All its texts are for people who do not run the cluster. Greylist records and envelopes are replicated, so the node
searches its own tables for the mail of all hosts. A search goes in steps that take turns with checks. Changes
name a record, never an address: the desk acts only on mail that has arrived.
"""

from __future__ import annotations

import inspect
import json
import logging
import re
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from raftcluster.errors import OutcomeUnknown, RaftclusterError, Rejected, Unavailable
from raftcluster.internal.reading import Reading
from raftcluster.mail.desk.answers import ASK_ADMINISTRATOR, DESK_CHANGE_SECONDS, Declined, Row
from raftcluster.mail.desk.waiting import WaitingMail
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.idn import spellings_of
from raftcluster.mail.greylist.machine.record import FRESH
from raftcluster.mail.greylist.machine.rules import normal_sender, to_bytes, triplet_of
from raftcluster.mail.greylist.machine.selection import Selection
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.mail.quarantine.copies.copies import MessageLost
from raftcluster.mail.quarantine.deferral import DeliveryDeferred
from raftcluster.mail.quarantine.machine import AlreadyDelivered, Claimed, DeliveryFailed, Tampered, UnknownMessage
from raftcluster.mail.quarantine.results import RecipientState
from raftcluster.mail.quarantine.search.matching import original_address
from raftcluster.mail.quarantine.search.search import FoundMessage
from raftcluster.mail.text import cut, printable, readable
from raftcluster.status import NodeStatus, has_leader

DESK_REQUESTS: Final = 8
"""The help desk serves this many requests at once, each on its own thread."""
DESK_ROWS: Final = 100
"""A search pauses when it has found this many rows."""
DESK_SEARCH_SECONDS: Final = 1.0
"""One request searches for this long. The page continues the search with its next request."""
DESK_SEARCH_SHARE: Final = 0.2
"""All searches together may take this share of the time. The rest is for checks."""


log = logging.getLogger("raftcluster.web")

_TERM_CHARACTERS: Final = 320
_EXTENSION: Final = re.compile(r"(?<=[^+@])\+[^@]*(?=@)")
_MALFORMED: Final = "The server does not understand this request. Reload the page."
_WORDS: Final[dict[type[RaftclusterError], str]] = {
    UnknownMessage: "This mail is no longer held: it has expired or was discarded.",
    Claimed: "This mail is being released right now. Search again in two minutes.",
    DeliveryDeferred: "The mail server cannot take it just now; the mail is still held. Try again in a few minutes, "
    "and tell the mail administrator if this lasts.",
    DeliveryFailed: "The mail server has refused this mail or cannot read it; the mail is still held. "
    f"Trying again will not help. {ASK_ADMINISTRATOR}",
    Tampered: f"The stored mail is damaged. {ASK_ADMINISTRATOR}",
    MessageLost: f"This mail is lost: no server has it any more. {ASK_ADMINISTRATOR}",
    Unavailable: "Too few mail servers are reachable, so nothing was done. Try again in a few minutes.",
    OutcomeUnknown: "It is not certain whether this has worked. Search again in two minutes before you repeat it.",
    RaftclusterError: f"This server cannot do that. {ASK_ADMINISTRATOR}",
}
"""The first class that fits an error gives its text. The error itself is logged, for the administrator."""


class _Part(NamedTuple):
    """What one step of a search has found."""

    rows: list[Row]
    next: str
    """The position at which the search goes on. It is empty at the end."""
    progress: float
    """The share of the search that is done, from 0 to 1."""
    unread: int = 0
    """This many held mails may fit, but this host cannot read their headers."""


class Desk:
    """Answers the requests of the help desk's page.

    Each of `calls` gets the name of the token's holder, and runs on a thread of its own. The web server's event loop
    calls `answer`.
    """

    def __init__(self, greylist: Greylist, quarantine: Quarantine, status: Callable[[], NodeStatus]) -> None:
        self._greylist = greylist
        self._waiting_mail = WaitingMail(greylist)
        self._quarantine = quarantine
        self._status = status
        self._running = 0
        self._turn = threading.Lock()
        self._rest_until = 0.0
        """No step of a search begins before this monotonic time, so that searches keep to their share."""
        self.calls: dict[str, Callable[..., Row]] = {
            "session": lambda author: {"cluster": status()["cluster"], "name": author},
            "waiting": self._waiting,
            "held": self._held,
            "headers": self._headers,
            "let-through": self._waiting_mail.let_through,
            "release": self._release,
        }

    async def answer(self, name: str, author: str, body: bytes) -> str:
        """Return the result of a call, as JSON. `body` has its arguments. Raises `Rejected` or `Unavailable`."""
        try:
            arguments = json.loads(body)
            inspect.signature(self.calls[name]).bind(author, **arguments)
            if any(type(value) is not (int if key == "number" else str) for key, value in arguments.items()):
                raise TypeError
        except (TypeError, ValueError, RecursionError):
            raise Declined(_MALFORMED) from None
        if self._running >= DESK_REQUESTS:
            raise Unavailable("The help desk is busy. Try again in a moment.")
        self._running += 1
        try:
            return json.dumps(await Reading(partial(self.calls[name], author, **arguments), 0).get())
        except Declined:
            raise
        except RaftclusterError as error:
            what = f"{name} {arguments['id']}" if "id" in arguments else name
            log.warning("help desk: %s for %s: %s", printable(what), printable(author), printable(str(error)))
            words = next(words for kind, words in _WORDS.items() if isinstance(error, kind))
            raise (Declined if isinstance(error, Rejected) else Unavailable)(words) from error
        finally:
            self._running -= 1

    def _search(self, step: Callable[[str], _Part], after: str) -> Row:
        """Return some `mails`, the `after` for the `next` call, the `progress`, the number `unread` and a `warning`."""
        mails = list[Row]()
        unread = 0
        end = time.monotonic() + DESK_SEARCH_SECONDS
        while True:
            part = self._in_turn(step, after)
            mails += part.rows
            unread += part.unread
            after = part.next
            if not after or len(mails) >= DESK_ROWS or time.monotonic() >= end:
                break
        warning = "" if has_leader(self._status()) else "This server is cut off, so the latest mail is missing."
        return {"mails": mails, "next": after, "progress": part.progress, "unread": unread, "warning": warning}

    def _in_turn(self, step: Callable[[str], _Part], after: str) -> _Part:
        """Make one step of a search, when the rest that the step before has earned is over."""
        with self._turn:
            time.sleep(max(0.0, self._rest_until - time.monotonic()))
            begun = time.monotonic()
            part = step(after)
            ended = time.monotonic()
            rest = (ended - begun) * (1 / DESK_SEARCH_SHARE - 1)
            self._rest_until = ended + (min(rest, DESK_SEARCH_SECONDS) if part.next else 0)
            return part

    # --- Waiting mail

    def _waiting(self, author: str, address: str, after: str = "") -> Row:
        return self._search(partial(self._waiting_part, _Search(_typed_address(address))), after)

    def _waiting_part(self, search: _Search, after: str) -> _Part:
        settings = self._greylist.settings()
        if settings.privacy:
            raise Declined(f"Waiting mail cannot be searched, because the setting privacy is on. {ASK_ADMINISTRATOR}")
        page = self._greylist.records.page(after=after, selection=search)
        rows = [row for key, packed in page["rows"] if (row := self._waiting_mail.row(key, packed))]
        # The keys are hashes, so the first two bytes of one tell how far the scan has come.
        return _Part(rows, page["next"], int(page["next"][:4], 16) / 0x10000 if page["next"] else 1.0)

    # --- Held mail

    def _held(self, author: str, address: str = "", subject: str = "", after: str = "") -> Row:
        """Search the held mail, newest first. Without an address and a subject, all of it is found."""
        if len(subject) > _TERM_CHARACTERS:
            raise Declined("Type only a few words of the subject.")
        address = _typed_address(address) if address.strip() else ""
        return self._search(partial(self._held_part, address, subject.strip()), after)

    def _held_part(self, address: str, subject: str, after: str) -> _Part:
        page = self._quarantine.search(after, address=address, subject=subject)
        rows = list[Row]()
        for message in page.messages:
            with suppress(UnknownMessage):
                recipients = self._quarantine.show(message.id).recipients
                rows += [_held_row(message, recipients[number - 1]) for number in message.numbers]
            if len(rows) >= DESK_ROWS and message is not page.messages[-1]:  # One mail can have a thousand rows.
                return _Part(rows, message.id, page.progress, page.unread)
        return _Part(rows, page.next, page.progress, page.unread)

    def _headers(self, author: str, id: str) -> Row:
        headers = self._quarantine.headers(id)
        return {"text": "\n".join(readable(cut(f"{name}: {value}")) for name, value in headers)}

    def _release(self, author: str, id: str, number: int) -> Row:
        if self._quarantine.is_malware(id):
            log.warning("help desk: release %s for %s: a filter calls it malware", printable(id), printable(author))
            raise Declined("A filter calls this mail malware. Only the mail administrator can release it.")
        try:
            recipient = self._quarantine.release(id, number, author=author, deadline=DESK_CHANGE_SECONDS)
        except AlreadyDelivered:
            recipient = self._quarantine.show(id).recipients[number - 1]
            return {
                "state": _released(recipient.author),
                "text": "It was released already, and is not sent again. If it has not arrived, ask the mail "
                "administrator.",
            }
        return {"state": _released(author), "text": f"Handed to the mail server for {printable(recipient.address)}."}


def _typed_address(text: str) -> str:
    """Return what is searched for: the typed address without a name before it, and without its extension."""
    text = text.strip()
    if text.endswith(">") and "@" in text:
        text = text.rpartition("<")[2].removesuffix(">").strip()
    if not 3 <= len(text) <= _TERM_CHARACTERS:
        raise Declined("Type an address, or at least three characters of one.")
    # In an address that SRS or a mailing service has made, a plus sign may be a part of its code.
    return text if "=" in text else _EXTENSION.sub("", text)


class _Search(Selection):
    """The addresses that contain a text, in any case, with any extension and in either spelling of a domain."""

    def __init__(self, text: str) -> None:
        # Records have a sender in normal form, without its numbers and tags.
        parts = {_folded(form) for each in spellings_of(text) for form in (to_bytes(each), normal_sender(each)) if form}
        self._pattern = re.compile("|".join(re.escape(part).replace("@", r"(?:\+[^@]*)?@", 1) for part in parts))
        self.hint = self._pattern.pattern.encode("utf-8", "surrogatepass")

    def candidates(self, rows: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Return the rows that have the text, and those with other signs than ASCII, whose case needs decoding."""
        search = re.compile(self.hint).search
        start = FRESH.size
        return [(key, row) for key, row in rows if search(row.lower(), start) or not row[start:].isascii()]

    def is_in(self, address: bytes) -> bool:
        return self._pattern.search(_folded(address)) is not None

    def matches(self, key: bytes, packed: bytes) -> bool:
        triplet = triplet_of(packed) if self.is_in(packed) else None
        return triplet is not None and (self.is_in(triplet.sender) or self.is_in(triplet.recipient))


def _folded(address: bytes) -> str:
    return address.decode("utf-8", "backslashreplace").casefold()


def _held_row(message: FoundMessage, recipient: RecipientState) -> Row:
    original = original_address(recipient.orcpt)
    is_done = recipient.state == "delivered"
    return {
        "mail": f"{message.id}/{recipient.number}",
        "id": message.id,
        "number": recipient.number,
        "time": message.captured,
        "node": message.node,
        "size": message.size,
        "subject": readable(message.subject),
        "from_header": readable(message.from_header),
        "sender": printable(message.sender),
        "recipient": printable(recipient.address),
        "original": printable(original) if original.lower() != recipient.address.lower() else "",
        "why": printable(message.why),
        "malware": message.malware,
        "state": _released(recipient.author) if is_done else "",
        "is_done": is_done,
    }


def _released(author: str) -> str:
    return f"Released by {printable(author)}" if author else "Released"
