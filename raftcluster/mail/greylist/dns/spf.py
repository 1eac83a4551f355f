"""SPF evaluation (RFC 7208) with the spftrace library, on the resolver's event loop.

A spam domain can publish any record, so a pass alone says little. The evaluation's trace shows which term matched.

A client may control the records, as well as the sender and HELO that their macros expand to. The evaluator is therefore
given only what can affect this client, and the limits apply to all records of one evaluation combined.
"""

import re
import socket
from contextlib import suppress
from ipaddress import ip_network
from types import SimpleNamespace
from typing import Any, Final, NamedTuple, Protocol, cast

import spftrace
import spftrace.parser

from raftcluster.errors import Unavailable
from raftcluster.internal import limits as core_limits
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.dns.resolver import Texts
from raftcluster.mail.greylist.dns.results import ClientAddress, SpfResult

SPF_NETWORKS: Final = 600
"""Maximum number of items in all records of an SPF evaluation, since each costs time. Exceeding it is a permerror.

Terms of any kind, addresses, labels of mail hosts, TXT records and every 200 bytes of TXT data count as items.
"""
SPF_TERMS: Final = 64
"""Maximum number of terms in an SPF evaluation. Exceeding it is a permerror.

Networks that do not contain the client do not count.
"""
SPF_MACROS: Final = 12
"""Maximum number of macros in an evaluation, since each may expand to a whole address. Exceeding it is a permerror."""
SPF_CLIENT_NAMES: Final = 2
"""Number of the client's reverse DNS names that `ptr` tries. Limited because the client controls them."""


WIDEST: Final = {4: 13, 6: 32}
"""Shortest prefix length, by IP version, of a range that can plausibly be one sender's servers."""
NARROWEST: Final = {4: 29, 6: 120}
"""Longest prefix length, by IP version, that counts as a range rather than a single host."""

_LOCAL_PART_BYTES: Final = 64
"""Maximum length of a local part (RFC 5321, 4.5.3.1.1)."""
_LABELS: Final = re.compile(r"(?:[!-\-/-~]{1,63}(?:\.|\Z))*")
_MACRO_OF_CLIENT: Final = re.compile(r"%\{[hls]", re.IGNORECASE)
_UNKNOWN: Final = "unknown"
_NETWORK: Final = re.compile(r"([-+~?]?)ip([46]):([0-9a-f.:]{2,45})(?:/(0|[1-9][0-9]{0,2}))?")


def _split(pattern: str, text: str, maxsplit: int = 0) -> list[str]:
    return re.split(pattern, text, maxsplit=maxsplit)


# spftrace's parser passes `maxsplit` by position, which is deprecated since Python 3.13. Where warnings are errors, no
# record could be parsed. A warnings filter would not do, because the application can override it at any time.
cast(Any, spftrace.parser).re = SimpleNamespace(**{**vars(re), "split": _split})


class Resolver(Protocol):
    """The source of DNS answers for an SPF evaluation."""

    async def query(self, name: str, kind: str) -> Texts:
        """See `CachingResolver.query`."""


class Network(NamedTuple):
    """A parsed, valid `ip4` or `ip6` term."""

    qualifier: str
    bits: int
    address: int
    prefix: int


class Budget:
    """The resource budget for all records of one SPF evaluation. Exceeding a limit raises `SpfPermError`."""

    def __init__(self) -> None:
        self._networks = 0
        self._terms = 0
        self._macros = 0
        self._bytes = 0

    def add_answer(self, kind: str, texts: list[str]) -> None:
        """Charge the records of a DNS answer to the budget."""
        if kind == "TXT":
            # The limit is checked later, when an SPF record among these texts is counted.
            self._networks += len(texts) + sum(map(len, texts)) // 200
        else:
            self.add(networks="".join(texts).count(".") if kind == "MX" else len(texts))

    def add_terms(self, record: str) -> None:
        """Charge the terms, macros and length of an SPF record to the budget, before the library parses it."""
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
    """Supplies DNS answers to one evaluation, stripped of the parts that cannot affect its result."""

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
        # If a network around any of the addresses contains the client, so does the one around the nearest address.
        return "NOERROR", [min(texts, key=lambda each: number_of(each) ^ self._client)]

    def _shortened(self, record: str) -> str:
        self._budget.add(networks=record.count(" "))
        record = " ".join(each for each in record.split(" ") if each and not self._is_other_network(each))
        self._budget.add_terms(record)
        return record

    def _is_other_network(self, term: str) -> bool:
        """Return True for a valid `ip4` or `ip6` term that does not contain the client."""
        if (network := network_of(term)) is None:
            return False
        return network.bits != self._bits or bool((network.address ^ self._client) >> (network.bits - network.prefix))


class _Evaluator(spftrace.Evaluator):
    async def check_host(self, ip: Any, domain: str, sender: str, helo: str, use_exp: bool = False) -> Any:
        """Evaluate without fetching the explanation for a failure, which is unused and may be slow to fetch."""
        return await super().check_host(ip, domain, sender, helo, use_exp=False)


def network_of(term: str) -> Network | None:
    """Parse a valid `ip4` or `ip6` term. Return None for any other term."""
    if found := _NETWORK.fullmatch(term.lower()):
        qualifier, version, address, prefix = found.groups()
        family, bits = (socket.AF_INET, 32) if version == "4" else (socket.AF_INET6, 128)
        with suppress(OSError):
            if (length := int(prefix or bits)) <= bits:
                return Network(qualifier or "+", bits, int.from_bytes(socket.inet_pton(family, address)), length)
    return None


def number_of(address: str) -> int:
    """Convert a valid IPv4 or IPv6 address to an integer."""
    return int.from_bytes(socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address))


def named_pass(version: int, prefix: int, domains: tuple[str, ...]) -> SpfResult:
    """Return the `pass` result for a client that matched a network with this prefix length.

    The network comes from the SPF record of the last of `domains`. It counts as a host or a range, depending on its
    size, or as neither if it is wider than `WIDEST`.
    """
    if prefix < WIDEST[version]:
        return SpfResult("pass")
    return SpfResult("pass", "range" if prefix <= NARROWEST[version] else "host", domains)


def records_among(texts: list[str]) -> list[str]:
    """Return the SPF records among a name's TXT records."""
    return [each for each in texts if each[:7].lower() in ("v=spf1", "v=spf1 ")]


def _for_macros(text: str, longest: int) -> str:
    """Return `text` if it can be part of a domain name and has at most `longest` characters, or else a placeholder."""
    return text if len(text) <= longest and _LABELS.fullmatch(text) else _UNKNOWN


async def evaluate(resolver: Resolver, client: ClientAddress, sender: str, helo: str, seconds: float) -> SpfResult:
    """Check a client against the SPF record of the sender's domain.

    If the local part or the HELO name cannot be part of a domain name, it is replaced with a placeholder. SPF is still
    evaluated, because most records use neither value and can expose a forgery regardless. If a record that does use one
    of them results in a permerror, the client may have caused the error, so the result is `fail`.
    """
    local, _, domain = sender.rpartition("@")
    names = _for_macros(local, _LOCAL_PART_BYTES), _for_macros(helo, core_limits.NAME_BYTES)
    # The library counts a void lookup for each `mx` host without an address of the client's IP version, whereas the RFC
    # counts one per term.
    bounds = spftrace.Limits(time_limit=seconds, max_queries=limits.SPF_QUESTIONS, max_void=limits.SPF_QUESTIONS)
    evaluator = _Evaluator(_Transport(resolver, client), bounds)
    found = await evaluator.evaluate(str(client), f"{names[0]}@{domain}", names[1])
    events = found.trace.events
    expansions = [(each.depth, each.data["before"] or "") for each in events if each.kind == "macro_expand"]
    if found.result == "permerror" and any(_MACRO_OF_CLIENT.search(term) for _, term in expansions):
        return SpfResult("fail")
    if found.result != "pass":
        return SpfResult(found.result)
    # Evaluation stops at the first match, so the matching term is the last one that was started.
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
    """Return the networks that a domain's SPF record and its includes permit with `ip4` and `ip6`.

    Networks wider than `WIDEST` are omitted. So are terms after a non-pass term, because that term may overlap them.
    Raises `Unavailable` if a record cannot be read, or if there are too many includes.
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
    """Return the terms of a name's SPF record in evaluation order.

    Raises `Unavailable` if no name server answers, or if the name does not have exactly one valid SPF record.
    """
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
