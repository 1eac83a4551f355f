"""DNS queries with a cache, by dnspython. Thread: one event loop."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import OrderedDict
from typing import Any

import dns.asyncresolver
import dns.exception
import dns.name
import dns.nameserver
import dns.resolver

from raftcluster import limits
from raftcluster.greylist.lookups.nameservers import Nameservers

log = logging.getLogger("raftcluster.greylist")

Texts = list[str] | None
"""Records as text: empty if there are none, None if no server has answered."""


class CachingResolver:
    """Keeps answers for their time to live, and sends equal questions that overlap once."""

    def __init__(self, nameservers: Nameservers) -> None:
        self._nameservers = nameservers
        self._cache: OrderedDict[tuple[str, str], tuple[float, Texts]] = OrderedDict()
        self._cached_bytes = 0
        self._pending: dict[tuple[str, str], asyncio.Task[Texts]] = {}
        self.answers = 0
        """The number of questions that a server has answered."""
        self._resolver = resolver = dns.asyncresolver.Resolver(configure=False)
        if nameservers.addresses:
            resolver.nameservers = [dns.nameserver.Do53Nameserver(*each) for each in nameservers.addresses]
        else:
            try:
                resolver.read_resolv_conf("/etc/resolv.conf")
            except (dns.exception.DNSException, ValueError) as error:
                log.warning("no SPF and no DNSBL: /etc/resolv.conf: %s; give --nameserver", error)
        resolver.use_edns(0)
        resolver.timeout, resolver.lifetime = limits.DNS_WAIT_SECONDS * 2, limits.DNS_QUERY_SECONDS

    async def query(self, name: str, kind: str) -> Texts:
        """The records of the kind A, AAAA, MX, PTR or TXT."""
        if not self._nameservers.may_ask_for(name):
            return []
        key = (name.lower().rstrip("."), kind)
        expires, texts = self._cache.get(key, (0.0, None))
        if time.monotonic() < expires:
            self._cache.move_to_end(key)
            return texts
        if key not in self._pending:
            self._pending[key] = asyncio.create_task(self._fetch(key))
        return await asyncio.shield(self._pending[key])

    async def _fetch(self, key: tuple[str, str]) -> Texts:
        try:
            texts, lifetime = await self._ask(*key)
        finally:
            del self._pending[key]
        if key in self._cache:
            self._cached_bytes -= _size(self._cache.pop(key)[1])
        self._cache[key] = (time.monotonic() + lifetime, texts)
        self._cached_bytes += _size(texts)
        while self._cached_bytes > limits.DNS_CACHE_BYTES:
            _, (_, oldest) = self._cache.popitem(last=False)
            self._cached_bytes -= _size(oldest)
        return texts

    async def _ask(self, name: str, kind: str) -> tuple[Texts, float]:
        """The records, and the seconds for which they stay valid."""
        try:
            absolute = dns.name.Name([*name.encode("ascii").split(b"."), b""])
        except (dns.exception.DNSException, UnicodeError):
            return [], limits.DNS_ABSENT_SECONDS
        try:
            records = (await self._resolver.resolve(absolute, kind, raise_on_no_answer=False)).rrset
        except dns.resolver.NXDOMAIN:
            records = None
        except (dns.exception.DNSException, OSError):
            return None, limits.DNS_QUERY_SECONDS
        self.answers += 1
        if records is None:
            return [], limits.DNS_ABSENT_SECONDS
        return [_text(kind, each) for each in records], min(records.ttl, limits.DNS_CACHE_SECONDS)


def _text(kind: str, record: Any) -> str:
    if kind == "TXT":
        return b"".join(record.strings).decode("utf-8", "replace")
    return str(record.exchange if kind == "MX" else record).rstrip(".")


def _size(texts: Texts) -> int:
    """The approximate memory of a cached answer."""
    return 500 + sum(60 + len(each) for each in texts or ())
