"""SPF (RFC 7208), evaluated by spftrace. Thread: the resolver's event loop.

A spam domain can publish any record, so a pass alone says little. The trace of the evaluation tells which term has matched.

A client may choose the records, and the sender and HELO that their macros expand to. So the evaluator gets only what can concern this
client, and one evaluation has limits for all of its records together.
"""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from ipaddress import ip_network
from typing import Any, Final

import spftrace

from raftcluster import limits
from raftcluster.errors import Unavailable
from raftcluster.greylist.lookups.facts import ClientAddress, SpfResult
from raftcluster.greylist.lookups.resolver import CachingResolver

WIDEST: Final = {4: 13, 6: 32}
"""IP version -> prefix length of the widest range that is taken for one sender's."""
NARROWEST: Final = {4: 29, 6: 120}
"""A narrower range counts as a single host."""

_LOCAL_PART_BYTES: Final = 64  # RFC 5321, 4.5.3.1.1
_LABELS: Final = re.compile(r"(?:[!-\-/-~]{1,63}(?:\.|\Z))*")
_MACRO_OF_CLIENT: Final = re.compile(r"%\{[hls]", re.IGNORECASE)
_UNKNOWN: Final = "unknown"
_NETWORK: Final = re.compile(r"[-+~?]?ip([46]):([0-9a-f.:]{2,45})(?:/(0|[1-9][0-9]{0,2}))?")
_FAMILIES: Final = {"4": socket.AF_INET, "6": socket.AF_INET6}


class _Transport(spftrace.BaseResolver):
    """The answers for one evaluation, without the parts that cannot change its result."""

    def __init__(self, resolver: CachingResolver, client: ClientAddress) -> None:
        self._resolver, self._client, self._number = resolver, client, int(client)
        self._terms = self._macros = self._networks = self._bytes = 0

    async def _lookup(self, name: str, rtype: str) -> tuple[str, list[str]]:
        texts = await self._resolver.query(name, rtype)
        if texts is None:
            return "SERVFAIL", []
        if rtype == "TXT":
            self._networks += len(texts) + sum(map(len, texts)) // 200
            return "NOERROR", [self._shortened(each) for each in _spf_records(texts)[:2]]
        if rtype == "PTR":
            return "NOERROR", texts[: limits.SPF_CLIENT_NAMES]
        self._networks += "".join(texts).count(".") if rtype == "MX" else len(texts)
        self._check_limits()
        if rtype == "MX" or not texts:
            return "NOERROR", texts
        # If a network around any of the addresses has the client, then so has that around the nearest.
        family = _FAMILIES["4" if rtype == "A" else "6"]
        return "NOERROR", [min(texts, key=lambda each: int.from_bytes(socket.inet_pton(family, each)) ^ self._number)]

    def _shortened(self, record: str) -> str:
        self._networks += record.count(" ")
        self._check_limits()
        terms = [each for each in record.split(" ") if each and not self._is_other_network(each)]
        record = " ".join(terms)
        self._terms += len(terms)
        self._macros += record.count("%")
        self._bytes += len(record)
        self._check_limits()
        return record

    def _is_other_network(self, term: str) -> bool:
        """True for a valid term `ip4` or `ip6` that does not have the client."""
        if found := _NETWORK.fullmatch(term.lower()):
            with suppress(OSError):
                address = socket.inet_pton(_FAMILIES[found[1]], found[2])
                bits = 8 * len(address)
                if (free := bits - int(found[3] or bits)) >= 0:
                    return bits != self._client.max_prefixlen or bool((int.from_bytes(address) ^ self._number) >> free)
        return False

    def _check_limits(self) -> None:
        if (
            self._networks > limits.SPF_NETWORKS
            or self._terms > limits.SPF_TERMS
            or self._macros > limits.SPF_MACROS
            or self._bytes > limits.SPF_TERM_BYTES
        ):
            raise spftrace.SpfPermError("the records are too large")


class _Evaluator(spftrace.Evaluator):
    async def check_host(self, ip: Any, domain: str, sender: str, helo: str, use_exp: bool = False) -> Any:
        """Without the explanation of a failure: nobody reads it, and its server may be slow."""
        return await super().check_host(ip, domain, sender, helo, use_exp=False)


def _spf_records(texts: list[str]) -> list[str]:
    return [each for each in texts if each[:7].lower() in ("v=spf1", "v=spf1 ")]


def _for_macros(text: str, longest: int) -> str:
    """The text if it can be part of a domain name, otherwise a word that stands for it."""
    return text if len(text) <= longest and _LABELS.fullmatch(text) else _UNKNOWN


async def evaluate(resolver: CachingResolver, client: ClientAddress, sender: str, helo: str) -> SpfResult:
    """Check a client against the record of the sender's domain.

    A local part or HELO that fits no domain name is replaced, not exempt: most records do not look at either, and must still expose a
    forgery. If a record that does look at them ends in an error, the client may have caused that, and fails.
    """
    local, _, domain = sender.rpartition("@")
    names = _for_macros(local, _LOCAL_PART_BYTES), _for_macros(helo, limits.NAME_BYTES)
    # The library counts each host of an `mx` without an address of the client's version as a void look-up, where the RFC counts terms.
    bounds = spftrace.Limits(
        time_limit=limits.SPF_SECONDS, max_queries=limits.SPF_QUESTIONS, max_void=limits.SPF_QUESTIONS
    )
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
    if term["mechanism"] not in ("ip4", "ip6", "a", "mx") or prefix < WIDEST[client.version]:
        return SpfResult("pass")
    records = {each.depth: each.data["domain"].lower().rstrip(".") for each in events if each.kind == "check_start"}
    terms = dict(expansions)
    if "%" in term["raw"] or any("%" in terms[depth] for depth in range(match.depth)):
        return SpfResult("pass")  # With a macro the domain's name server can answer for whichever client asks.
    domains = tuple(records[depth] for depth in range(match.depth + 1))
    return SpfResult("pass", "range" if prefix <= NARROWEST[client.version] else "host", domains)


async def ranges(resolver: CachingResolver, domain: str) -> list[str]:
    """The networks that a domain's record, and those that it includes, permit by `ip4` and `ip6`. Raises `Unavailable`.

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


async def _terms(resolver: CachingResolver, name: str) -> list[spftrace.Term]:
    """The terms of a record in the order of their evaluation. Raises `Unavailable`."""
    texts = await resolver.query(name, "TXT")
    if texts is None:
        raise Unavailable(f"no name server answered for {name}", subject=name)
    records = _spf_records(texts)
    if len(records) != 1:
        raise Unavailable(f"{name} has {len(records) or 'no'} SPF records", subject=name)
    try:
        record = spftrace.parse(records[0])
    except spftrace.SpfError as error:
        raise Unavailable(f"the SPF record of {name} is invalid: {error!a:.200}", subject=name) from error
    return [each for each in record.terms if each.is_mechanism] + ([record.redirect] if record.redirect else [])
