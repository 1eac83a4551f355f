"""Says by which texts a search finds an address. The help desk, the mail log and the quarantine all go by this.

A person knows the sender as `ann@bücher.example`. On its way, that address may have got an extension, a BATV tag of its
own server, and the SRS wrappers of forwarders:

    SRS0=hQ2x=T7=xn--bcher-kva.example=prvs=1234abcdef=ann+shop@forwarder.example

`forms_of` takes these layers off one by one, and a search finds the mail by any of the results. What discards or
releases mail by an address does not use them, but compares the envelope as it is.
"""

from __future__ import annotations

import re
import unicodedata
from typing import Final
from urllib.parse import unquote

from raftcluster.mail.greylist.envelope.idn import spellings_of

_WRAPPERS: Final = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        # A forwarder writes SRS0=hash=day=domain=user@forwarder, and a second one makes that SRS1.
        r"(?:srs0|srs1[=+-][^=]+=[^=]+=)[=+-][^=]+=[^=]+=(?P<domain>[^=]+)=(?P<user>.+)@[^@]*",
        # A record of the greylist has those two without their hashes and days.
        r"srs:(?P<domain>[^=]+)=(?P<user>.+)@[^@]*",
        r"srs:[^=]+=(?P<domain>[^=]+)=(?P<user>.+)@[^@]*",
        # With BATV, the sender's own server puts a tag before the user, or behind it.
        r"(?:(?:ms)?prvs1?=[^=@]+=|btv1==[^=@]+==)(?P<user>.+)@(?P<domain>[^@]*)",
        r"prvs=(?P<user>[^=@]+)=[0-9]{4}[0-9a-f]{6}@(?P<domain>[^@]*)",
    )
]
_MOST_LAYERS: Final = 4
"""This many wrappers are taken off an address, so that a sender cannot make a search slow."""
_EXTENSION: Final = re.compile(r"^([^+@]+)\+[^@]*(?=@|$)")
_LINK: Final = re.compile(r"\[?mailto:([^\s?\]]+)\S*", re.IGNORECASE)
_AROUND_WORD: Final = ',;"<>()„“”«»、'
_INVISIBLE: Final = re.compile("[\u00ad\u200b-\u200f\u202a-\u202e\u2060-\u2069\ufe0f\ufeff]")
"""A reader does not see these characters, and so does not type them into a search."""
_ACCENTS: Final = re.compile("(?<=[a-z])[\u0300-\u036f]+")
_STROKES: Final = str.maketrans("øłđ", "old")
"""Unicode does not take these letters apart into a plain one and its accent."""


def forms_of(address: str) -> list[str]:
    """Return the texts by which an address is found. The first one is the address as it is."""
    layers = [[address]]
    while len(layers) <= _MOST_LAYERS and (inner := [each for outer in layers[-1] for each in _unwrapped(outer)]):
        layers.append(inner)
    forms = [form for layer in layers for form in layer]
    # In a wrapper, a plus sign may be a part of the hash.
    forms += [_EXTENSION.sub(r"\1", form) for form in forms if "+" in form and not _unwrapped(form)]
    return [spelling for form in dict.fromkeys(forms) for spelling in spellings_of(form)]


def original_of(address: str) -> str:
    """Return the address as it was before SRS and BATV rewrote it. Their hashes and tags differ from day to day."""
    for _ in range(_MOST_LAYERS):
        if inner := _unwrapped(address):
            address = inner[-1]
    return address


def _unwrapped(address: str) -> list[str]:
    """Return what is inside the outermost wrapper of an address. Some wrappers can be read in two ways."""
    if "=" not in address:
        return []
    return [f"{found['user']}@{found['domain']}" for wrapper in _WRAPPERS if (found := wrapper.fullmatch(address))]


def without_link(text: str) -> str:
    """Return the address in a pasted link such as `mailto:ann@example.org?subject=Hi`, and any other text as it is."""
    link = _LINK.fullmatch(text.strip())
    address = unquote(link[1]) if link else ""
    return address if "@" in address else text


def words_of(text: str) -> list[str]:
    """Return the words of a search without the punctuation around them, so that `Lee, Ann` also finds `Ann Lee`."""
    words = [without_link(word.strip(_AROUND_WORD)) for word in text.split()]
    return [word for word in words if fold(word)] or text.split()


def fold(text: str) -> str:
    """Return the text as it is compared: without case and invisible characters, and with one space between words."""
    if not text.isascii():
        text = unicodedata.normalize("NFKC", _INVISIBLE.sub("", text)).encode("utf-8", "backslashreplace").decode()
    return " ".join(text.casefold().split())


def fold_name(text: str) -> str:
    """Do as `fold` does, and also take the accents off Latin letters, so that `Jorg Muller` finds `Jörg Müller`."""
    folded = fold(text)
    if folded.isascii():
        return folded
    return unicodedata.normalize("NFC", _ACCENTS.sub("", unicodedata.normalize("NFD", folded))).translate(_STROKES)
