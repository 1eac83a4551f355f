"""Finds this host among the names of members, which are often longer or shorter than its host name."""

from __future__ import annotations

import platform
from collections.abc import Collection

from raftcluster.internal.arguments import plain_name
from raftcluster.transport import sockets


def named_like_this_host(names: Collection[str]) -> list[str]:
    """Return the host name if it is among `names`, or else those that differ from it only by a domain."""
    here = plain_name(platform.node())
    if here in names:
        return [here]
    return [name for name in names if here == name.partition(".")[0] or name == here.partition(".")[0]]


def name_among(names: Collection[str]) -> str | None:
    """Return the one name that fits the host name, or else an address of this host. It may wait for name servers."""
    found = named_like_this_host(names)
    if len(found) != 1:
        found = [name for name in found or names if any(map(sockets.is_local, sockets.addresses(name)))]
    return found[0] if len(found) == 1 else None
