"""Canonical spelling of internationalized domain names: `bücher.example` becomes `xn--bcher-kva.example`.

`apply` must not use this module, because case and compatibility mappings depend on the Unicode version of the node's
Python. Python's `idna` codec is not used because it follows the 2003 standard, which maps `faß.de` to `fass.de`; today
they are two domains (RFC 5891).
"""

import unicodedata
from contextlib import suppress
from functools import lru_cache
from typing import Final

_LABEL_CHARACTERS: Final = 63
_MAX_NON_ASCII_CHARACTERS: Final = 63
"""Maximum number of non-ASCII characters in a domain that gets encoded. Punycode takes quadratic time."""
_DOMAIN_CHARACTERS: Final = 255


def to_ascii_domain(domain: str) -> str:
    """Return a domain in the lowercase ASCII form that DNS uses.

    A string that cannot be a domain is only lowercased.
    """
    if domain.isascii() or len(domain) > _DOMAIN_CHARACTERS:
        return domain.lower()
    return _encoded(domain)


@lru_cache(maxsize=256)  # One check converts the same domain several times.
def _encoded(domain: str) -> str:
    compatible = unicodedata.normalize("NFKC", domain)  # One character may expand to 18.
    if len(compatible) > _DOMAIN_CHARACTERS:
        return domain.lower()
    lower = "".join(map(str.lower, compatible))  # Lowercase per character, to avoid the Greek final sigma.
    normal = unicodedata.normalize("NFC", lower).replace("\N{IDEOGRAPHIC FULL STOP}", ".")
    if len(normal) - len(normal.encode("ascii", "ignore")) > _MAX_NON_ASCII_CHARACTERS:
        return domain.lower()
    return ".".join(
        label if label.isascii() or len(label) > _LABEL_CHARACTERS else f"xn--{label.encode('punycode').decode()}"
        for label in normal.split(".")
    )


def to_ascii_address(address: bytes) -> bytes:
    """Return the address with its domain in ASCII. The local part, and a domain that is not UTF-8, stay as they are."""
    if address.isascii():
        return address
    local, at, domain = address.rpartition(b"@")
    if not at or domain.isascii():
        return address
    try:
        return local + at + to_ascii_domain(domain.decode()).encode()
    except UnicodeError:
        return address


def spellings_of(name: str) -> list[str]:
    """Return the distinct spellings of an address or domain: as given, with an ASCII domain, and with a Unicode one."""
    local, at, domain = name.rpartition("@")
    if domain.isascii() and "xn--" not in domain.lower():
        return [name]
    domains = [domain, to_ascii_domain(domain)]
    with suppress(UnicodeError):  # Not every label with this prefix is Punycode.
        labels = domains[1][:_DOMAIN_CHARACTERS].split(".")
        decoded = ".".join(each[4:].encode().decode("punycode") if each.startswith("xn--") else each for each in labels)
        if decoded.isprintable() and to_ascii_domain(decoded) == domains[1]:
            domains.append(decoded)
    return [local + at + each for each in dict.fromkeys(domains)]
