"""Compiles a domain's SPF records into ranges of addresses. It runs on the resolver's event loop.

Each range has the result that `spf.evaluate` gives to the clients in it.

The compiler walks the terms in the order of an evaluation, and asks only what an evaluation for one client would. Once
that client has its result, it goes on as far as the cache reaches. It stops for good at a macro, `ptr`, `exists`, an
error, a prohibition inside an include, and where any client might exceed a limit. Clients that get so far have no
compiled result, and are evaluated.
"""

from __future__ import annotations

import math
import time
from bisect import bisect_left, bisect_right
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

import spftrace
from spftrace.evaluator import MAX_MX_RECORDS, valid_domain
from spftrace.parser import QUALIFIERS

from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.dns import spf
from raftcluster.mail.greylist.dns.facts import ClientAddress, CompiledSpf, SpfResult
from raftcluster.mail.greylist.dns.resolver import CachedAnswer, CachingResolver, Texts

_NETWORK_BYTES: Final = len(" +ip6:/128") + 45
"""A term `ip4` or `ip6` is at most this long."""


class _Stop(Exception):
    """No further term is compiled."""


class _Record(NamedTuple):
    """A record for the clients of one IP version."""

    terms: list[spf.Network | spftrace.Term]
    redirect: spftrace.Term | None
    others: str
    """The record's text without its terms `ip4` and `ip6`."""
    overlap: int
    """A client is in at most this many of the record's networks."""


class Compiler:
    """Compiles a domain's records once, and asks DNS only for what one client needs."""

    def __init__(self, resolver: CachingResolver, client: ClientAddress) -> None:
        self._resolver = resolver
        self._version = client.version
        self._bits = client.max_prefixlen
        self._client = int(client)
        self._has_result = False
        self._is_complete = True
        self._ranges: list[tuple[int, int, SpfResult]] = []
        self._answers: dict[tuple[str, str], CachedAnswer] = {}
        self._budget = spf.Budget()
        self._questions = 0
        self._dns_terms = 0
        self.end = time.monotonic() + limits.SPF_SECONDS
        self.expires = math.inf
        """The moment of `time.monotonic()` at which the first of the used answers expires."""

    async def compile(self, domain: str) -> CompiledSpf:
        """Compile the records of a domain, whose name must be in lower case."""
        otherwise = None
        with suppress(_Stop, spftrace.SpfError):
            otherwise = SpfResult(await self._add_record((domain,), None))
        size = self._bits // 8
        starts = [b""]
        results = [otherwise]
        for first, last, result in reversed(self._ranges):  # An earlier range covers the later ones.
            start = first.to_bytes(size)
            behind = last.to_bytes(size) + b"\0"
            covered = slice(bisect_left(starts, start), bisect_right(starts, behind))
            starts[covered] = (start, behind)
            results[covered] = (result, results[covered.stop - 1])
        return CompiledSpf(starts, results, self._is_complete)

    def size(self) -> int:
        """Return the approximate memory of the compiled records."""
        return 600 + 200 * len(self._ranges) + sum(200 + len(name) for name, _ in self._answers)

    async def query(self, name: str, kind: str) -> Texts:
        """Answer a later evaluation's question from the compiler's answers if possible, so that none is sent twice."""
        answer = self._answers.get((name.lower().rstrip("."), kind))
        return await self._resolver.query(name, kind) if answer is None else answer.texts

    async def _add_record(self, domains: tuple[str, ...], included_as: str | None) -> str:
        """Add the ranges in the record of the last of `domains`, and return its result for all other clients.

        For an included record, `included_as` is the result that a client gets if it passes there.
        """
        if not valid_domain(domains[-1]) or domains[-1][-1].isspace():
            raise _Stop
        texts = spf.records_among(await self._ask(domains[-1], "TXT"))
        if not texts and len(domains) == 1:
            return "none"
        if len(texts) != 1:
            raise _Stop
        self._budget.add(networks=texts[0].count(" "))
        record = (_cached_record if len(texts[0]) < limits.SPF_TERM_BYTES else _record)(texts[0], self._bits)
        self._budget.add_terms(record.others)
        self._budget.add(terms=record.overlap, size=record.overlap * _NETWORK_BYTES)
        for term in record.terms:
            result = QUALIFIERS[term.qualifier]
            if isinstance(term, spftrace.Term) and term.name == "all":
                return result
            if included_as is not None and result != "pass":
                raise _Stop
            outcome = included_as or result
            if isinstance(term, spf.Network):
                self._add_range(term.address, term.prefix, outcome, domains)
            elif term.name != "include":
                await self._add_hosts(term, outcome, domains)
            elif await self._add_record((*domains, self._target(term, domains)), outcome) == "pass":
                return result
        if record.redirect is None:
            return "neutral"
        return await self._add_record((*domains, self._target(record.redirect, domains)), included_as)

    async def _add_hosts(self, term: spftrace.Term, result: str, domains: tuple[str, ...]) -> None:
        if term.name not in ("a", "mx") or not valid_domain(target := self._target(term, domains)):
            raise _Stop
        hosts = await self._ask(target, "MX") if term.name == "mx" else [target]
        if len(hosts) > MAX_MX_RECORDS:
            raise _Stop
        kind, prefix = ("A", term.cidr4) if self._version == 4 else ("AAAA", term.cidr6)
        for host in hosts:
            for address in await self._ask(host, kind):
                self._add_range(spf.number_of(address), self._bits if prefix is None else prefix, result, domains)

    def _add_range(self, address: int, prefix: int, result: str, domains: tuple[str, ...]) -> None:
        first, last = _ends(address, self._bits - prefix)
        found = spf.named_pass(self._version, prefix, domains) if result == "pass" else SpfResult(result)
        self._ranges.append((first, last, found))
        self._has_result |= first <= self._client <= last

    def _target(self, term: spftrace.Term, domains: tuple[str, ...]) -> str:
        self._dns_terms += 1
        if self._dns_terms > spftrace.MAX_DNS_TERMS or "%" in term.raw:
            raise _Stop
        return (term.arg or domains[-1]).lower().rstrip(".")

    async def _ask(self, name: str, kind: str) -> list[str]:
        self._questions += 1
        if self._questions > limits.SPF_QUESTIONS:
            raise _Stop
        key = (name.lower().rstrip("."), kind)
        if (answer := self._answers.get(key) or self._resolver.cached(key)) is None:
            if self._has_result or time.monotonic() > self.end:
                self._is_complete = False
                raise _Stop
            answer = await self._resolver.fetch(key)
        self._answers[key] = answer
        self.expires = min(self.expires, answer.expires)
        if answer.texts is None:
            raise _Stop
        self._budget.add_answer(kind, answer.texts)
        return answer.texts


def _ends(address: int, free_bits: int) -> tuple[int, int]:
    rest = (1 << free_bits) - 1
    return address & ~rest, address | rest


def _record(text: str, bits: int) -> _Record:
    """Parse a record for clients whose addresses have this many bits.

    Raises `SpfError` if it is invalid or too large.
    """
    words = [(each, spf.network_of(each)) for each in text.split(" ") if each]
    others = " ".join(word for word, network in words if network is None)
    spf.Budget().add_terms(others)
    if not text.isprintable():
        raise _Stop
    parsed = _cached_parse(others)
    other_terms = iter(parsed.terms)
    terms: list[spf.Network | spftrace.Term] = []
    ranges = []
    for _, network in words[1:]:
        if network is None:
            if (term := next(other_terms)).is_mechanism:
                terms.append(term)
        elif network.bits == bits:
            terms.append(network)
            ranges.append(_ends(network.address, bits - network.prefix))
    overlap = 1
    reach = -1
    for first, last in sorted(ranges):
        overlap = overlap + (first <= reach)
        reach = max(reach, last)
    return _Record(terms, parsed.redirect, others, overlap)


_cached_record: Final = lru_cache(maxsize=256)(_record)  # Many domains include the same few records.
_cached_parse: Final = lru_cache(maxsize=256)(spftrace.parse)  # Without their networks, many records are equal.
