"""The look-ups of a node, on a thread of their own that starts with the first one.

A check waits for a limited time and then goes on with the facts that have arrived. The look-up continues and fills the cache. While
`probes` finds the name servers silent, checks wait only for the cache.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Sequence

from raftcluster import limits
from raftcluster.aio import LoopThread
from raftcluster.errors import Unavailable
from raftcluster.greylist.lookups import blocklists
from raftcluster.greylist.lookups.facts import DnsFacts, DnsQuestion, SpfResult
from raftcluster.greylist.lookups.nameservers import Nameservers
from raftcluster.greylist.lookups.probes import Probes
from raftcluster.greylist.lookups.resolver import CachingResolver

log = logging.getLogger("raftcluster.greylist")

OnFacts = Callable[[DnsFacts], None]


class Lookups:
    """Thread: any. Callbacks are called on the thread `raftcluster-dns` or at once, and must not block."""

    def __init__(self, nameservers: Nameservers) -> None:
        self.nameservers = nameservers
        self._lock = threading.Lock()
        self._thread: LoopThread | None = None
        self._is_closed = False
        self._places = threading.Semaphore(limits.DNS_LOOKUPS)
        self._places_after_deferral = threading.Semaphore(limits.DNS_LOOKUPS)
        """Apart, because any client can fill these with slow domains of its own, and must not gain an exemption by that."""
        self._probes = Probes(nameservers)
        self._resolver = self._probes.resolver
        self._zones_tested: tuple[Sequence[str], float] = ((), 0.0)
        """The zones of the last test, and the time of the next."""

    def load_spf(self) -> None:
        """Import the library for SPF now, not at the first look-up."""
        from raftcluster.greylist.lookups import spf  # noqa: F401

    def ask(self, question: DnsQuestion, deadline: float, on_facts: OnFacts, on_late: OnFacts | None = None) -> None:
        """Call `on_facts` exactly once, within `deadline` seconds. If answers were missing then, `on_late` gets them afterwards."""
        places = self._places if on_late is None else self._places_after_deferral
        with self._lock:
            if self._is_usable() and places.acquire(blocking=False):
                work = self._answer(question, places, time.monotonic() + deadline, on_facts, on_late)
                asyncio.run_coroutine_threadsafe(work, self._started().loop)
                return
        on_facts(DnsFacts())

    def troubles(self, zones: Sequence[str]) -> dict[str, str]:
        """Alarm code -> text. Never waits; starts a test of the block lists if they are new, or if it is due."""
        with self._lock:
            tested, due = self._zones_tested
            if zones and (zones != tested or time.monotonic() >= due) and self._is_usable():
                self._zones_tested = (zones, time.monotonic() + limits.DNSBL_TEST_SECONDS)
                asyncio.run_coroutine_threadsafe(self._probes.test_zones(zones), self._started().loop)
        return self._probes.troubles(zones)

    def ranges(self, domains: Sequence[str]) -> tuple[dict[str, list[str]], dict[str, str]]:
        """The networks in the SPF record of each domain; and the problem of each whose record could not be read. Waits."""
        from raftcluster.greylist.lookups import spf

        uncached = CachingResolver(self.nameservers)
        found: dict[str, list[str]] = {}
        problems: dict[str, str] = {}

        async def fetch(domain: str) -> None:
            try:
                found[domain] = await asyncio.wait_for(spf.ranges(uncached, domain), limits.SPF_SECONDS)
            except Unavailable as error:
                problems[domain] = error.message
            except TimeoutError:
                problems[domain] = f"not read within {limits.SPF_SECONDS:g} s"

        async def fetch_all() -> None:
            await asyncio.gather(*map(fetch, domains))

        with self._lock:
            if self._is_closed:
                raise Unavailable("the node is closed", subject="greylist")
            thread = self._started()
        thread.run(fetch_all())
        return found, problems

    def close(self) -> None:
        """Answer the checks that wait, and end the thread. Idempotent."""
        with self._lock:
            self._is_closed = True
        if self._thread is not None:
            self._thread.close()

    def _is_usable(self) -> bool:
        """False after `close`, and in a fork."""
        return not self._is_closed and (self._thread is None or self._thread.is_running())

    def _started(self) -> LoopThread:
        self._thread = self._thread or LoopThread("raftcluster-dns")
        return self._thread

    # --- loop thread

    async def _answer(
        self, question: DnsQuestion, places: threading.Semaphore, end: float, on_facts: OnFacts, on_late: OnFacts | None
    ) -> None:
        facts = DnsFacts(SpfResult("temperror" if question.sender else ""))
        work = asyncio.create_task(self._collect(question, facts))
        work.add_done_callback(lambda _: places.release())
        try:
            longest = limits.DNS_SILENT_WAIT_SECONDS if self._probes.silence else limits.DNS_WAIT_SECONDS
            await asyncio.wait([work], timeout=min(longest, end - time.monotonic()))
        finally:
            on_facts(DnsFacts(facts.spf, facts.listed_by))
        if not work.done():
            self._probes.test_servers()
            await work
            if on_late is not None:
                on_late(facts)

    async def _collect(self, question: DnsQuestion, facts: DnsFacts) -> None:
        async def ask_spf() -> None:
            from raftcluster.greylist.lookups import spf

            if question.sender:
                facts.spf = await spf.evaluate(self._resolver, question.client, question.sender, question.helo)

        async def ask_dnsbl(zone: str) -> None:
            addresses = await self._resolver.query(f"{blocklists.entry_of(question.client)}.{zone}", "A") or []
            self._probes.note_answer(zone, addresses)
            if blocklists.is_listing(addresses):
                facts.listed_by = blocklists.without_keys(zone)

        for error in await asyncio.gather(ask_spf(), *map(ask_dnsbl, question.zones), return_exceptions=True):
            if isinstance(error, Exception):  # The records are a sender's, and must not leave a check unanswered.
                log.warning("a DNS look-up failed: %.200a", error)
