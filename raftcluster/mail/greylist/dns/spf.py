"""Evaluates SPF (RFC 7208) with the library spftrace, on the resolver's event loop.

A spam domain can publish any record, so a pass alone says little. The trace of the evaluation tells which term has
matched.

A client may choose the records, and the sender and HELO that their macros expand to. So the evaluator gets only what
can concern this client, and one evaluation has limits for all of its records together.
"""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from ipaddress import ip_network
from typing import Any, Final, NamedTuple, Protocol

import spftrace

from raftcluster.errors import Unavailable
from raftcluster.internal import limits as core_limits
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.dns.facts import ClientAddress, SpfResult
from raftcluster.mail.greylist.dns.resolver import Texts

SPF_NETWORKS: Final = 600
"""An SPF evaluation that meets more items in all its records ends in permerror, because each costs time. Terms of any
kind, addresses, labels of mail hosts, TXT records and each 200 bytes of those count as items."""
SPF_TERMS: Final = 64
"""An SPF evaluation that meets more terms ends in permerror. Networks that do not contain the client do not count."""
SPF_MACROS: Final = 12
"""An SPF evaluation that meets more macros ends in permerror, because each may expand to a whole address."""
SPF_CLIENT_NAMES: Final = 2
"""The mechanism `ptr` tries this many of the client's names. Further ones are ignored, because the client chooses
them."""


WIDEST: Final = {4: 13, 6: 32}
"""For each IP version, a range with a shorter prefix than this is too wide to be one sender's servers."""
NARROWEST: Final = {4: 29, 6: 120}
"""For each IP version, a range with a longer prefix than this counts as a single host."""

_LOCAL_PART_BYTES: Final = 64
"""A local part is at most this long (RFC 5321, 4.5.3.1.1)."""
_LABELS: Final = re.compile(r"(?:[!-\-/-~]{1,63}(?:\.|\Z))*")
_MACRO_OF_CLIENT: Final = re.compile(r"%\{[hls]", re.IGNORECASE)
_UNKNOWN: Final = "unknown"
_NETWORK: Final = re.compile(r"([-+~?]?)ip([46]):([0-9a-f.:]{2,45})(?:/(0|[1-9][0-9]{0,2}))?")


class Resolver(Protocol):
    """The source of an evaluation's answers."""

    async def query(self, name: str, kind: str) -> Texts:
        """See `CachingResolver.query`."""


class Network(NamedTuple):
    """A valid term `ip4` or `ip6`."""

    qualifier: str
    bits: int
    address: int
    prefix: int


class Budget:
    """The limits for all records of one evaluation together. Beyond them the methods raise `SpfPermError`."""

    def __init__(self) -> None:
        self._networks = 0
        self._terms = 0
        self._macros = 0
        self._bytes = 0

    def add_answer(self, kind: str, texts: list[str]) -> None:
        """Count the records of an answer."""
        if kind == "TXT":
            # The limit is checked later, when an SPF record among these texts is counted.
            self._networks += len(texts) + sum(map(len, texts)) // 200
        else:
            self.add(networks="".join(texts).count(".") if kind == "MX" else len(texts))

    def add_terms(self, record: str) -> None:
        """Count a record that the library has to parse."""
        self.add(terms=record.count(" ") + 1, macros=record.count("%"), size=len(record))

    def add(self, *, networks: int = 0, terms: int = 0, macros: int = 0, size: int = 0) -> None:
        """Add these amounts, and raise `SpfPermError` if a limit is exceeded."""
        self._networks += networks
        self._terms += terms
        self._macros += macros
        self._bytes += size
        if (
            self._networks > SPF_NETWORKS
            or self._terms > SPF_TERMS
            or self._macros > SPF_MACROS
            or self._bytes > limits.SPF_TERM_BYTES
        ):
            raise spftrace.SpfPermError("the records are too large")


class _Transport(spftrace.BaseResolver):
    """The answers for one evaluation, without the parts that cannot change its result."""

    def __init__(self, resolver: Resolver, client: ClientAddress) -> None:
        self._resolver = resolver
        self._bits = client.max_prefixlen
        self._client = int(client)
        self._budget = Budget()

    async def _lookup(self, name: str, rtype: str) -> tuple[str, list[str]]:
        texts = await self._resolver.query(name, rtype)
        if texts is None:
            return "SERVFAIL", []
        if rtype == "PTR":
            return "NOERROR", texts[:SPF_CLIENT_NAMES]
        self._budget.add_answer(rtype, texts)
        if rtype == "TXT":
            return "NOERROR", [self._shortened(each) for each in records_among(texts)[:2]]
        if rtype == "MX" or not texts:
            return "NOERROR", texts
        # If a network around any of the addresses has the client, then so has that around the nearest.
        return "NOERROR", [min(texts, key=lambda each: number_of(each) ^ self._client)]

    def _shortened(self, record: str) -> str:
        self._budget.add(networks=record.count(" "))
        record = " ".join(each for each in record.split(" ") if each and not self._is_other_network(each))
        self._budget.add_terms(record)
        return record

    def _is_other_network(self, term: str) -> bool:
        """Return True for a valid term `ip4` or `ip6` that does not have the client."""
        if (network := network_of(term)) is None:
            return False
        return network.bits != self._bits or bool((network.address ^ self._client) >> (network.bits - network.prefix))


class _Evaluator(spftrace.Evaluator):
    async def check_host(self, ip: Any, domain: str, sender: str, helo: str, use_exp: bool = False) -> Any:
        """Evaluate without fetching the explanation of a failure, which is not used and may be slow to come."""
        return await super().check_host(ip, domain, sender, helo, use_exp=False)


def network_of(term: str) -> Network | None:
    """Parse a valid term `ip4` or `ip6`. Return None for any other term."""
    if found := _NETWORK.fullmatch(term.lower()):
        qualifier, version, address, prefix = found.groups()
        family, bits = (socket.AF_INET, 32) if version == "4" else (socket.AF_INET6, 128)
        with suppress(OSError):
            if (length := int(prefix or bits)) <= bits:
                return Network(qualifier or "+", bits, int.from_bytes(socket.inet_pton(family, address)), length)
    return None


def number_of(address: str) -> int:
    """Return a valid address of either version as a number."""
    return int.from_bytes(socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address))


def named_pass(version: int, prefix: int, domains: tuple[str, ...]) -> SpfResult:
    """Return the result for a client in a network that the last of the domains permits."""
    if prefix < WIDEST[version]:
        return SpfResult("pass")
    return SpfResult("pass", "range" if prefix <= NARROWEST[version] else "host", domains)


def records_among(texts: list[str]) -> list[str]:
    """Return the SPF records among those of the kind TXT."""
    return [each for each in texts if each[:7].lower() in ("v=spf1", "v=spf1 ")]


def _for_macros(text: str, longest: int) -> str:
    """Return the text if it can be part of a domain name, otherwise a word that stands for it."""
    return text if len(text) <= longest and _LABELS.fullmatch(text) else _UNKNOWN


async def evaluate(resolver: Resolver, client: ClientAddress, sender: str, helo: str, seconds: float) -> SpfResult:
    """Check a client against the record of the sender's domain.

    A local part or HELO that fits no domain name is replaced, not exempt: most records do not look at either, and must
    still expose a forgery. If a record that does look at them ends in an error, the client may have caused that, and
    fails.
    """
    local, _, domain = sender.rpartition("@")
    names = _for_macros(local, _LOCAL_PART_BYTES), _for_macros(helo, core_limits.NAME_BYTES)
    # The library counts each host of an `mx` without an address of the client's version as a void look-up, where the
    # RFC counts terms.
    bounds = spftrace.Limits(time_limit=seconds, max_queries=limits.SPF_QUESTIONS, max_void=limits.SPF_QUESTIONS)
    evaluator = _Evaluator(_Transport(resolver, client), bounds)
    found = await evaluator.evaluate(str(client), f"{names[0]}@{domain}", names[1])
    events = found.trace.events
    expansions = [(each.depth, each.data["before"] or "") for each in events if each.kind == "macro_expand"]
    if found.result == "permerror" and any(_MACRO_OF_CLIENT.search(term) for _, term in expansions):
        return SpfResult("fail")
    if found.result != "pass":
        return SpfResult(found.result)
    # The evaluation ends at the first match: it is the term that was begun last.
    match = next(each for each in reversed(events) if each.kind == "mech_start")
    term = match.data
    prefix = term[f"cidr{client.version}"]
    prefix = client.max_prefixlen if prefix is None else prefix
    if term["mechanism"] not in ("ip4", "ip6", "a", "mx"):
        return SpfResult("pass")
    records = {each.depth: each.data["domain"].lower().rstrip(".") for each in events if each.kind == "check_start"}
    terms = dict(expansions)
    if "%" in term["raw"] or any("%" in terms[depth] for depth in range(match.depth)):
        return SpfResult("pass")  # With a macro the domain's name server can answer for whichever client asks.
    domains = tuple(records[depth] for depth in range(match.depth + 1))
    return named_pass(client.version, prefix, domains)


async def ranges(resolver: Resolver, domain: str) -> list[str]:
    """Return the networks that a domain's record and its includes permit by `ip4` and `ip6`, or raise `Unavailable`.

    Terms after a prohibition are left out, because it may overlap them.
    """
    found: set[str] = set()
    names = [domain]
    for name in names:
        if len(names) > spftrace.MAX_DNS_TERMS + 1:
            raise Unavailable(f"the SPF record of {domain} includes too many others", subject=domain)
        terms = await _terms(resolver, name)
        for term in terms:
            if term.qualifier != "+" or term.name == "all":
                break
            if term.name in ("ip4", "ip6"):
                network = ip_network(f"{term.arg}/{term.cidr4 if term.name == 'ip4' else term.cidr6}", strict=False)
                if network.prefixlen >= WIDEST[network.version]:
                    found.add(str(network))
            elif term.name in ("include", "redirect") and term.arg and "%" not in term.arg and term.arg not in names:
                names.append(term.arg)
    return sorted(found)


async def _terms(resolver: Resolver, name: str) -> list[spftrace.Term]:
    """Return the terms of a record in the order of their evaluation. Raises `Unavailable`."""
    texts = await resolver.query(name, "TXT")
    if texts is None:
        raise Unavailable(f"no name server answered for {name}", subject=name)
    records = records_among(texts)
    if len(records) != 1:
        raise Unavailable(f"{name} has {len(records) or 'no'} SPF records", subject=name)
    try:
        record = spftrace.parse(records[0])
    except spftrace.SpfError as error:
        raise Unavailable(f"the SPF record of {name} is invalid: {error!a:.200}", subject=name) from error
    return [each for each in record.terms if each.is_mechanism] + ([record.redirect] if record.redirect else [])
