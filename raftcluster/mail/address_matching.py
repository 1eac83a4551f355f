"""Address normalization for searches. Shared by the help desk, the mail log and the quarantine.

A person knows the sender as `ann@bücher.example`. In transit, that address may have gained an extension, a BATV tag
from its own server, and SRS wrappers from forwarders:

    SRS0=hQ2x=T7=xn--bcher-kva.example=prvs=1234abcdef=ann+shop@forwarder.example

`forms_of` strips these layers one by one, and a search finds the mail by any of the results. Operations that discard or
release mail by address do not use these forms, but compare the envelope as it is.
"""

import re
import unicodedata
from typing import Final
from urllib.parse import unquote

from raftcluster.mail.greylist.envelope.idn import spellings_of

_WRAPPERS: Final = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        # A forwarder writes SRS0=hash=day=domain=user@forwarder, and a second one turns that into SRS1.
        r"(?:srs0|srs1[=+-][^=]+=[^=]+=)[=+-][^=]+=[^=]+=(?P<domain>[^=]+)=(?P<user>.+)@[^@]*",
        # A greylist record stores those two forms without their hashes and days.
        r"srs:(?P<domain>[^=]+)=(?P<user>.+)@[^@]*",
        r"srs:[^=]+=(?P<domain>[^=]+)=(?P<user>.+)@[^@]*",
        # With BATV, the sender's own server puts a tag before or after the user.
        r"(?:(?:ms)?prvs1?=[^=@]+=|btv1==[^=@]+==)(?P<user>.+)@(?P<domain>[^@]*)",
        r"prvs=(?P<user>[^=@]+)=[0-9]{4}[0-9a-f]{6}@(?P<domain>[^@]*)",
    )
]
_MAX_LAYERS: Final = 4
"""Maximum number of wrappers stripped from an address, so that a sender cannot slow down a search."""
_EXTENSION: Final = re.compile(r"^([^+@]+)\+[^@]*(?=@|$)")
_LINK: Final = re.compile(r"\[?mailto:([^\s?\]]+)\S*", re.IGNORECASE)
_AROUND_WORD: Final = ",;\"'`<>()„“”‚‘’«»‹›、"
_END_OF_SENTENCE: Final = ".:!?…。"
_INVISIBLE: Final = re.compile("[\u00ad\u200b-\u200f\u202a-\u202e\u2060-\u2069\ufe0f\ufeff]")
"""Invisible characters, which a user would not type into a search."""
_ACCENTS: Final = re.compile("(?<=[a-z])[\u0300-\u036f]+")
_STROKES: Final = str.maketrans("øłđ", "old")
"""Replacements for letters that Unicode does not decompose into a base letter and an accent."""


def forms_of(address: str) -> list[str]:
    """Return the forms of an address that a search matches against, starting with the address itself."""
    layers = [[address]]
    while len(layers) <= _MAX_LAYERS and (inner := [each for outer in layers[-1] for each in _unwrapped(outer)]):
        layers.append(inner)
    forms = [form for layer in layers for form in layer]
    # In a wrapper, a plus sign may be a part of the hash.
    forms += [_EXTENSION.sub(r"\1", form) for form in forms if "+" in form and not _unwrapped(form)]
    return [spelling for form in dict.fromkeys(forms) for spelling in spellings_of(form)]


def original_of(address: str) -> str:
    """Return the address as it was before SRS and BATV rewrote it, without the hashes and tags that change daily."""
    for _ in range(_MAX_LAYERS):
        if inner := _unwrapped(address):
            address = inner[-1]
    return address


def _unwrapped(address: str) -> list[str]:
    """Return the address inside the outermost SRS or BATV wrapper, or an empty list if there is no wrapper.

    The result is a list because some wrappers can be read in two ways.
    """
    if "=" not in address:
        return []
    return [f"{found['user']}@{found['domain']}" for wrapper in _WRAPPERS if (found := wrapper.fullmatch(address))]


def without_link(text: str) -> str:
    """Extract the address from a pasted link such as `mailto:ann@example.org?subject=Hi`. Other text is unchanged."""
    link = _LINK.fullmatch(text.strip())
    address = unquote(link[1]) if link else ""
    return address if "@" in address else text


def words_of(text: str) -> list[str]:
    """Return the words of a search without the punctuation around them, so that `Lee, Ann` also finds `Ann Lee`."""
    words = [without_link(word.lstrip(_AROUND_WORD).rstrip(_AROUND_WORD + _END_OF_SENTENCE)) for word in text.split()]
    return [word for word in words if fold(word)] or text.split()


def fold(text: str) -> str:
    """Normalize text for comparison: fold its case, drop invisible characters, and collapse whitespace."""
    if not text.isascii():
        text = unicodedata.normalize("NFKC", _INVISIBLE.sub("", text)).encode("utf-8", "backslashreplace").decode()
    return " ".join(text.casefold().split())


def fold_name(text: str) -> str:
    """Like `fold`, but also strip accents from Latin letters, so that `Jorg Muller` finds `Jörg Müller`."""
    folded = fold(text)
    if folded.isascii():
        return folded
    return unicodedata.normalize("NFC", _ACCENTS.sub("", unicodedata.normalize("NFD", folded))).translate(_STROKES)
