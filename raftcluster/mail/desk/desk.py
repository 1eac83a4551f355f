"""The help desk: find waiting and held mail, let it through, and release it.

All its messages are written for people who do not run the cluster. Greylist records and envelopes are replicated, so
the node searches its own tables for the mail of all hosts. What happened to deferred mail is in the members' mail logs
(`mail_search`). A search runs in steps that are interleaved with checks. Changes refer to a record or a log entry,
never to an address, so the desk can act only on mail that has arrived, and allow only the senders of such mail.
"""

import asyncio
import inspect
import json
import re
import threading
import time
import unicodedata
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from raftcluster.errors import InProgress, OutcomeUnknown, RaftclusterError, Refusal, Rejected, Unavailable
from raftcluster.internal.concurrency.threads import run_on_thread
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.throttling.duty_cycle import DutyCycle
from raftcluster.mail.address_matching import words_of
from raftcluster.mail.desk.address_search import AddressSearch
from raftcluster.mail.desk.answers import ASK_ADMINISTRATOR, DESK_CHANGE_SECONDS, Declined, LogUnreadable, Row
from raftcluster.mail.desk.mail_search import MailSearch, SearchCursor, UnfinishedSearches
from raftcluster.mail.desk.recent import DESK_REQUESTS, RecentMail
from raftcluster.mail.desk.waiting import WaitingMail
from raftcluster.mail.greylist.extension import GreylistExtension
from raftcluster.mail.quarantine.api import QUARANTINE_PAGE
from raftcluster.mail.quarantine.copies.copies import MessageLost
from raftcluster.mail.quarantine.deferral import DeliveryDeferred
from raftcluster.mail.quarantine.extension import QuarantineExtension
from raftcluster.mail.quarantine.release import ATTEMPTED, BANNED, MALWARE
from raftcluster.mail.quarantine.results import FoundMessage, RecipientState
from raftcluster.mail.quarantine.rules import AlreadyDelivered, Claimed, DeliveryFailed, Tampered, UnknownMessage
from raftcluster.mail.quarantine.search.matching import Terms, original_address, to_terms
from raftcluster.mail.text import cut, printable, readable
from raftcluster.status import NodeStatus, has_leader

DESK_RELEASE_SECONDS: Final = 20.0
"""How long a request waits for the outcome of a release. The release goes on, and a later search shows its state."""
DESK_RELEASES: Final = 16
"""Maximum number of the help desk's releases in progress, including those for which no request waits any more."""
DESK_ROWS: Final = 100
"""Number of result rows after which a request returns. The page's next request continues the search."""
DESK_SEARCH_SECONDS: Final = 1.0
"""Search time per request. The page continues the search with its next request."""
DESK_SEARCH_SHARE: Final = 0.2
"""Maximum fraction of time that all table searches together may use, so that mail checks are not starved."""
DESK_SMALL_RECORDS: Final = 50_000
"""Largest greylist, in records, that can be scanned within a second.

Up to this size, the request that finishes reading the mail logs also scans the records before it returns.
"""


log = get_logger("raftcluster.web")

_TERM_CHARACTERS: Final = 320
_EXTENSION: Final = re.compile(r"(?<=[^+@\s])\+[^@\s]*(?=@)")
_ARGUMENT_TYPES: Final = {"number": int, "claims": int, "banned": bool}
"""The arguments of calls that are not strings."""
_MALFORMED: Final = "The server does not understand this request. Reload the page."
_CUT_OFF: Final = (
    "This server is cut off from the others, so their latest mail may be missing. "
    "Nothing can be let through or released until they are reachable again."
)
_CUT_SHORT: Final = "So much mail matches that older mail is missing. Type both the sender and the recipient."
_ERROR_MESSAGES: Final[dict[type[RaftclusterError], str]] = {
    UnknownMessage: "This mail is no longer held: it has expired or was discarded.",
    Claimed: "A release of this mail was started and has no result yet, so it was not sent again. "
    "Search again in two minutes.",
    DeliveryDeferred: "The mail server cannot accept it right now; the mail is still held. Try again in a few minutes, "
    "and tell the mail administrator if this continues.",
    DeliveryFailed: "The mail server has refused this mail or cannot read it; the mail is still held. "
    f"Trying again will not help. {ASK_ADMINISTRATOR}",
    Tampered: f"The stored mail is damaged. {ASK_ADMINISTRATOR}",
    MessageLost: f"This mail is lost: no server has it any more. {ASK_ADMINISTRATOR}",
    Unavailable: "Too few mail servers are reachable, so nothing was done. Try again in a few minutes.",
    OutcomeUnknown: "It is not certain whether this worked. Search again in two minutes before you try again.",
    RaftclusterError: f"This server cannot do that. {ASK_ADMINISTRATOR}",
}
"""User-facing message by error class; the first match wins. The error itself is logged for the administrator."""


class _Part(NamedTuple):
    """The result of one step of a search."""

    rows: list[Row]
    next: str
    """The position at which the search continues. Empty when it is finished."""
    progress: float
    """The fraction of the search that is complete, from 0 to 1."""
    unread: int = 0
    """Number of held messages that may match, but whose headers this host cannot read."""


class Desk:
    """Handles the requests of the help desk's web page.

    Each function in `calls` receives the name of the token's holder, and runs on its own thread. `answer` is called
    from the web server's event loop.
    """

    def __init__(
        self,
        greylist: GreylistExtension,
        quarantine: QuarantineExtension,
        status: Callable[[], NodeStatus],
        recent: RecentMail,
    ) -> None:
        self._greylist = greylist.greylist
        self._records = greylist.backend.records
        self._waiting_mail = WaitingMail(greylist.greylist, greylist.backend, recent)
        self._quarantine = quarantine.quarantine
        self._search_held = quarantine.backend.search
        self._attachment = quarantine.backend.attachment
        self._status = status
        self._running = 0
        self._releases = threading.BoundedSemaphore(DESK_RELEASES)
        self._recent = recent
        self._unfinished = UnfinishedSearches()
        self._duty_cycle = DutyCycle(DESK_SEARCH_SHARE, time.monotonic)
        self.calls: dict[str, Callable[..., Row]] = {
            "session": lambda author: {"cluster": status()["cluster"], "name": author},
            "waiting": self._waiting,
            "held": self._held,
            "headers": self._headers,
            "let-through": self._waiting_mail.let_through,
            "release": self._release,
            "attempt": self._last_attempt,
        }

    async def answer(self, name: str, author: str, body: bytes) -> str:
        """Run a call with the arguments in `body`, and return JSON. Raises `Rejected` or `Unavailable`."""
        try:
            arguments = json.loads(body)
            inspect.signature(self.calls[name]).bind(author, **arguments)
            if any(type(value) is not _ARGUMENT_TYPES.get(key, str) for key, value in arguments.items()):
                raise TypeError
        except TypeError, ValueError, RecursionError:
            raise Declined(_MALFORMED) from None
        if self._running >= DESK_REQUESTS:
            raise Unavailable("The help desk is busy. Try again in a moment.")
        self._running += 1
        try:
            call = run_on_thread("raftcluster-desk", self.calls[name], author, **arguments)
            return json.dumps(await asyncio.wrap_future(call))
        except Declined, LogUnreadable:
            raise
        except RaftclusterError as error:
            what = f"{name} {arguments['id']}" if "id" in arguments else name
            log.warning("help desk: %s for %s: %s", printable(what), printable(author), printable(str(error)))
            words = next(words for kind, words in _ERROR_MESSAGES.items() if isinstance(error, kind))
            if isinstance(error, Rejected):
                raise Declined(words) from error
            if isinstance(error, Claimed):  # This request has sent nothing, but the other one may have.
                raise OutcomeUnknown(words) from error
            kinds = (Unavailable, Refusal, OutcomeUnknown, InProgress)
            raise next((kind for kind in kinds if isinstance(error, kind)), RaftclusterError)(words) from error
        finally:
            self._running -= 1

    def _search(self, step: Callable[[str], _Part], after: str) -> _Part:
        """Call `step` repeatedly, starting at the cursor `after`, and merge the results.

        Stops when the search is finished, after `DESK_SEARCH_SECONDS`, or once there are `DESK_ROWS` rows.
        """
        mails = list[Row]()
        unread = 0
        end = time.monotonic() + DESK_SEARCH_SECONDS
        while True:
            with self._duty_cycle.step():
                part = step(after)
            mails += part.rows
            unread += part.unread
            after = part.next
            if not after:
                self._duty_cycle.skip_rest()
            if not after or len(mails) >= DESK_ROWS or time.monotonic() >= end:
                return _Part(mails, after, part.progress, unread)

    def _to_answer(self, part: _Part) -> Row:
        """Build the response to a search request.

        It has the `mails`, the `next` cursor and the `progress`. `unread`, `without_log` and `warning` report what
        could not be searched.
        """
        warning = "" if has_leader(self._status()) else _CUT_OFF
        return {
            "mails": part.rows,
            "next": part.next,
            "progress": part.progress,
            "unread": part.unread,
            "without_log": [],
            "warning": warning,
        }

    # --- Waiting mail

    def _waiting(self, author: str, address: str, after: str = "") -> Row:
        """Search the mail that was deferred by greylisting.

        On the page, a returned row replaces any earlier row with the same value in its `mail` field.
        """
        text = _normalize_query(address)
        if _is_too_short(text):
            raise Declined("Waiting mail was not searched. Type an address, or at least three characters of one.")
        if self._greylist.settings().privacy:
            raise Declined(f"Waiting mail cannot be searched, because the setting privacy is on. {ASK_ADMINISTRATOR}")
        cursor = SearchCursor.parse(after)
        search = self._unfinished.take(cursor, text)
        search = search or MailSearch(AddressSearch(text), self._recent, self._waiting_mail)
        part = self._search_waiting(search, cursor)
        answer = self._to_answer(part)
        answer["without_log"] = sorted(search.without_log)
        answer["searched"] = search.searched()
        if search.is_cut_short:
            answer["warning"] = answer["warning"] or _CUT_SHORT
        if part.next:
            search.answers = (cursor.answers + 1) % 256
            answer["next"] = SearchCursor(bytes.fromhex(part.next), cursor.search_id, search.answers).text()
            self._unfinished.keep(cursor, text, search)
        return answer

    def _search_waiting(self, search: MailSearch, cursor: SearchCursor) -> _Part:
        rows = list[Row]()
        if cursor.answers != search.answers:  # The page may have missed an answer.
            rows += chain.from_iterable(search.rows.values())
        can_scan = not search.is_in_logs
        if not can_scan:
            rows += search.read_logs()
            can_scan = not search.is_in_logs and self._greylist.stats()["records"] <= DESK_SMALL_RECORDS
        part = _Part([], cursor.key.hex(), progress=0.0)
        if can_scan:
            part = self._search(partial(self._waiting_part, search), part.next)
        latest = {str(row["mail"]): row for row in rows + part.rows}
        return part._replace(rows=list(latest.values()))

    def _waiting_part(self, search: MailSearch, after: str) -> _Part:
        page = self._records.page(after=after, selection=search.words)
        rows = search.add_records(self._waiting_mail.find([key for key, _ in page["rows"]]).values())
        # The keys are hashes, so a key's first two bytes show how far the scan has progressed.
        return _Part(rows, page["next"], int(page["next"][:4], 16) / 0x10000 if page["next"] else 1.0)

    # --- Held mail

    def _held(self, author: str, address: str = "", subject: str = "", after: str = "") -> Row:
        """Search the held mail, newest first. With neither an address nor a subject, every message matches."""
        if len(subject) > _TERM_CHARACTERS:
            raise Declined("Type only a few words of the subject.")
        terms = to_terms("", "", _normalize_query(address), subject.strip(), since=0, before=None, exact=False)
        return self._to_answer(self._search(partial(self._held_part, terms._replace(by_words=True)), after))

    def _held_part(self, terms: Terms, after: str) -> _Part:
        page = self._search_held(terms, after, QUARANTINE_PAGE, "local")
        rows = list[Row]()
        can_release = self._attachment.deliver is not None
        for message in page.messages:
            with suppress(UnknownMessage):
                recipients = self._quarantine.show(message.id).recipients
                rows += [_held_row(message, recipients[number - 1], can_release) for number in message.numbers]
            if len(rows) >= DESK_ROWS and message is not page.messages[-1]:  # One mail can have a thousand rows.
                return _Part(rows, message.id, page.progress, page.unread)
        return _Part(rows, page.next, page.progress, page.unread)

    def _headers(self, author: str, id: str) -> Row:
        headers = self._quarantine.headers(id)
        return {"text": "\n".join(readable(cut(f"{name}: {value}")) for name, value in headers)}

    def _last_attempt(self, author: str, id: str, number: int) -> Row:
        """Return a row's `attempt` as it is now. The page asks after a release that has not succeeded."""
        recipients = self._quarantine.show(id).recipients
        return {"attempt": next((_attempt(each) for each in recipients if each.number == number), None)}

    def _release(self, author: str, id: str, number: int, claims: int = 0, banned: bool = False) -> Row:
        """Release a mail, or return what the user must `confirm` first. The page then passes `claims` and `banned`."""

        def release() -> RecipientState:
            if not self._releases.acquire(blocking=False):
                raise Declined(f"Nothing was sent: the mail server has not answered earlier mail. {ASK_ADMINISTRATOR}")
            try:
                return self._quarantine.release(
                    id, number, author=author, banned=banned, expect_claims=claims, deadline=DESK_CHANGE_SECONDS
                )
            finally:
                self._releases.release()

        try:
            recipient = run_on_thread("raftcluster-desk", release).result(DESK_RELEASE_SECONDS)
        except TimeoutError:
            raise OutcomeUnknown(f"the release has no result after {DESK_RELEASE_SECONDS:.0f} s", subject=id) from None
        except AlreadyDelivered:
            recipient = self._quarantine.show(id).recipients[number - 1]
            return {
                "state": _released(recipient.author),
                "text": "It was already released, and was not sent again. If it has not arrived, ask the mail "
                "administrator.",
            }
        except Rejected as error:
            if error.code in (ATTEMPTED, BANNED):
                recipient = self._quarantine.show(id).recipients[number - 1]
                is_banned = banned or error.code == BANNED or self._quarantine.describe(id).is_banned
                return {"confirm": {"claims": recipient.claims, "banned": is_banned}, "attempt": _attempt(recipient)}
            if error.code != MALWARE:
                raise
            log.warning("help desk: release %s for %s: a filter marked it as malware", printable(id), printable(author))
            raise Declined(
                "A filter marked this mail as malware. Only the mail administrator can release it."
            ) from None
        return {"state": _released(author), "text": f"Handed to the mail server for {printable(recipient.address)}."}


def _normalize_query(text: str) -> str:
    """Normalize typed input for a search: strip an address's display name and its extension."""
    text = text.strip()
    if text.endswith(">") and "@" in text:
        text = text.rpartition("<")[2].removesuffix(">").strip() or text
    if len(text) > _TERM_CHARACTERS:
        raise Declined("Type only an address, or a few words of a name.")
    # In an address generated by SRS or a mailing service, a plus sign may be part of the encoding.
    return text if "=" in text else _EXTENSION.sub("", text)


def _is_too_short(text: str) -> bool:
    """Return whether `text` is so short that nearly every address matches.

    Chinese, Japanese and Korean text is never too short, because a single character can be a name.
    """
    characters = "".join(words_of(text))
    return len(characters) < 3 and "W" not in map(unicodedata.east_asian_width, characters)


def _held_row(message: FoundMessage, recipient: RecipientState, can_release: bool) -> Row:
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
        "banned": message.is_banned,
        "attempt": _attempt(recipient),
        "state": _released(recipient.author) if is_done else "",
        "is_done": is_done,
        "can_release": can_release,
    }


def _attempt(recipient: RecipientState) -> Row | None:
    """Describe the last release, if it was started and is not known to have succeeded."""
    if not recipient.caution:
        return None
    return {
        "caution": recipient.caution,
        "author": printable(recipient.author),
        "time": recipient.since,
        "claims": recipient.claims,
    }


def _released(author: str) -> str:
    return f"Released by {printable(author)}" if author else "Released"
