"""Validation and normalization of host names and IP addresses.

This module is pure: no clock, no I/O.
"""

import re
from ipaddress import ip_address
from typing import Final

from raftcluster.internal import limits
from raftcluster.internal.arguments import is_address as is_address

_NAME: Final = re.compile(r"(?!-)[a-z0-9_-]{1,63}(?<!-)(\.(?!-)[a-z0-9_-]{1,63}(?<!-))*")


def is_host(text: str) -> bool:
    """Return whether `text` is an IP address or a host name.

    Strings from DNS and from files must pass this check, because they end up in command lines.
    """
    name = text.lower().removesuffix(".")
    return is_address(text) or (len(name) <= limits.NAME_BYTES and _NAME.fullmatch(name) is not None)


def canonical(address: str) -> str:
    """Return the shortest form of an IP address. An IPv4-mapped IPv6 address is converted to IPv4.

    Raises:
        ValueError: `address` is not an IP address.
    """
    parsed = ip_address(address)
    return str(getattr(parsed, "ipv4_mapped", None) or parsed)
