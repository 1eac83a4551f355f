"""Health probes for name servers and blocklists, and the resulting alarms.

A failed lookup may be the fault of a sender's domain, so it only triggers a probe: a query that no sender can
influence. Only probes can establish that the name servers are not working.
"""

import asyncio
import os
import time
from collections.abc import Sequence
from typing import Final

from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.dns import blocklists
from raftcluster.mail.greylist.dns.nameservers import Nameservers, Server
from raftcluster.mail.greylist.dns.resolver import CachingResolver, exchange
from raftcluster.mail.greylist.dns.wire import to_question

DNS_PROBES: Final = 3
"""Number of consecutive failed probes after which a name server or blocklist counts as broken."""
DNS_PROBE_SECONDS: Final = 5.0
"""Minimum interval between tests of the name servers, and between the extra tests of a skipped blocklist."""


log = get_queued_logger("raftcluster.greylist")

_REFUSED: Final = "refuses this node's queries with {} (use your own resolver, and stay within the list's quota)"
_SILENT: Final = "does not answer (check the setting dnsbl, and that the list serves this node's resolver)"
_LISTS_ALL: Final = "lists every address, even 127.0.0.1 (remove it from the setting dnsbl)"
_LISTS_LOOPBACK: Final = "lists 127.0.0.1, which no list may (correct it, or remove it from the setting dnsbl)"


class Probes:
    """Tests name servers and blocklists. Runs on the resolver's loop, but any thread may call `alarms`."""

    def __init__(self, nameservers: Nameservers) -> None:
        self.resolver = CachingResolver(nameservers, self.test_servers)
        self.silence = ""
        """The alarm text while no name server works, and an empty string otherwise."""
        self._needs_test = False
        self._testing: asyncio.Task[None] | None = None
        # The problem that each zone's last test found, or an empty string.
        self._zones: dict[str, str] = {}
        self._retests: dict[str, asyncio.Task[None]] = {}
        # For each zone, when its last refusal expires, and the message for that refusal.
        self._refusals: dict[str, tuple[float, str]] = {}

    def alarms(self, zones: Sequence[str]) -> dict[str, str]:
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

        The test is repeated for as long as the first server is failing.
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
            self.silence = "" if any(works) else problem
            await asyncio.sleep(DNS_PROBE_SECONDS)

    def _is_first_failing(self) -> bool:
        return any(each in self.resolver.failing for each in self.resolver.nameservers.servers()[:1])

    def note_answer(self, zone: str, addresses: list[str]) -> None:
        """Record a blocklist's answer to a check's query, if that answer is a refusal.

        Probes alone would miss this, because a list whose quota is exceeded may still answer for its test entries.
        """
        if code := blocklists.refusal(addresses):
            self._refusals[zone] = (time.monotonic() + limits.DNSBL_TEST_SECONDS, _REFUSED.format(code))

    def usable_zones(self, zones: Sequence[str]) -> list[str]:
        """Return the blocklists that a check should query, and schedule another test of the others.

        A silent list would tie up the lookups that the working ones need, and one that lists everyone would make every
        client suspicious. A list that refuses some queries, or lacks the test entry, may still give useful answers.
        """
        usable = []
        for zone in zones:
            if self._zones.get(zone) not in (_SILENT, _LISTS_ALL):
                usable.append(zone)
            elif zone not in self._retests:
                self._retests[zone] = asyncio.create_task(self._retest_zone(zone))
        return usable

    async def test_zones(self, zones: Sequence[str]) -> None:
        """Query each blocklist for its test entries. Each result takes effect without waiting for the others."""
        self._zones = {zone: self._zones.get(zone, "") for zone in zones}
        await asyncio.gather(*map(self._test_zone, zones))

    async def _retest_zone(self, zone: str) -> None:
        try:
            await self._test_zone(zone)
            await asyncio.sleep(DNS_PROBE_SECONDS)
        finally:
            del self._retests[zone]

    async def _test_zone(self, zone: str) -> None:
        problem = await self._find_problem(zone)
        if zone in self._zones:  # It may have been removed from the setting meanwhile.
            self._zones[zone] = problem

    async def _find_problem(self, zone: str) -> str:
        listed = await self._addresses(f"{blocklists.ALWAYS_LISTED}.{zone}")
        if listed is None:
            return _SILENT
        if code := blocklists.refusal(listed):
            return _REFUSED.format(code)
        if not blocklists.is_listing(listed):
            return (
                "lacks the test entry 127.0.0.2: it is misspelled, shut down, or filtered by the resolver "
                "(check the setting dnsbl)"
            )
        loopback = await self._addresses(f"{blocklists.NEVER_LISTED}.{zone}")
        if loopback is None:  # A home-made list may answer only for the addresses that it lists.
            return _LISTS_ALL if self._zones.get(zone) == _LISTS_ALL else ""
        if not blocklists.is_listing(loopback):
            return ""
        # A list of unroutable networks has all of 127.0.0.0/8, and is still right about real clients.
        ordinary = await self._addresses(f"{blocklists.ORDINARY}.{zone}")
        return _LISTS_ALL if ordinary is None or blocklists.is_listing(ordinary) else _LISTS_LOOPBACK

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
