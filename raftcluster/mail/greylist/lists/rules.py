"""Entries of the greylist's lists, and their patterns.

=================  ============================  ==================================================================
kind               pattern                       matches
=================  ============================  ==================================================================
client             ``192.0.2.0/24``, an address  the client's address; IPv4 mapped into IPv6 is IPv4
client-name        ``example.org``               the client's verified host name: this name and all below it
sender             ``user@example.org``, ``<>``  the envelope sender in its normal form (`greylist.machine.rules`)
sender-domain      ``example.org``               this domain and all below it
recipient          ``user@example.org``          this recipient, also with a ``+extension`` that the pattern lacks
recipient-domain   ``example.org``               this domain and all below it
=================  ============================  ==================================================================

*Wide* patterns need a feature. ``*`` matches every client, while ``0.0.0.0/0`` and ``::/0`` match all clients of one IP
version. ``user@`` matches a sender or recipient at any domain. ``/.../`` is a regular expression for a client name,
sender or recipient. A client without a verified name has the name ``unknown``.

The effect *allow* exempts mail, though mail that is allowed only for its sender may have to wait if it fails SPF (see
`stages.stage4_review`). The effect *greylist* enforces a wait even if something else would exempt the mail, unless the
client has authenticated. There are two more effects for recipients. With *opt-out*, their mail is not greylisted. With
*opt-in* the other rules decide, even if the domain has opted out or the setting `recipients` requires an opt-in.

Opt-in and opt-out are evaluated first, and the most specific entry for the recipient decides. Next, the most specific
entry is chosen for each of client, client name, sender and recipient; among these, greylist takes precedence over
allow. A complete address or name is the most specific, then ``user@``, then an expression, then domains from longest to
shortest.

This module is pure: it uses no clock and does no I/O.
"""

import re
from collections.abc import Callable
from ipaddress import AddressValueError, IPv4Address, IPv4Network, IPv6Address, IPv6Network, NetmaskValueError
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.machines.feature_gate import OPEN, FeatureGate
from raftcluster.mail.greylist.machine.rules import CONTROL, normal_recipient, normal_sender

ALLOW: Final = "allow"
GREYLIST: Final = "greylist"
OPT_IN: Final = "opt-in"
OPT_OUT: Final = "opt-out"
EFFECTS: Final = (ALLOW, GREYLIST, OPT_IN, OPT_OUT)
OPTS: Final = (OPT_IN, OPT_OUT)

CLIENT: Final = "client"
CLIENT_NAME: Final = "client-name"
SENDER: Final = "sender"
SENDER_DOMAIN: Final = "sender-domain"
RECIPIENT: Final = "recipient"
RECIPIENT_DOMAIN: Final = "recipient-domain"
KINDS: Final = (CLIENT, CLIENT_NAME, SENDER, SENDER_DOMAIN, RECIPIENT, RECIPIENT_DOMAIN)
EXPRESSION_KINDS: Final = (CLIENT_NAME, SENDER, RECIPIENT)

EVERYBODY: Final = "*"
NO_NAME: Final = "unknown"

PATTERN_BYTES: Final = 320
"""Maximum length of a pattern: a 64-byte local part, an @, and a 255-byte domain (RFC 5321, 4.5.3.1)."""
LABEL_BYTES: Final = 63
"""Maximum length of a domain label (RFC 1035, 2.3.4)."""
COMMENT_CHARACTERS: Final = 500
_MAPPED_BITS: Final = 96
"""Prefix length of ::ffff:0:0/96, the network of IPv4-mapped IPv6 addresses."""
_MAPPED: Final = 0xFFFF << 32
_LOCAL_PART: Final = re.compile(r"([^ @*<>]+)@\*?")
_HIDDEN: Final = re.compile(
    r"[\x00-\x1f\x7f-\xa0\xad\u061c\u1680\u180e\u2000-\u200f\u2028-\u202f\u205f-\u206f\u3000\ud800-\udfff\ufeff"
    r"\ufff9-\ufffb\U000e0000-\U000e007f]"
)
"""Matches control characters, unusual spaces and bidirectional controls.

They are listed by code point, because `isprintable` differs between Python versions and `apply` must be deterministic.
"""


class ListEntry(NamedTuple):
    """One entry as stored. Times are in milliseconds of cluster time."""

    effect: str
    kind: str
    pattern: str
    """The pattern in its normal form."""
    comment: str
    author: str
    node: str
    """The name of the node on which the entry was added."""
    added: int
    expires: int | None
    """The time at which the entry expires, or None if it never does."""
    file: str = ""
    """The name of the file that the entry was imported from, if any."""

    @property
    def list(self) -> str:
        """The entry's list, `opt` or `rule`. Each list has at most one entry for a kind and pattern."""
        return list_of(self.effect)

    def alive(self, now: int) -> bool:
        return self.expires is None or now < self.expires


class ListQuery(NamedTuple):
    """The parts of a mail that entries are compared with, in normal form."""

    client: str
    """The client's IP address."""
    name: str
    """The client's verified host name, or empty."""
    sender: bytes
    recipient: bytes


def list_of(effect: str) -> str:
    """Return the name of the list that holds entries with this effect."""
    return "opt" if effect in OPTS else "rule"


def check_effect(effect: object, kind: object, gate: FeatureGate = OPEN) -> None:
    """Raise `Rejected` unless an entry may have this effect and kind."""
    effects = gate.visible("lists effect", EFFECTS)
    kinds = gate.visible("lists kind", KINDS)
    if effect not in effects:
        raise Rejected(
            f"no effect of an entry: {effect!a:.40}", subject="effect", remedy=f"one of {', '.join(effects)}"
        )
    if kind not in kinds:
        raise Rejected(f"no kind of entry: {kind!a:.40}", subject="kind", remedy=f"one of {', '.join(kinds)}")
    if effect in OPTS and kind not in (RECIPIENT, RECIPIENT_DOMAIN):
        raise Rejected(f"{effect} is about recipients, not about a {kind}", subject="kind")


def normal_pattern(kind: str, pattern: object) -> str:
    """Return the normal form of a pattern, or raise `Rejected`. Idempotent."""
    if type(pattern) is not str:
        raise _wrong(kind, pattern, "is no text", "write it as text")
    try:
        length = len(pattern.encode())
    except UnicodeEncodeError:
        raise _wrong(kind, pattern, "is no valid text", "an entry takes UTF-8") from None
    if length > PATTERN_BYTES:
        raise _wrong(kind, pattern, f"has {length} bytes, more than {PATTERN_BYTES}", "shorten it")
    if kind == CLIENT:
        return _network(pattern)
    if kind == SENDER:
        return "<>" if pattern in ("", "<>") else _address(kind, pattern, normal_sender)
    if kind == RECIPIENT:
        return _address(kind, pattern, normal_recipient)
    return _domain(kind, pattern)


def wide_pattern(kind: str, pattern: object) -> str | None:
    """Return the normal form of a wide pattern (`*`, `0.0.0.0/0`, `::/0`, `user@` or `/.../`), or else None."""
    if type(pattern) is not str or not is_printable(pattern) or len(pattern.encode()) > PATTERN_BYTES:
        return None
    pattern = pattern.strip()
    if kind == CLIENT:
        return pattern if pattern in (EVERYBODY, "0.0.0.0/0", "::/0") else None
    if kind in EXPRESSION_KINDS and is_expression(pattern):
        return pattern
    if kind in (SENDER, RECIPIENT) and (found := _LOCAL_PART.fullmatch(pattern)):
        normal = normal_sender if kind == SENDER else normal_recipient
        return normal(f"{found[1]}@d").decode().removesuffix("d")
    return None


def is_expression(pattern: str) -> bool:
    return len(pattern) > 2 and pattern[0] == pattern[-1] == "/"


def network_bits(pattern: str) -> tuple[int, int, int]:
    """Return the IP version, the network as a number, and the prefix length of a client pattern in normal form."""
    address, _, prefix = pattern.partition("/")
    if ":" in address:
        return 6, int(IPv6Address(address)), int(prefix)
    return 4, int(IPv4Address(address)), int(prefix)


def client_bits(client: str) -> tuple[int, int]:
    """Return a client's IP version and its address as a number. Raises `Rejected` for an invalid address."""
    try:
        if ":" not in client:
            return 4, int(IPv4Address(client))
        address = IPv6Address(client.partition("%")[0])
    except AddressValueError:
        raise Rejected(f"client {client[:80]!a} is no IP address", subject="client") from None
    return (6, int(address)) if address.ipv4_mapped is None else (4, int(address.ipv4_mapped))


def is_printable(text: str) -> bool:
    """Return True if the text is one line without hidden characters. All Python versions give the same result."""
    return _HIDDEN.search(text) is None


def to_comment(text: str) -> str:
    """Return a caller's comment or reason as one printable line that the lists accept."""
    return _HIDDEN.sub(" ", text[:COMMENT_CHARACTERS]) if type(text) is str else text


def normal_name(name: str | None) -> str:
    """Return the normal form of a client's host name, or an empty string if it is missing or Postfix's `unknown`."""
    return "" if not name or name == NO_NAME else _fold(name.rstrip("."))


def domain_of(address: bytes) -> str:
    """Return the domain of a normalized address, or an empty string if it has none.

    Bytes that are not valid UTF-8 become U+FFFD.
    """
    return address.rpartition(b"@")[2].decode("utf-8", "replace") if b"@" in address else ""


def without_extension(recipient: bytes) -> bytes:
    """Turn `user+ext@d` into `user@d`, and return any other address unchanged."""
    local, at, domain = recipient.rpartition(b"@")
    return (local.partition(b"+")[0] or local) + at + domain


def _network(pattern: str) -> str:
    address, slash, prefix = pattern.strip().partition("/")
    if slash and not (prefix.isascii() and prefix.isdigit()):
        raise _wrong(CLIENT, pattern, "has no prefix length", "for example 192.0.2.0/24")
    try:
        if ":" not in address:
            made: IPv4Network | IPv6Network = IPv4Network((address, int(prefix or 32)), strict=False)
            exact = int(IPv4Address(address))
        else:
            address = address.partition("%")[0]  # The zone is dropped, as it is from a client's address.
            six = IPv6Network((address, int(prefix or 128)), strict=False)
            exact = int(IPv6Address(address))
            made = six
            if six.prefixlen >= _MAPPED_BITS and exact >> 32 == _MAPPED >> 32:
                made = IPv4Network((int(six.network_address) - _MAPPED, six.prefixlen - _MAPPED_BITS))
                exact -= _MAPPED
    except AddressValueError, NetmaskValueError, ValueError:
        raise _wrong(CLIENT, pattern, "is no address and no network", "for example 192.0.2.0/24") from None
    if made.prefixlen == 0:
        raise _wrong(CLIENT, pattern, "is everybody", "narrow it down")
    if int(made.network_address) != exact:
        raise _wrong(CLIENT, pattern, f"has bits beyond its {made.prefixlen}", f"did you mean {made}?")
    return str(made)


def _address(kind: str, pattern: str, normal: Callable[[str], bytes]) -> str:
    local, at, domain = pattern.strip().rpartition("@")
    if not at or not local or local == "*":
        raise _wrong(kind, pattern, "is no address", f"for a whole domain there is {kind}-domain")
    found = _domain(kind, domain)
    address = normal(local + at + domain).decode()
    if CONTROL.search((local + domain).encode()):
        raise Rejected(f"the {kind} holds a control character", subject=kind)
    if not address.endswith(f"@{found}"):  # With a * or a space before the domain it would match nothing.
        raise _wrong(kind, pattern, "is no address", f"for a whole domain there is {kind}-domain")
    return address


def _domain(kind: str, pattern: str) -> str:
    domain = _fold(pattern.strip()).removeprefix("*").removeprefix(".").rstrip(".")
    if "@" in domain:
        remedy = f"for one address there is {kind.partition('-')[0]}"
        raise _wrong(kind, pattern, "is an address", remedy if kind != CLIENT_NAME else "names have no @")
    if not is_printable(domain) or any(sign in domain for sign in " */<>,;"):
        raise _wrong(kind, pattern, "holds a character that no domain has", "it matches all below it, without a *")
    if not all(0 < len(label.encode()) <= LABEL_BYTES for label in domain.split(".")):
        raise _wrong(kind, pattern, f"has an empty label, or one of more than {LABEL_BYTES} bytes", "as in example.org")
    if len(domain.encode()) > limits.NAME_BYTES:
        raise _wrong(kind, pattern, f"has more than {limits.NAME_BYTES} bytes", "shorten it")
    return domain


def _fold(text: str) -> str:
    """Lowercase only the ASCII letters, as the normalization of addresses does."""
    return text.encode("utf-8", "surrogatepass").lower().decode("utf-8", "replace")


def _wrong(kind: str, pattern: object, problem: str, remedy: str) -> Rejected:
    return Rejected(f"{kind} {pattern!a:.80} {problem}", subject=kind, remedy=remedy)
