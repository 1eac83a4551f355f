"""The look-ups of a node, on a thread of their own that starts with the first one.

A check waits for a limited time and then goes on with the facts that have arrived. The look-up continues and fills the cache. While
the name servers are silent, checks wait only for the cache.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING

from raftcluster import limits
from raftcluster.aio import LoopThread
from raftcluster.errors import Unavailable
from raftcluster.greylist.lookups.facts import DnsFacts, DnsQuestion, SpfResult
from raftcluster.greylist.lookups.nameservers import Nameservers

if TYPE_CHECKING:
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
        self._overdue = self._answers = 0
        """Checks that have waited in vain since the resolver had so many answers."""

    def ask(self, question: DnsQuestion, deadline: float, on_facts: OnFacts, on_late: OnFacts | None = None) -> None:
        """Call `on_facts` exactly once, within `deadline` seconds. If answers were missing then, `on_late` gets them afterwards."""
        with self._lock:
            is_usable = not self._is_closed and (self._thread is None or self._thread.is_running())  # not in a fork
            if is_usable and self._places.acquire(blocking=False):
                work = self._answer(question, time.monotonic() + deadline, on_facts, on_late)
                asyncio.run_coroutine_threadsafe(work, self._started().loop)
                return
        on_facts(DnsFacts())

    def ranges(self, domains: Sequence[str]) -> tuple[dict[str, list[str]], dict[str, str]]:
        """The networks in the SPF record of each domain; and the problem of each whose record could not be read. Waits."""
        from raftcluster.greylist.lookups import resolver, spf

        uncached = resolver.CachingResolver(self.nameservers)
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

    def _started(self) -> LoopThread:
        self._thread = self._thread or LoopThread("raftcluster-dns")
        return self._thread

    # --- loop thread

    @cached_property
    def _resolver(self) -> CachingResolver:
        from raftcluster.greylist.lookups.resolver import CachingResolver

        return CachingResolver(self.nameservers)

    async def _answer(self, question: DnsQuestion, end: float, on_facts: OnFacts, on_late: OnFacts | None) -> None:
        facts = DnsFacts(SpfResult("temperror" if question.sender else ""))
        work = asyncio.create_task(self._collect(question, facts))
        work.add_done_callback(lambda _: self._places.release())
        try:
            longest = limits.DNS_SILENT_WAIT_SECONDS if self._is_silent() else limits.DNS_WAIT_SECONDS
            await asyncio.wait([work], timeout=min(longest, end - time.monotonic()))
        finally:
            on_facts(DnsFacts(facts.spf, facts.listed_by))
        if not work.done():
            self._overdue += 1
            if self._is_silent() and self._overdue == limits.DNS_SILENT_CHECKS:
                log.warning("the name servers do not answer: greylisting without SPF and DNSBL until they do")
            await work
            if on_late is not None:
                on_late(facts)

    def _is_silent(self) -> bool:
        if self._answers != self._resolver.answers:
            self._overdue, self._answers = 0, self._resolver.answers
        return self._overdue >= limits.DNS_SILENT_CHECKS

    async def _collect(self, question: DnsQuestion, facts: DnsFacts) -> None:
        async def ask_spf() -> None:
            from raftcluster.greylist.lookups import spf

            if question.sender:
                facts.spf = await spf.evaluate(self._resolver, question.client, question.sender, question.helo)

        async def ask_dnsbl(zone: str) -> None:
            reversed_address = question.client.reverse_pointer.rsplit(".", 2)[0]
            if any(map(_is_listing, await self._resolver.query(f"{reversed_address}.{zone}", "A") or ())):
                facts.listed_by = zone

        for error in await asyncio.gather(ask_spf(), *map(ask_dnsbl, question.zones), return_exceptions=True):
            if isinstance(error, Exception):  # The records are a sender's, and must not leave a check unanswered.
                log.warning("a DNS look-up failed: %.200a", error)


def _is_listing(address: str) -> bool:
    """False for the codes with which lists refuse a query, and for the addresses of a list's domain that has been sold."""
    return address.startswith("127.") and not address.startswith("127.255.255.") and address != "127.0.0.1"
