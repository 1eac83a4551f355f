"""Identifies this host among member names, which are often longer or shorter forms of its host name."""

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
    """Return the only one of `names` that matches this host by name or else by address, or None. May block on DNS."""
    found = named_like_this_host(names)
    if len(found) != 1:
        found = [name for name in found or names if any(map(sockets.is_local, sockets.addresses(name)))]
    return found[0] if len(found) == 1 else None
