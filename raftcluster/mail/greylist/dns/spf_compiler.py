"""Compiles a domain's SPF records (RFC 7208) into address ranges, so that later clients need only a binary search.

For example, `v=spf1 ip4:192.0.2.0/24 -all` becomes three ranges: the addresses below that network fail, those in it
pass, and those above it fail. Each range has the result that `spf.evaluate` would return for the clients in it.

The compiler processes the terms from left to right, like the RFC's `check_host()`. It runs on behalf of one client, and
sends only the DNS queries that an evaluation for that client would send. Once that client has its result, the compiler
continues as far as cached answers allow.

It stops permanently at anything that ranges cannot express: a macro, `ptr`, `exists`, an error, a non-pass term other
than `all` in an included record, and the point at which any client might exceed a limit. The ranges compiled so far
remain valid, because the first match decides. All other clients have no compiled result, and are evaluated normally.

Everything here runs on the resolver's event loop.
"""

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
from raftcluster.mail.greylist.dns.resolver import CachedAnswer, CachingResolver, Texts
from raftcluster.mail.greylist.dns.results import ClientAddress, CompiledSpf, SpfResult

_MAX_NETWORK_TERM_BYTES: Final = len(" +ip6:/128") + 45
"""Maximum length of an `ip4` or `ip6` term. An IPv6 address has at most 45 characters."""
_PARSER_CACHE_SIZE: Final = 256
"""Capacity of each of the two caches of parsed records."""


class _StopCompiling(Exception):
    """Raised to stop compiling. Clients that are not yet in any range are left to `spf.evaluate`."""


class _Record(NamedTuple):
    """A parsed SPF record, for the clients of one IP version."""

    mechanisms: list[spf.Network | spftrace.Term]
    """The mechanisms in record order, without networks of the other IP version."""
    redirect: spftrace.Term | None
    text_without_networks: str
    """The record's text without its valid `ip4` and `ip6` terms."""
    max_overlap: int
    """Upper bound on the number of the record's networks that contain any one client."""


class _Range(NamedTuple):
    """An inclusive range of addresses with its SPF result. Where ranges overlap, the earlier one wins."""

    first: int
    last: int
    result: SpfResult


class Compiler:
    """A single-use compiler for a domain's SPF records, which queries DNS only for what one client needs."""

    def __init__(self, resolver: CachingResolver, client: ClientAddress) -> None:
        self._resolver = resolver
        self._version = client.version
        self._bits = client.max_prefixlen
        self._client = int(client)
        self._has_client_matched = False
        # Becomes False if compiling stops only because a DNS answer is missing.
        self._is_complete = True
        # In the order of their mechanisms. Ranges may overlap.
        self._ranges: list[_Range] = []
        self._answers: dict[tuple[str, str], CachedAnswer] = {}
        self._budget = spf.Budget()
        self._questions = 0
        self._dns_terms = 0
        self.end = time.monotonic() + limits.SPF_SECONDS
        """The `time.monotonic()` deadline for the compilation and any subsequent evaluation."""
        self.expires = math.inf
        """The earliest expiry time of the DNS answers used so far, by `time.monotonic()`."""

    async def compile(self, domain: str) -> CompiledSpf:
        """Compile the records of a domain, whose name must be in lower case."""
        default_result = None
        with suppress(_StopCompiling, spftrace.SpfError):
            default_result = SpfResult(await self._add_record((domain,), included_as=None))

        # The table begins as one range of all addresses, since the empty string sorts before each of them. The first
        # mechanism that matches decides (RFC 7208, 4.6.2). So the ranges are entered from the last to the first, and
        # each overwrites what it covers.
        address_bytes = self._bits // 8
        starts = [b""]
        results = [default_result]
        for first, last, result in reversed(self._ranges):
            start = first.to_bytes(address_bytes)
            # This sorts between `last` and the next address. Unlike `last + 1`, it exists for the highest address.
            after_last = last.to_bytes(address_bytes) + b"\0"
            covered = slice(bisect_left(starts, start), bisect_right(starts, after_last))
            result_after_last = results[covered.stop - 1]
            starts[covered] = (start, after_last)
            results[covered] = (result, result_after_last)
        return CompiledSpf(starts, results, self._is_complete)

    def size(self) -> int:
        """Return roughly how many bytes of memory the compiled records take."""
        return 600 + 200 * len(self._ranges) + sum(200 + len(name) for name, _ in self._answers)

    async def query(self, name: str, kind: str) -> Texts:
        """Resolve a query for `spf.evaluate`, reusing the compiler's answers so that no query is sent twice."""
        answer = self._answers.get((name.lower().rstrip("."), kind))
        if answer is None:
            return await self._resolver.query(name, kind)
        return answer.texts

    async def _add_record(self, domains: tuple[str, ...], included_as: str | None) -> str:
        """Add the ranges from one domain's SPF record, and return the record's result for clients outside them.

        `domains` starts with the sender's domain, followed by each `include` and `redirect` target, and ends with the
        domain to compile. For an included record, `included_as` is the final result for a client that passes that
        record. Otherwise it is None.
        """
        domain = domains[-1]
        if not valid_domain(domain) or domain[-1].isspace():
            raise _StopCompiling
        texts = spf.records_among(await self._ask(domain, "TXT"))
        if not texts and len(domains) == 1:
            return "none"  # The sender's domain publishes no SPF record (RFC 7208, 4.5).
        if len(texts) != 1:
            # Several records are a permerror (4.5), and so is none at the target of `include` or `redirect` (5.2, 6.1).
            raise _StopCompiling
        record = self._parse_within_budget(texts[0])

        for mechanism in record.mechanisms:
            result = QUALIFIERS[mechanism.qualifier]
            if isinstance(mechanism, spftrace.Term) and mechanism.name == "all":
                return result  # Later mechanisms and a `redirect` are ignored (5.1).
            if included_as is not None and result != "pass":
                # `include` matches only on a pass (5.2). A client that matches here would continue in the including
                # record, so this mechanism has no final result to assign to a range.
                raise _StopCompiling
            final_result = included_as or result
            if isinstance(mechanism, spf.Network):
                self._add_range(mechanism.address, mechanism.prefix, final_result, domains)
            elif mechanism.name == "include":
                target = self._target(mechanism, domains)
                included_default = await self._add_record((*domains, target), included_as=final_result)
                if included_default == "pass":
                    return result  # The included record passes all other clients, as `+all` does, so they match here.
            else:
                await self._add_hosts(mechanism, final_result, domains)

        if record.redirect is None:
            return "neutral"  # This is the default result if no mechanism matches (4.7).
        target = self._target(record.redirect, domains)
        return await self._add_record((*domains, target), included_as)

    def _parse_within_budget(self, text: str) -> _Record:
        """Parse a record, and charge the budget for its worst-case cost over all clients.

        Raises `SpfError` if the record is invalid, or if any client might exceed a limit.
        """
        self._budget.add(networks=text.count(" "))
        if len(text) < limits.SPF_TERM_BYTES:
            record = _cached_parse_record(text, self._bits)
        else:
            record = _parse_record(text, self._bits)  # The cache bounds the number of its records, but not their size.
        self._budget.add_terms(record.text_without_networks)
        # An evaluation counts a network as a term only if it contains the client.
        self._budget.add(terms=record.max_overlap, size=record.max_overlap * _MAX_NETWORK_TERM_BYTES)
        return record

    async def _add_hosts(self, term: spftrace.Term, result: str, domains: tuple[str, ...]) -> None:
        """Add a range for each address of the hosts in an `a` or `mx` mechanism (RFC 7208, 5.3 and 5.4)."""
        if term.name not in ("a", "mx"):
            raise _StopCompiling  # `ptr` and `exists` name no addresses.
        target = self._target(term, domains)
        if not valid_domain(target):
            raise _StopCompiling
        hosts = [target]
        if term.name == "mx":
            hosts = await self._ask(target, "MX")
        if len(hosts) > MAX_MX_RECORDS:
            raise _StopCompiling  # Too many mail hosts are a permerror (4.6.4).

        if self._version == 4:
            kind = "A"
            prefix = term.cidr4
        else:
            kind = "AAAA"
            prefix = term.cidr6
        if prefix is None:
            prefix = self._bits  # Without a prefix length, the whole address is compared.
        for host in hosts:
            for address in await self._ask(host, kind):
                self._add_range(spf.number_of(address), prefix, result, domains)

    def _add_range(self, address: int, prefix: int, result: str, domains: tuple[str, ...]) -> None:
        """Assign `result` to the network with this prefix length that contains `address`."""
        first, last = _first_and_last(address, self._bits - prefix)
        if result == "pass":
            spf_result = spf.named_pass(self._version, prefix, domains)
        else:
            spf_result = SpfResult(result)
        self._ranges.append(_Range(first, last, spf_result))
        if first <= self._client <= last:
            self._has_client_matched = True

    def _target(self, term: spftrace.Term, domains: tuple[str, ...]) -> str:
        """Return the domain that a term refers to, and count the term against the limit on DNS terms.

        A term that names no domain refers to the last of `domains`.
        """
        self._dns_terms += 1
        if self._dns_terms > spftrace.MAX_DNS_TERMS:
            raise _StopCompiling  # More than ten such terms are a permerror (RFC 7208, 4.6.4).
        if "%" in term.raw:
            raise _StopCompiling  # A macro may expand differently for each client or sender (7).
        return (term.arg or domains[-1]).lower().rstrip(".")

    async def _ask(self, name: str, kind: str) -> list[str]:
        """Return the DNS records of a name, or raise `_StopCompiling`.

        Once the client that triggered the compilation has matched, only cached answers are used.
        """
        self._questions += 1
        if self._questions > limits.SPF_QUESTIONS:
            raise _StopCompiling
        key = (name.lower().rstrip("."), kind)
        answer = self._answers.get(key) or self._resolver.cached(key)
        if answer is None:
            if self._has_client_matched or time.monotonic() > self.end:
                # An evaluation would have stopped by now. A later client that needs more terms recompiles.
                self._is_complete = False
                raise _StopCompiling
            answer = await self._resolver.fetch(key)
        self._answers[key] = answer
        self.expires = min(self.expires, answer.expires)
        if answer.texts is None:
            raise _StopCompiling  # The lookup failed, which is a temperror (RFC 7208, 4.4 and 5).
        self._budget.add_answer(kind, answer.texts)
        return answer.texts


def _first_and_last(address: int, host_bits: int) -> tuple[int, int]:
    """Return the first and last address of the network that contains `address` and has `host_bits` host bits."""
    host_mask = (1 << host_bits) - 1
    return address & ~host_mask, address | host_mask


def _parse_record(text: str, bits: int) -> _Record:
    """Parse a record for clients whose addresses are `bits` long.

    Raises `SpfError` if it is invalid or too large, and `_StopCompiling` if it has unprintable characters.
    """
    # The library gets the record without its networks. Many records differ only in those, and are then parsed once.
    words = [word for word in text.split(" ") if word]
    networks = [spf.network_of(word) for word in words]
    text_without_networks = " ".join(word for word, network in zip(words, networks, strict=True) if network is None)
    spf.Budget().add_terms(text_without_networks)  # Reject an oversized record before the library parses it.
    if not text.isprintable():
        raise _StopCompiling  # The grammar of RFC 7208 allows only spaces and visible characters.
    parsed = _cached_parse_terms(text_without_networks)

    # Put the networks back in their positions among the library's terms. The first word is the version, `v=spf1`.
    parsed_terms = iter(parsed.terms)
    mechanisms: list[spf.Network | spftrace.Term] = []
    ranges = []
    for network in networks[1:]:
        if network is None:
            term = next(parsed_terms)
            if term.is_mechanism:
                mechanisms.append(term)
        elif network.bits == bits:
            mechanisms.append(network)
            ranges.append(_first_and_last(network.address, bits - network.prefix))
    return _Record(mechanisms, parsed.redirect, text_without_networks, _max_overlap(ranges))


def _max_overlap(ranges: list[tuple[int, int]]) -> int:
    """Return an upper bound for the number of these ranges that contain one address.

    The bound is one more than the number of ranges that begin within an earlier one.
    """
    overlap = 1
    highest_address = -1
    for first, last in sorted(ranges):
        if first <= highest_address:
            overlap += 1
        highest_address = max(highest_address, last)
    return overlap


_cached_parse_record: Final = lru_cache(_PARSER_CACHE_SIZE)(_parse_record)
"""`_parse_record` with a cache, because many domains include the same few records."""
_cached_parse_terms: Final = lru_cache(_PARSER_CACHE_SIZE)(spftrace.parse)
"""`spftrace.parse` with a cache, because many records are identical once their networks are removed."""
