"""Tracks the addresses of the other members, whose mail is not greylisted.

A backup MX relays mail that has already passed its greylisting. Deferring that mail again would stop no spam, since a
member retries. Arbiters relay no mail and are not exempt. This node learns whether a member is an arbiter only from the
member's hello message, so a member becomes exempt only once it has connected.
"""

import ipaddress
import time
from collections.abc import Callable
from typing import Final

from raftcluster.extension import BuiltInContext
from raftcluster.internal.concurrency.occasional import Occasional

LOOK_UP_SECONDS: Final = 300.0
"""Interval at which the members' host names are resolved. They are also resolved when the set of names changes."""
RETRY_SECONDS: Final = 1.0
"""Polling interval while some member has not yet connected to this node. Also the pause after a failed step."""


class MemberAddressWatcher(Occasional):
    """Resolves the members' host names on a background thread, and passes their addresses to `on_change`."""

    def __init__(self, context: BuiltInContext, on_change: Callable[[frozenset[str]], None]) -> None:
        super().__init__("member-addresses", postpone_seconds=RETRY_SECONDS, close_seconds=1.0)
        self._context = context
        self._on_change = on_change
        self._resolver = context.resolver
        self._hosts: set[str] = set()
        self._look_up_at = 0.0
        # By id, for each member that has connected: True unless it is an arbiter.
        self._is_mail_host: dict[str, bool] = {}
        context.host.on_apply("cluster", lambda index: self.wake())

    def _step(self) -> float:
        others = [member for member in self._context.node.members.list() if member.node_id != self._context.host.id]
        for peer, link in self._context.links.links().items():
            self._is_mail_host[peer] = not link.hello.get("arbiter")
        hosts = {member.host for member in others if self._is_mail_host.get(member.node_id)}
        if hosts != self._hosts or time.monotonic() >= self._look_up_at:
            self._look_up_at = time.monotonic() + LOOK_UP_SECONDS
            self._look_up(hosts)
        if any(member.node_id not in self._is_mail_host for member in others):
            return RETRY_SECONDS
        return self._look_up_at - time.monotonic()

    def _look_up(self, hosts: set[str]) -> None:
        self._hosts = hosts
        # Postfix reports a link-local client without its interface.
        found = [each.partition("%")[0] for host in hosts for each in self._resolver.addresses(host, is_patient=True)]
        # A member at a loopback address is behind a tunnel, and mail from there may come through any local proxy.
        self._on_change(frozenset(each for each in found if not ipaddress.ip_address(each).is_loopback))
