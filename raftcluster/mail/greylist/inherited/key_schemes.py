"""The keys under which other greylisters store a mail.

A hash cannot be turned back into a triplet, but the same hash can be computed for each incoming mail. The formats are
those of postgrey 1.37, sqlgrey 1.8 and rspamd 3.4.

This module is pure: it uses no clock and does no I/O.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from hashlib import blake2b, sha1
from ipaddress import ip_address
from typing import Final, NamedTuple

from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.rules import (
    KEY_BYTES,
    key_of,
    network_of,
    normal_recipient,
    normal_sender,
    pack_triplet,
    to_bytes,
)

SQLGREY_NONE: Final = b"-undef-"
"""sqlgrey's placeholder for a missing part of the sender's address."""
_ZBASE32: Final = b"ybndrfg8ejkmcpqxot1uwisza345h769"
_PART_BYTES: Final = 256
"""Maximum number of bytes of a local part or recipient that the sqlgrey scheme examines.

This bounds the cost of its regular expressions. SMTP does not allow longer addresses.
"""
_PATTERN_PARTS: Final = 100
"""Maximum size of a recipient that is turned into a regular expression, because compiling one is slow.

The size is the recipient's length in bytes, plus 4 for each word.
"""
_NUMBER: Final = re.compile(rb"\b\d+\b")
_TAG: Final = re.compile(rb"[0-9a-z]{10}")
_HEXADECIMAL: Final = re.compile(rb"[0-9a-f]+")
_SAME_IN_POSTGREY: Final = re.compile(
    r"""(?x)
      [^0-9=] [^=]*+                                        # It has no tag, and does not begin with a number.
    | (?i:srs0) (?:= [!-*,-<>?A-~]{1,99}+){4} @ [!-?A-~]*    # It has an SRS tag, and no extension.
    | (?:prvs= [0-9a-z]{10} =)?                             # It may have a BATV tag in front of the user.
      (?! (?i:(?:ms)?prvs|btv1|srs) | [0-9]*[+@]) [!-?A-~]{1,255}+ @ [!-?A-~]*
    """
)
"""Matches senders that need no separate postgrey key, because postgrey normalizes them the same way as we do."""


class _Attempt(NamedTuple):
    """A mail with its addresses as received, and its network at the previous greylister's prefix length."""

    client: str
    network: bytes
    sender: bytes
    recipient: bytes


class KeyScheme(NamedTuple):
    """One greylister's method of computing keys, with the network prefix lengths that it used."""

    name: str
    network4: int
    network6: int

    def concerned(self, mails: Sequence[Mail]) -> Iterable[int]:
        """Return the indexes of the mails that may have keys under this scheme. Much cheaper than calling `keys`."""
        if self.name != "postgrey":
            return range(len(mails))
        is_same = _SAME_IN_POSTGREY.fullmatch
        return [at for at, mail in enumerate(mails) if not (isinstance(mail.sender, str) and is_same(mail.sender))]

    def keys(self, client: str, sender: str | bytes, recipient: str | bytes) -> list[bytes]:
        """Return the keys under which this scheme may have stored a mail, most specific first.

        The sender's key comes before any key for the whole client or domain.
        """
        network = network_of(client, self.network4, self.network6)
        return _KEYS[self.name](
            _Attempt(client, network, b"" if sender in ("<>", b"<>") else to_bytes(sender), to_bytes(recipient))
        )


@lru_cache(maxsize=2)
def from_setting(text: str) -> dict[KeyScheme, int]:
    """Parse the setting `inherited`. Return each scheme with its end time, in milliseconds of cluster time."""
    items = (item.split("/") for item in text.split())
    return {KeyScheme(name, int(four), int(six)): int(end) * 1000 for name, four, six, end in items if name in _KEYS}


def to_setting(schemes: dict[KeyScheme, int]) -> str:
    return " ".join("/".join(map(str, (*scheme, -(-end // 1000)))) for scheme, end in sorted(schemes.items()))


def inherited_key(*parts: bytes) -> bytes:
    """Hash a previous greylister's key into a record key that cannot collide with the key of a triplet."""
    return blake2b(b"\0".join(parts), digest_size=KEY_BYTES, person=b"inherited").digest()


def _triplet_keys(mail: _Attempt) -> list[bytes]:
    """Return the key of the mail's ordinary triplet, at the previous greylister's network prefix length."""
    return [key_of(pack_triplet(mail.network, normal_sender(mail.sender), normal_recipient(mail.recipient)))]


def _postgrey_keys(mail: _Attempt) -> list[bytes]:
    """Return the key of postgrey's triplet, or no key if postgrey normalizes the sender the same way as we do.

    For example, postgrey stores `4711@d` as `#@d`.
    """
    if not mail.sender[:1].isdigit() and b"=" not in mail.sender:
        return []
    sender = _postgrey_sender(mail.sender)
    return [] if normal_sender(sender) == normal_sender(mail.sender) else _triplet_keys(mail._replace(sender=sender))


def _postgrey_privacy_keys(mail: _Attempt) -> list[bytes]:
    client = network_of(mail.client, 32, 128)
    network = _postgrey_address(mail.network)
    if mail.network == client:  # With --lookup-by-host the prefix length is part of the key.
        network += client[client.index(b"/") :]
    triplet = b"/".join((network, _postgrey_sender(mail.sender), mail.recipient)).lower()
    return [
        inherited_key(sha1(each, usedforsecurity=False).hexdigest().encode())
        for each in (triplet, _postgrey_address(client))
    ]


def _postgrey_address(network: bytes) -> bytes:
    """Format a network's first address as postgrey does: IPv6 in uppercase, with all eight groups."""
    address = network.partition(b"/")[0]
    if b":" not in address:
        return address
    return b":".join(b"%X" % int(group, 16) for group in ip_address(address.decode()).exploded.split(":"))


def _postgrey_sender(sender: bytes) -> bytes:
    local, at, domain = sender.partition(b"@")
    if not at:
        return sender
    match local.split(b"="):
        case [b"prvs", one, other]:
            local = one if _TAG.match(other) and not _TAG.match(one) else other
    return _NUMBER.sub(b"#", local.partition(b"+")[0]) + at + domain


def _sqlgrey_keys(mail: _Attempt) -> list[bytes]:
    """Return the keys under which sqlgrey remembers that the mail's sender, or its whole domain, has passed."""
    local, at, domain = mail.sender.lower().partition(b"@")
    local = _sqlgrey_local(local[:_PART_BYTES], mail.recipient[:_PART_BYTES].lower()) if mail.sender else SQLGREY_NONE
    domain = domain if at else SQLGREY_NONE
    return [inherited_key(mail.network, domain, local[:64]), inherited_key(mail.network, domain)]


def _sqlgrey_local(local: bytes, recipient: bytes) -> bytes:
    """Return the local part of a sender as sqlgrey stores it.

    `RCPT` stands for the recipient, and `#` for the hashes of SRS, for bounce identifiers and for hexadecimal words.
    """
    match local.split(b"="):
        case [b"srs0", _, _, domain, user]:
            local = b"=".join((b"srs0=#=#", domain, user))
        case [b"srs1", _, *forwarder, _, _, domain, user] if forwarder:
            local = b"=".join((b"srs1=#", *forwarder, b"#=#", domain, user))
    local = local.partition(b"+")[0]
    names, labels = (re.findall(rb"[^.*-]+", part) for part in recipient.partition(b"@")[::2])
    if names and names[0] in local and len(recipient) + 4 * len(names + labels) <= _PATTERN_PARTS:
        user, domain = (rb"[.*-]++".join(map(re.escape, words)) for words in (names, labels))
        forms = b"|".join((user + rb"[.*=?~]++" + domain, domain + rb"[.*=?~]++" + user, user))
        local = re.sub(rb"(?:(?<=[.*=-])()|)(?:%s)(?(1)|(?=[.*=-]))" % forms, b"RCPT", local, count=1)
    if bounce := re.search(rb"(?:bo(?:unce)?|notice-re(?:turn|ply))[-._](?=[-._0-9a-z]+$)", local):
        local = local[: bounce.end()] + b"#"
    head, *words = re.split(rb"([-./=_])", local)
    if len(head) > 1 and _HEXADECIMAL.fullmatch(head) and re.search(rb"[a-z]{4}", local[len(head) :]):
        head = b"#"
    return head + b"".join(b"#" if _HEXADECIMAL.fullmatch(word) else word for word in words)


def _rspamd_keys(mail: _Attempt) -> list[bytes]:
    """Return rspamd's keys for a mail. Version 3.4 cannot parse a sender in UTF-8, and uses `<>` in its place."""
    senders = [mail.sender] if mail.sender.isascii() else [mail.sender, b"<>"]
    return [inherited_key(_rspamd_hash(each + mail.recipient + mail.network.partition(b"/")[0])) for each in senders]


def _rspamd_hash(envelope: bytes) -> bytes:
    """Return rspamd's hash of an envelope: the first 100 bits of its BLAKE2b digest in z-base-32, lowest bits first."""
    bits = int.from_bytes(blake2b(envelope).digest(), "little")
    return bytes(_ZBASE32[bits >> at & 31] for at in range(0, 100, 5))


_KEYS: Final[dict[str, Callable[[_Attempt], list[bytes]]]] = {
    "triplet": _triplet_keys,
    "postgrey": _postgrey_keys,
    "postgrey-privacy": _postgrey_privacy_keys,
    "sqlgrey": _sqlgrey_keys,
    "rspamd": _rspamd_keys,
}
