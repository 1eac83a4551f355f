"""The bytes that stand for a triplet: the text of its network, its packed form, and its key. This module is pure.

Cython compiles this module with the C types in `keys.pxd`. See `raftcluster.native` before you change it.
"""

from __future__ import annotations

from hashlib import blake2b
from ipaddress import IPv6Address
from struct import unpack_from
from typing import Final

KEY_BYTES: Final = 16

_new_hash = blake2b(digest_size=KEY_BYTES).copy  # Copying a hasher is cheaper than creating one.
_join = b"".join
_from_bytes = int.from_bytes
_DECIMALS = [b"%d" % number for number in range(256)]  # A lookup is several times as fast as formatting.
_AFTER_DOT = [b"." + each for each in _DECIMALS]
_AFTER_SLASH = [b"/" + each for each in _DECIMALS]


class _Lengths(dict[int, bytes]):
    """The packed form of each length that has occurred."""

    def __missing__(self, length: int) -> bytes:
        return self.setdefault(length, length.to_bytes(2))


_LENGTHS = _Lengths()


def pack_triplet(network: bytes, sender: bytes, recipient: bytes) -> bytes:
    """Return the three parts concatenated, each prefixed with its length (2 bytes, big-endian)."""
    return _join((_LENGTHS[len(network)], network, _LENGTHS[len(sender)], sender, _LENGTHS[len(recipient)], recipient))


def network_in(packed: bytes) -> bytes:
    """Return the network of a packed triplet."""
    return packed[2 : 2 + _from_bytes(packed[:2])]


def key_of(packed: bytes) -> bytes:
    """Return the key of a packed triplet. It is a hash, because a triplet may be too long for a key of the store."""
    hashed = _new_hash()
    hashed.update(packed)
    return hashed.digest()


def network_of_packed(address: bytes, prefix4: int, prefix6: int) -> bytes:
    """Return the network of an address that is given as its 4 or 16 bytes."""
    if len(address) != 4:
        return _ipv6_network(_from_bytes(address), prefix6)
    number = _from_bytes(address)
    number = number >> 32 - prefix4 << 32 - prefix4
    return _join(
        (
            _DECIMALS[number >> 24],
            _AFTER_DOT[number >> 16 & 255],
            _AFTER_DOT[number >> 8 & 255],
            _AFTER_DOT[number & 255],
            _AFTER_SLASH[prefix4],
        )
    )


def _ipv6_network(number: int, prefix: int) -> bytes:
    number = number >> 128 - prefix << 128 - prefix
    if prefix > 64 or not number >> 112:
        return b"%s/%d" % (str(IPv6Address(number)).encode(), prefix)
    # The trailing zeros are the longest run, so `::` abbreviates those. `IPv6Address` takes ten times as long.
    groups = b"%x:%x:%x:%x" % unpack_from(">4H", number.to_bytes(16))
    while groups.endswith(b":0"):
        groups = groups[:-2]
    return b"%s::/%d" % (groups, prefix)
