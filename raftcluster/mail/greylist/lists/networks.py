"""Parses the networks of long lists with the C library, which is several times faster than `ipaddress`.

`apply` must not use this module.
"""

from _socket import AF_INET, AF_INET6, inet_ntop, inet_pton  # Importing pysyncobj breaks socket.inet_ntop.
from collections.abc import Mapping
from typing import Final

from raftcluster.mail.greylist.lists.patterns import NUMBERS

BITS: Final = {4: 32, 6: 128}
"""The number of bits in an address of each IP version."""


def is_plain_network(text: str) -> bool:
    """Return True if `text` is certainly a network in normal form. This fast test may give false negatives."""
    address, _, length = text.partition("/")
    family, bits = (AF_INET, 32) if "." in address else (AF_INET6, 128)
    try:
        packed = inet_pton(family, address)
        shift = bits - NUMBERS[length]
    except OSError, ValueError, KeyError:
        return False
    if not 0 <= shift < bits or int.from_bytes(packed) % (1 << shift):
        return False
    return family is AF_INET or inet_ntop(family, packed) == address


def by_prefix[T](by_address: Mapping[str, T], version: int, shift: int) -> dict[int, T]:
    """Rekey `by_address` by network prefix: each address as an integer, without its last `shift` bits.

    Malformed addresses are skipped.
    """
    family = AF_INET if version == 4 else AF_INET6
    from_bytes = int.from_bytes
    table = {}
    for address, value in by_address.items():
        try:
            table[from_bytes(inet_pton(family, address)) >> shift] = value
        except OSError, ValueError:
            continue
    return table
