"""Matching of search words against the sender and the recipient of greylisted mail."""

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from raftcluster.mail.address_matching import fold_name, forms_of, original_of, words_of
from raftcluster.mail.greylist.envelope.idn import spellings_of
from raftcluster.mail.greylist.machine.record import FRESH
from raftcluster.mail.greylist.machine.rules import Triplet, normal_sender, to_bytes, triplet_of
from raftcluster.mail.greylist.machine.selection import Selection

_SAMPLE_BYTES: Final = 16_384
"""Number of bytes sampled from a mail log block to estimate which search substring is the rarest."""
_VERBATIM: Final = re.compile(rb"[0-9a-z._-]+")
"""Matches a run of address characters that look the same in a greylist record and in a JSON mail log line."""
_PUNYCODE: Final = re.compile(rb"xn--[0-9a-z-]+")
_ESCAPE: Final = b"\\u"
"""Begins a character outside of ASCII in a JSON mail log line."""
_LOGGED_ADDRESS: Final = re.compile(rb',"(?:sender|recipient)":"([^"\\]*+(?>(?:\\.[^"\\]*+)*))')


class AddressSearch(Selection):
    """A filter for greylist records. A record matches if each search word occurs in its sender or its recipient.

    `raftcluster.mail.address_matching` defines the forms of an address that are searched. Accents are ignored.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        # The longest word is likely to be the rarest, so it is tried first.
        self._words = [_Word(word) for word in sorted(words_of(text) or [text], key=len, reverse=True)]
        self.hint = self._words[0].hint.pattern

    def candidates(self, rows: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Cheaply discard the rows that cannot match.

        Keeps the rows that may contain all search words. Also keeps all non-ASCII rows, because a case-insensitive
        comparison would have to decode them.
        """
        start = FRESH.size
        for word in self._words:
            search = word.hint.search
            rows = [
                (key, row)
                for key, row in rows
                if search(text := row[start:].lower())
                or not text.isascii()
                or (b"xn--" in text and search(_without_punycode(text)))
            ]
        return rows

    def matches(self, key: bytes, packed: bytes) -> bool:
        triplet = triplet_of(packed)
        return triplet is not None and self._matches_addresses(triplet.sender, triplet.recipient)

    def is_logged_match(self, sender: str, triplet: Triplet) -> bool:
        """Return whether a mail from the log matches the search.

        The triplet lacks the sender's numbers and tags, so the logged `sender` is searched as well.
        """
        original = normal_sender(original_of(sender))
        return self._matches_addresses(to_bytes(sender), original, triplet.sender, triplet.recipient)

    def _matches_addresses(self, *addresses: bytes) -> bool:
        """Return whether every search word occurs in at least one of `addresses`."""
        forms = "\n".join(fold_name(form) for address in addresses for form in forms_of(_text(address)))
        return all(word.is_in(forms) for word in self._words)

    def candidate_lines(self, block: bytes) -> Iterator[tuple[int, bytes]]:
        """Yield (offset, line) for the lines in a mail log block that may match, last line first."""
        lowered = block.lower()
        sample = lowered[:_SAMPLE_BYTES]
        # Scan only for the rarest word: nearly every line contains the site's own domain, for example.
        choices = [word.rarest_pieces(sample) for word in self._words]
        pieces = min(choices, key=lambda choice: sum(map(sample.count, choice)))
        # A word without accents does not occur verbatim in an address that has them.
        spans = {span for piece in {*pieces, _ESCAPE, b"xn--"} for span in _lines_with(piece, lowered)}
        for begin, end in sorted(spans, reverse=True):
            addresses = b" ".join(_LOGGED_ADDRESS.findall(lowered, begin, end))
            if b"xn--" in addresses:
                addresses += b" " + _without_punycode(addresses)
            if _ESCAPE in addresses or all(word.may_be_in(addresses) for word in self._words):
                yield begin, block[begin:end]


class _Word:
    """One word of a search, in all the forms that it can have in an address."""

    def __init__(self, word: str) -> None:
        self._forms = set[str]()
        for spelling in {*spellings_of(word), *spellings_of(original_of(word))}:
            self._forms.add(fold_name(_text(to_bytes(spelling))))
            if normal := normal_sender(spelling):  # Records store the sender without numbers and tags.
                self._forms.add(fold_name(_text(normal)))
        self.hint = re.compile("|".join(map(_record_pattern, self._forms)).encode())
        self._pieces = [_logged_pieces(form) for form in self._forms]

    def is_in(self, folded: str) -> bool:
        return any(form in folded for form in self._forms)

    def may_be_in(self, logged: bytes) -> bool:
        """Return whether the lowercase log text `logged` may contain this word. False positives are possible."""
        return any(all(map(logged.count, pieces)) for pieces in self._pieces)

    def rarest_pieces(self, sample: bytes) -> set[bytes]:
        """Return substrings to scan the log for. Any line that contains this word contains at least one of them.

        For each form of the word, the substring that is rarest in `sample` is chosen.
        """
        return {min(pieces, key=sample.count) for pieces in self._pieces}


def _record_pattern(form: str) -> str:
    """Return a regex that prefilters packed greylist records for addresses that may contain `form`."""
    user, at, domain = map(re.escape, form.partition("@"))
    if not at:
        return user
    return rf"{user}(?:[+=][^@]*)?@{domain}|srs[^@]*{domain}[^@]*{user}"


def _logged_pieces(form: str) -> list[bytes]:
    """Return the substrings that must appear in a log line whose address contains `form`, longest first."""
    pieces = _VERBATIM.findall(form.encode())
    if not form.isascii():
        pieces.append(_ESCAPE)
    return sorted(pieces, key=len, reverse=True) or [b"@"]


def _without_punycode(text: bytes) -> bytes:
    """Decode the labels of internationalized domains in a lowercase text, and strip their accents."""
    return _PUNYCODE.sub(lambda label: _folded_label(label[0]), text)


@lru_cache(maxsize=256)  # If the site's own domain is such a one, every record and log line has it.
def _folded_label(label: bytes) -> bytes:
    return fold_name(spellings_of(label.decode())[-1]).encode()


def _lines_with(piece: bytes, block: bytes) -> Iterator[tuple[int, int]]:
    """Yield the start and end offsets of each line that contains `piece`."""
    end = 0
    while (found := block.find(piece, end)) >= 0:
        end = block.index(b"\n", found)
        yield block.rfind(b"\n", 0, found) + 1, end


def _text(address: bytes) -> str:
    return address.decode("utf-8", "backslashreplace")
