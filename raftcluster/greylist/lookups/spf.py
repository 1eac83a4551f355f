"""SPF (RFC 7208), evaluated by spftrace. Thread: the resolver's event loop.

A spam domain can publish any record, so a pass alone says little. The trace of the evaluation tells which term has matched.

A client may choose the record, and the sender and HELO that its macros expand to. All three are bounded before the evaluation, which
cannot be interrupted.
"""

from __future__ import annotations

import re
from ipaddress import ip_network
from typing import Final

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


class _Transport(spftrace.BaseResolver):
    def __init__(self, resolver: CachingResolver) -> None:
        self._resolver = resolver

    async def _lookup(self, name: str, rtype: str) -> tuple[str, list[str]]:
        texts = await self._resolver.query(name, rtype)
        if texts is None:
            return "SERVFAIL", []
        return "NOERROR", list(filter(_is_within_limits, texts))


def _is_within_limits(record: str) -> bool:
    return len(record) <= limits.SPF_RECORD_BYTES and record.count("%{") <= limits.SPF_MACROS


def _for_macros(text: str, longest: int) -> str:
    """The text if it can be part of a domain name, otherwise a word that stands for it."""
    return text if len(text) <= longest and _LABELS.fullmatch(text) else _UNKNOWN


async def evaluate(resolver: CachingResolver, client: ClientAddress, sender: str, helo: str) -> SpfResult:
    """Check a client against the record of the sender's domain.

    A local part or HELO that fits no domain name is replaced, not exempt: most records do not look at either, and must still expose a
    forgery. If a record that does look at them ends in an error, the client has caused that, and fails.
    """
    local, _, domain = sender.rpartition("@")
    names = _for_macros(local, _LOCAL_PART_BYTES), _for_macros(helo, limits.NAME_BYTES)
    evaluator = spftrace.Evaluator(_Transport(resolver), spftrace.Limits(time_limit=limits.SPF_SECONDS))
    found = await evaluator.evaluate(str(client), f"{names[0]}@{domain}", names[1])
    events = found.trace.events
    expansions = [(each.depth, each.data["before"] or "") for each in events if each.kind == "macro_expand"]
    if found.result == "permerror" and names != (local, helo):
        if any(_MACRO_OF_CLIENT.search(term) for _, term in expansions):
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
    records = [each for each in texts if each.lower().partition(" ")[0] == "v=spf1"]
    if len(records) != 1:
        raise Unavailable(f"{name} has {len(records) or 'no'} SPF records", subject=name)
    try:
        record = spftrace.parse(records[0])
    except spftrace.SpfError as error:
        raise Unavailable(f"the SPF record of {name} is invalid: {error!a:.200}", subject=name) from error
    return [each for each in record.terms if each.is_mechanism] + ([record.redirect] if record.redirect else [])
