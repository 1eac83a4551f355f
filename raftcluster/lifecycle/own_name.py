"""Identifies this host among member names, which are often longer or shorter forms of its host name."""

import platform
from collections.abc import Collection

from raftcluster.internal.arguments import plain_name
from raftcluster.transport import sockets


def named_like_this_host(names: Collection[str]) -> list[str]:
    """Return the entries of `names` that match this host's name.

    An exact match is returned alone. Otherwise the names that differ only by a domain suffix are returned.
    """
    here = plain_name(platform.node())
    if here in names:
        return [here]
    return [name for name in names if here == name.partition(".")[0] or name == here.partition(".")[0]]


def name_among(names: Collection[str]) -> str | None:
    """Return the entry of `names` that identifies this host, or None unless exactly one does.

    Entries are matched by host name first, and then by address. May block on a DNS lookup.
    """
    found = named_like_this_host(names)
    if len(found) != 1:
        found = [name for name in found or names if any(map(sockets.is_local, sockets.addresses(name)))]
    return found[0] if len(found) == 1 else None
