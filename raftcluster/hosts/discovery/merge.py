"""Merging of sightings into one candidate per host. All I/O goes through `NameLookup`.

Two sightings refer to the same host if they share a name or an address, whether given directly or resolved from a name.
Loopback addresses are ignored, because a host's own name often resolves to one locally. The names `mx1` and
`mx1.example.org` alone are not enough to merge two sightings. Contradictions between sources are recorded in the
candidate.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import Final

from raftcluster.hosts.addresses import canonical, is_address
from raftcluster.hosts.discovery.candidate import PORT, Candidate, Sighting, State

_ORDER: Final = list(State)


@dataclass(frozen=True, slots=True)
class NameLookup:
    """Functions for resolving names and addresses. They may block, but do not raise."""

    addresses: Callable[[str], Iterable[str]]
    """Return the addresses of a name, or nothing if it does not resolve."""
    name: Callable[[str], str]
    """Return the name of an address, or "" if it has none."""
    is_here: Callable[[str], bool]
    """Return whether an address belongs to the local host."""


@dataclass(slots=True, eq=False)
class _Host:
    sightings: list[Sighting]
    names: list[str]
    addresses: list[str]
    """The host's addresses, ordered by sighting. In each sighting, literal addresses come before resolved ones."""

    @property
    def reachable(self) -> list[str]:
        return _without_loopback(self.addresses)

    def is_same(self, other: _Host) -> bool:
        return not set(self.names).isdisjoint(other.names) or not set(self.reachable).isdisjoint(other.reachable)

    def add(self, other: _Host) -> None:
        self.sightings += other.sightings
        self.names = _unique([*self.names, *other.names])
        self.addresses = _unique([*self.addresses, *other.addresses])


def candidates(sightings: Sequence[Sighting], lookup: NameLookup, port: int = PORT) -> list[Candidate]:
    """Merge `sightings` into one `Candidate` per host, in the order in which the hosts first appear.

    `port` is the cluster port for hosts whose sources do not specify one.
    """
    hosts: list[_Host] = []
    for sighting in sightings:
        new = _host(sighting, lookup)
        first, *others = [*(each for each in hosts if each.is_same(new)), new]
        for each in others:
            first.add(each)
        hosts = [each for each in hosts if each not in others] + [new] * (first is new)
    found = [_candidate(each, lookup, port) for each in hosts]
    for number, candidate in enumerate(found):
        if longer := [other.name for other in found if other.name.startswith(f"{candidate.name}.")]:
            conflict = f"may be {longer[0]}, which is at another address"
            found[number] = replace(candidate, conflicts=(*candidate.conflicts, conflict))
    return found


def _host(seen: Sighting, lookup: NameLookup) -> _Host:
    given = [each for each in (seen.name, *seen.addresses) if each]
    own = [canonical(each) for each in given if is_address(each)]
    names = [each.lower().removesuffix(".") for each in given if not is_address(each)]
    if _without_loopback(own[:1]) and not any(any(lookup.addresses(each)) for each in names):
        names += filter(None, [lookup.name(own[0])])
    return _Host(
        [seen], _unique(names), _unique([*own, *sorted(_resolved(names, lookup), key=lambda each: ":" in each)])
    )


def _resolved(names: Iterable[str], lookup: NameLookup) -> list[str]:
    return [canonical(each) for name in names for each in lookup.addresses(name) if is_address(each)]


def _candidate(host: _Host, lookup: NameLookup, port: int) -> Candidate:
    name = max(host.names, key=lambda each: each.count("."), default="") or host.addresses[0]
    ports = _unique(each.port for each in host.sightings if each.port is not None)
    users = _unique(each.user for each in host.sightings if each.user)
    states = {each.state for each in host.sightings}
    return Candidate(
        name=name,
        addresses=tuple(host.reachable or host.addresses),
        target=name if is_address(name) or any(lookup.addresses(name)) else next(iter(host.reachable), name),
        port=ports[0] if ports else port,
        state=min(states, key=_ORDER.index),
        provenance=tuple(_unique(f"{each.provider}: {each.origin}" for each in host.sightings)),
        aliases=tuple(each for each in host.names if each != name),
        here=any(lookup.is_here(each) for each in host.addresses),
        user=users[0] if users else "",
        conflicts=tuple(_conflicts(host, lookup, ports, users)),
    )


def _conflicts(host: _Host, lookup: NameLookup, ports: list[int], users: list[str]) -> list[str]:
    found = [
        f"{name}: {', '.join(map(str, values))}" for name, values in (("port", ports), ("account", users)) if values[1:]
    ]
    past = [each for each in host.sightings if each.state is State.PAST]
    if past and len(past) < len(host.sightings):
        found.append(f"a past member according to {past[0].provider}")
    own = {canonical(each) for seen in host.sightings for each in seen.addresses if is_address(each)}
    if own:
        for name in host.names:
            resolved = _without_loopback(_resolved([name], lookup))
            if resolved and own.isdisjoint(resolved):
                found.append(f"{name} resolves to {', '.join(resolved)}, but a source lists {', '.join(sorted(own))}")
    return found


def _without_loopback(addresses: Iterable[str]) -> list[str]:
    return [each for each in addresses if not ip_address(each).is_loopback]


def _unique[T](values: Iterable[T]) -> list[T]:
    return list(dict.fromkeys(values))
