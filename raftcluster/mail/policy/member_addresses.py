"""Keeps the addresses of the other members, whose mail is not greylisted.

A backup MX relays mail that has waited there already. Deferring it again would stop no spam, since a member retries.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable
from typing import Final

from raftcluster.internal.background import Background
from raftcluster.transport import sockets

LOOK_UP_SECONDS: Final = 300.0
"""The members' names are looked up this often, and after each change of the members."""
RETRY_SECONDS: Final = 5.0


class MemberAddressWatcher(Background):
    """Looks the members' hosts up on a thread of its own, and passes their addresses to `on_change`."""

    def __init__(self, hosts: Callable[[], Iterable[str]], on_change: Callable[[frozenset[str]], None]) -> None:
        super().__init__("member-addresses", postpone_seconds=RETRY_SECONDS, close_seconds=1.0)
        self._hosts = hosts
        self._on_change = on_change
        self._known: dict[str, list[str]] = {}

    def _step(self) -> float:
        self._known = {host: sockets.addresses(host) or self._known.get(host, []) for host in self._hosts()}
        found = (each for addresses in self._known.values() for each in addresses)
        # A member at a loopback address is behind a tunnel, and mail from there may come through any local proxy.
        self._on_change(frozenset(each for each in found if not ipaddress.ip_address(each).is_loopback))
        return LOOK_UP_SECONDS
