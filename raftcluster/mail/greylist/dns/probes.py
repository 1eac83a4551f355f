"""Health probes for name servers and blocklists, and the resulting alarms.

A failed lookup may be the fault of a sender's domain, so it only triggers a probe: a query that no sender can
influence. Only probes can establish that the name servers are not working.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Sequence
from typing import Final

from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.dns import blocklists
from raftcluster.mail.greylist.dns.nameservers import RESOLV_CONF, Nameservers, Server
from raftcluster.mail.greylist.dns.resolver import CachingResolver, exchange
from raftcluster.mail.greylist.dns.wire import to_question

DNS_PROBES: Final = 3
"""Number of consecutive failed probes after which a name server or blocklist counts as broken."""
DNS_PROBE_SECONDS: Final = 5.0
"""Minimum interval between tests of the name servers."""


log = get_logger("raftcluster.greylist")

_REFUSED: Final = "refuses this node's queries with {} (use your own resolver, and stay within the list's quota)"


class Probes:
    """Tests name servers and blocklists. Runs on the resolver's loop, but any thread may call `troubles`."""

    def __init__(self, nameservers: Nameservers) -> None:
        self.resolver = CachingResolver(nameservers, self.test_servers)
        self.silence = ""
        """The alarm text while no name server works, and an empty string otherwise."""
        self._needs_test = False
        self._testing: asyncio.Task[None] | None = None
        # The problem that each zone's last test found, or an empty string.
        self._zones: dict[str, str] = {}
        # For each zone, when its last refusal expires, and the message for that refusal.
        self._refusals: dict[str, tuple[float, str]] = {}

    def troubles(self, zones: Sequence[str]) -> dict[str, str]:
        """Return the messages of the active DNS alarms, by alarm code."""
        if self.silence:
            remedy = "repair this host's resolver, or specify a working one with serve --nameserver"
            return {"dns": f"this node is greylisting without SPF and block lists: {self.silence} ({remedy})"}
        problems = [f"{blocklists.without_keys(zone)} {problem}" for zone in zones if (problem := self._problem(zone))]
        return {"dnsbl": "; ".join(f"the block list {each}" for each in problems)} if problems else {}

    def _problem(self, zone: str) -> str:
        end, refusal = self._refusals.get(zone, (0.0, ""))
        return refusal if time.monotonic() < end else self._zones.get(zone, "")

    def test_servers(self) -> None:
        """Schedule a test of the name servers.

        The test is repeated for as long as the first server is failing, or no server is configured.
        """
        self._needs_test = True
        if self._testing is None or self._testing.done():
            self._testing = asyncio.create_task(self._test_servers())

    async def _test_servers(self) -> None:
        while self._needs_test or self.silence or self._is_first_failing():
            self._needs_test = False
            servers = self.resolver.nameservers.servers()
            works = await asyncio.gather(*map(_is_responsive, servers))
            failing = [server for server, is_working in zip(servers, works, strict=True) if not is_working]
            names = ", ".join(f"{host} port {port}" for host, port in failing)
            problem = f"these name servers do not answer, or answer too late: {names}"
            if failing and failing != self.resolver.failing:
                log.warning("%s", problem)
            self.resolver.failing = failing
            self.silence = "" if any(works) else problem if servers else f"{RESOLV_CONF} lists no name server"
            await asyncio.sleep(DNS_PROBE_SECONDS)

    def _is_first_failing(self) -> bool:
        return any(each in self.resolver.failing for each in self.resolver.nameservers.servers()[:1])

    def note_answer(self, zone: str, addresses: list[str]) -> None:
        """Record a blocklist's answer to a check's query, if that answer is a refusal.

        Probes alone would miss this, because a list whose quota is exceeded may still answer for its test entries.
        """
        if code := blocklists.refusal(addresses):
            self._refusals[zone] = (time.monotonic() + limits.DNSBL_TEST_SECONDS, _REFUSED.format(code))

    async def test_zones(self, zones: Sequence[str]) -> None:
        """Query each blocklist for its test entries."""
        self._zones = dict(zip(zones, await asyncio.gather(*map(self._test_zone, zones)), strict=True))

    async def _test_zone(self, zone: str) -> str:
        listed = await self._addresses(f"{blocklists.ALWAYS_LISTED}.{zone}")
        if listed is None:
            return "does not answer (check the setting dnsbl, and that the list serves this node's resolver)"
        if code := blocklists.refusal(listed):
            return _REFUSED.format(code)
        if not blocklists.is_listing(listed):
            return (
                "lacks the test entry 127.0.0.2: it is misspelled, shut down, or filtered by the resolver "
                "(check the setting dnsbl)"
            )
        if blocklists.is_listing(await self._addresses(f"{blocklists.NEVER_LISTED}.{zone}") or ()):
            return "lists every address, even 127.0.0.1 (remove it from the setting dnsbl)"
        return ""

    async def _addresses(self, name: str) -> list[str] | None:
        for _ in range(DNS_PROBES):
            if (answer := await self.resolver.ask_block_list(name.rstrip("."))) is not None:
                return answer.texts
        return None


async def _is_responsive(server: Server) -> bool:
    """Return True if the server answers a query for a nonexistent name within a check's DNS timeout.

    The name is random, so that no cache has it, and it cannot be registered.
    """
    for _ in range(DNS_PROBES):
        question = to_question(os.urandom(2), f"_probe-{os.urandom(6).hex()}.com", "A")
        if await exchange(server, question, limits.DNS_WAIT_SECONDS) is not None:
            return True
    return False
