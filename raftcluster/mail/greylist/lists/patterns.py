"""Conversion of patterns from the form that operators write to the form in which they are compared.

`apply` must not use this module, because its results depend on the node's versions of RE2 and Unicode.
"""

import re
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.dns.nameservers import packed_address
from raftcluster.mail.greylist.envelope.idn import spellings_of, to_ascii_address, to_ascii_domain
from raftcluster.mail.greylist.lists import rules
from raftcluster.mail.greylist.lists.expressions import find_problem

NUMBERS: Final = {str(number): number for number in range(256)}
"""Lookup table for parsing an octet or a prefix length. Stricter and faster than `int`."""
_PREFIX: Final = re.compile("^(?:smtp|mailto):")
"""What the export of an address book, or a link, puts before an address."""
_NOT_IN_LOCAL_PART: Final = re.compile(r'[*\s"(),:;<>@\[\\\]]')
"""The wildcard, and the characters that a local part may have only in quotes (RFC 5322, 3.2.3)."""
_QUOTED: Final = re.compile(r'"(?:[^"\\]|\\.)*"')
_NOT_IN_DOMAIN: Final = re.compile(r"(?=[\x00-\x7f])[^\w.-]")
_TYPOGRAPHY: Final = re.compile("[\xab\xb4\xbb\u2010-\u2027\u2039\u203a]")
"""Quotes, dashes and bullets that a word processor puts into or around an address."""
_TYPED: Final = str.maketrans("\xb4\u2019\u2010\u2011\u2012\u2013\u2014", "''-----")
_NETWORK_AS_NAME: Final = re.compile(r"(\d+(?:\.\d+){3})|(\d+\.\d+\.\d+)\.[^.]+|(\d+(?:\.\d+)?)(?:\.x|\.x+\.[x.]+)")
"""Matches an address, or a network such as `192.0.2.x`. The group that matches has its numbers."""
_ADDRESS_LITERAL: Final = re.compile(r"\[[\w.:]+\]")


def to_pattern(kind: str, written: object) -> str:
    """Return the normal form of a pattern, or raise `Rejected` if it is invalid.

    Unlike `rules.normal_pattern`, this also accepts wide patterns: `*`, `user@`, regular expressions and so on.
    """
    pattern = rules.wide_pattern(kind, written)
    if pattern is None:
        if isinstance(written, str) and rules.is_expression(written) and kind not in rules.EXPRESSION_KINDS:
            remedy = f"use the kind {rules.CLIENT_NAME if kind == rules.CLIENT else kind.partition('-')[0]}"
            raise Rejected(f"a {kind} cannot be a regular expression", subject=kind, remedy=remedy)
        return rules.normal_pattern(kind, written)
    if rules.is_expression(pattern) and (problem := find_problem(pattern)):
        raise Rejected(
            f"the regular expression {pattern:.80} cannot be used: {problem}",
            subject=kind,
            remedy="write it in RE2's syntax, without look-around, back references and long repetitions",
        )
    return pattern


def to_new_pattern(kind: str, written: object) -> str:
    """Like `to_pattern`, but also reject a pattern that would match no ordinary mail.

    Entries with such patterns may already be stored, so a removal or a search must use `to_pattern`.
    """
    pattern = to_pattern(kind, written)
    check_matches_mail(kind, pattern)
    return pattern


def check_matches_mail(kind: str, pattern: str) -> None:
    """Raise `Rejected` if a pattern in normal form would match no ordinary mail."""
    if mistake := find_mistake(kind, pattern):
        raise Rejected(f"{kind} {pattern!r:.80} {mistake.problem}", subject=kind, remedy=mistake.remedy)


class PatternMistake(NamedTuple):
    """Why a pattern matches no ordinary mail, and what to write instead."""

    problem: str
    remedy: str


def find_mistake(kind: str, pattern: str) -> PatternMistake | None:
    """Return the mistake in a pattern in normal form that has a character that no ordinary address or name has."""
    if kind == rules.CLIENT or pattern == "<>" or rules.is_expression(pattern):
        return None
    if kind == rules.CLIENT_NAME and (found := _NETWORK_AS_NAME.fullmatch(pattern)):
        remedy = f"write the client {to_network(''.join(found.groups('')))}"
        return PatternMistake("matches no ordinary mail, because it is compared with the client's name", remedy)
    text = pattern if pattern.isascii() and "xn--" not in pattern else spellings_of(to_ascii(pattern))[-1]
    if found := _TYPOGRAPHY.search(text):
        remedy = f"write {_TYPOGRAPHY.sub('', text.removesuffix('\u2019').translate(_TYPED))}"
        return PatternMistake(f"matches no ordinary mail, because {found[0]!r} is taken literally", remedy)
    local, at, domain = pattern.rpartition("@")
    # `normal_sender` itself puts `srs:` before a forwarded address.
    unquoted = "" if _QUOTED.fullmatch(local) else local.removeprefix("srs:" if kind == rules.SENDER else "")
    found = _NOT_IN_LOCAL_PART.search(unquoted)
    if not found and not _ADDRESS_LITERAL.fullmatch(domain):
        found = _NOT_IN_DOMAIN.search(domain)
    if not found:
        return None
    if _PREFIX.match(pattern):
        remedy = f"write {_PREFIX.sub('', pattern)}"
    elif found[0] == "*":
        escaped = re.sub(r"[.+?^$|(){}\[\]\\]", r"\\\g<0>", to_ascii(pattern))
        remedy = f"write the regular expression /^{escaped.replace('*', '.*')}{'$' if domain else ''}/"
    elif found[0] == " ":
        remedy = f'write one plain address, or if the space is a part of it, "{local}"@{domain}'
    else:
        remedy = f"write one plain {'address' if at else 'domain'}, or a regular expression as /.../"
    return PatternMistake(f"matches no ordinary mail, because {found[0]!r} is taken literally", remedy)


def to_ascii(text: str) -> str:
    """Convert the domain of a pattern, name or address to ASCII, which is the form in which they are compared."""
    if text.isascii() or rules.is_expression(text):
        return text
    return to_ascii_address(text.encode()).decode() if "@" in text else to_ascii_domain(text)


def to_key(text: str) -> str:
    """Return the form in which a normalized pattern or address is looked up. Normalizing lowercases only ASCII."""
    return text if text.isascii() or rules.is_expression(text) else to_ascii(text).lower()


def without_quotes(pattern: str) -> str:
    """Return an address as Postfix sends it, which is without the quotes of its local part."""
    local, at, domain = pattern.rpartition("@")
    return re.sub(r"\\(.)", r"\1", local[1:-1]) + at + domain if _QUOTED.fullmatch(local) else pattern


def to_network(octets: str) -> str:
    """Return the network of the IPv4 addresses that begin with some octets, such as `192.0.2`."""
    count = octets.count(".") + 1
    return f"{octets}{'.0' * (4 - count)}/{8 * count}"


def to_number(address: str) -> tuple[int, int]:
    """Return the IP version and the address as a number, like `rules.client_bits` but faster."""
    try:
        packed = packed_address(address)
    except OSError, ValueError:
        return rules.client_bits(address)
    return 4 if len(packed) == 4 else 6, int.from_bytes(packed)


def covering_addresses(address: str, delimiters: str = "") -> tuple[str, ...]:
    """Return the literal patterns that match an address, most specific first.

    For `u+x@d` these are `u+x@d`, `u@d`, `u+x@` and `u@`. Each character in `delimiters` starts an extension, like `+`.
    """
    local, at, domain = address.rpartition("@")
    if not at:  # The null sender, or an address such as `postmaster` that needs no domain.
        return (f"{address}@",) if address else ("<>",)
    if delimiters and (ends := [place for sign in f"+{delimiters}" if (place := local.find(sign)) > 0]):
        users = [local, *(local[:end] for end in sorted(ends, reverse=True))]
        return *(f"{user}@{domain}" for user in users), *(f"{user}@" for user in users)
    if "+" in local and (user := local.partition("+")[0]):
        return address, f"{user}@{domain}", f"{local}@", f"{user}@"
    return address, f"{local}@"
