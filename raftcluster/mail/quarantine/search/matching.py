"""Decides whether a held message fits the terms of a search."""

from __future__ import annotations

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
    """What a search asks for, with the meanings that `Quarantine.search` gives. Times are in milliseconds."""

    sender: str = ""
    recipient: str = ""
    address: str = ""
    subject: str = ""
    since: float = 0.0
    before: float = math.inf
    exact: bool = False
    by_words: bool = False
    """Whether the words of a term may stand anywhere, in any order, and with other accents.

    Only the help desk searches so. Programs discard and release what `Quarantine.search` finds, so it takes phrases.
    """

    def parts(self, term: str) -> list[str]:
        """Return the texts that must all be found for one of the terms. An empty term has none."""
        if self.by_words:
            return [original_of(word) for word in words_of(term)]
        return [term] if term else []

    def fold(self, text: str) -> str:
        """Return a part of a term, or a text of a message, as the two are compared."""
        return fold_name(text) if self.by_words else fold(text)

    def is_in_time(self, captured: int) -> bool:
        """Say whether a message that was captured at this time can be found."""
        return self.since <= captured < self.before

    def found_recipients(self, envelope: Envelope, from_header: str, subject: str) -> list[int]:
        """Return the numbers of the recipients for whom a message is found. There are none if it is not found."""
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
        if self.exact:  # `fold` would take faß.example for fass.example, which is another domain.
            return _lower(term) in map(_lower, spellings)
        folded = self.fold(term)
        return any(folded in self.fold(each) for each in spellings)


def to_terms(
    sender: str, recipient: str, address: str, subject: str, since: float, before: float | None, exact: bool
) -> Terms:
    """Return the terms for the arguments of `Quarantine.search`. Raises `Rejected` for one that is invalid."""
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
    """Return the texts by which a sender is found: the From header, and the addresses in it and in the envelope."""
    addresses = [_text(envelope.sender), *(word for word in _AROUND_ADDRESS.split(from_header) if "@" in word)]
    return [from_header, *(spelling for address in addresses for spelling in forms_of(address))]


def recipient_spellings(recipient: Recipient) -> list[str]:
    """Return the texts by which a recipient is found, also those of the address before aliases were expanded."""
    addresses = (recipient.address, original_address(recipient.orcpt))
    return [spelling for address in addresses if address for spelling in forms_of(_text(address))]


def original_address(orcpt: str) -> bytes:
    """Return the address in an ORCPT parameter, which is empty without one."""
    xtext = orcpt.partition(";")[2].encode()
    return re.sub(rb"\+([0-9A-F]{2})", lambda found: bytes([int(found[1], 16)]), xtext)


def _lower(address: str) -> str:
    return unicodedata.normalize("NFC", address.strip()).lower()


def _text(address: bytes) -> str:
    return address.decode("utf-8", "backslashreplace")
