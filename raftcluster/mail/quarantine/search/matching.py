"""Matching of held messages against search terms."""

import math
import re
import unicodedata
from collections.abc import Iterable
from typing import Final, NamedTuple

from raftcluster.internal.arguments import invalid
from raftcluster.mail.address_matching import fold, fold_name, forms_of, original_of, without_link, words_of
from raftcluster.mail.quarantine.envelope import Envelope, Recipient

_AROUND_ADDRESS: Final = re.compile(r'[\s<>,;:"()]+')


class Terms(NamedTuple):
    """The terms of a search, as described in `Quarantine.search`. Times are in milliseconds."""

    sender: str = ""
    recipient: str = ""
    address: str = ""
    subject: str = ""
    since: float = 0.0
    before: float = math.inf
    exact: bool = False
    by_words: bool = False
    """Whether the words of a term may appear anywhere, in any order, and with different accents.

    Only the help desk searches this way. `Quarantine.search` matches whole phrases, because applications discard and
    release what it finds.
    """

    @property
    def has_text(self) -> bool:
        """Whether the search asks for more than a range of time."""
        return bool(self.sender or self.recipient or self.address or self.subject)

    def parts(self, term: str) -> list[str]:
        """Split a term into the strings that must all be found. An empty term has none."""
        if self.by_words:
            return [original_of(word) for word in words_of(term)]
        return [term] if term else []

    def fold(self, text: str) -> str:
        """Normalize part of a term, or text from a message, for comparison."""
        return fold_name(text) if self.by_words else fold(text)

    def is_in_time(self, captured: int) -> bool:
        """Return whether a capture time is within the time range of the search."""
        return self.since <= captured < self.before

    def found_recipients(self, envelope: Envelope, from_header: str, subject: str) -> list[int]:
        """Return the numbers of the recipients for which a message matches, or an empty list if it does not match."""
        if not self.has_text:
            return list(range(1, len(envelope.recipients) + 1))
        senders = sender_spellings(envelope, from_header) if self.sender or self.address else []
        if not all(self._is_among(part, senders) for part in self.parts(self.sender)):
            return []
        if not all(self.fold(part) in self.fold(subject) for part in self.parts(self.subject)):
            return []
        wanted = self.parts(self.recipient)
        wanted += [part for part in self.parts(self.address) if not self._is_among(part, senders)]
        return [
            number
            for number, recipient in enumerate(envelope.recipients, 1)
            if all(self._is_among(term, recipient_spellings(recipient)) for term in wanted)
        ]

    def _is_among(self, term: str, spellings: Iterable[str]) -> bool:
        if self.exact:  # `fold` would confuse faß.example with fass.example, a different domain.
            return _lower(term) in map(_lower, spellings)
        folded = self.fold(term)
        return any(folded in self.fold(each) for each in spellings)


def to_terms(
    sender: str, recipient: str, address: str, subject: str, since: float, before: float | None, exact: bool
) -> Terms:
    """Convert the arguments of `Quarantine.search` to `Terms`. Raises `Rejected` if one is invalid."""
    texts: dict[str, object] = {"sender": sender, "recipient": recipient, "address": address, "subject": subject}
    for name, text in texts.items():
        if not isinstance(text, str) or (text and not fold(text)):  # A blank term would find every message.
            raise invalid(name, text, "give the text to search for")
    end = math.inf if before is None else before
    for name, seconds in {"since": since, "before": end}.items():
        if type(seconds) not in (int, float) or math.isnan(seconds):
            raise invalid(name, seconds, "give the time in seconds since the epoch")
    sender, recipient, address = map(without_link, (sender, recipient, address))
    return Terms(sender, recipient, address, subject, since * 1000.0, end * 1000.0, bool(exact))


def sender_spellings(envelope: Envelope, from_header: str) -> list[str]:
    """Return a sender's searchable strings: the From header, the addresses in it, and the envelope sender."""
    addresses = [_text(envelope.sender), *(word for word in _AROUND_ADDRESS.split(from_header) if "@" in word)]
    return [from_header, *(spelling for address in addresses for spelling in forms_of(address))]


def recipient_spellings(recipient: Recipient) -> list[str]:
    """Return a recipient's searchable strings, including those of the address before alias expansion."""
    addresses = (recipient.address, original_address(recipient.orcpt))
    return [spelling for address in addresses if address for spelling in forms_of(_text(address))]


def original_address(orcpt: str) -> bytes:
    """Return the address in an ORCPT parameter, or empty bytes if there is none."""
    xtext = orcpt.partition(";")[2].encode()
    return re.sub(rb"\+([0-9A-F]{2})", lambda found: bytes([int(found[1], 16)]), xtext)


def _lower(address: str) -> str:
    return unicodedata.normalize("NFC", address.strip()).lower()


def _text(address: bytes) -> str:
    return address.decode("utf-8", "backslashreplace")
