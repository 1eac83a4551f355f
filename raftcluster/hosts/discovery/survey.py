"""Host discovery: queries the providers, merges their results, and probes each host's ports. Read-only."""

import errno
import time
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from raftcluster.errors import RaftclusterError
from raftcluster.hosts.addresses import is_address, is_host
from raftcluster.hosts.discovery import provider
from raftcluster.hosts.discovery.candidate import PORT, Candidate, Found, Reach, Sighting, Survey
from raftcluster.hosts.discovery.merge import NameLookup, candidates
from raftcluster.hosts.discovery.provider import Inquiry
from raftcluster.hosts.discovery.ssh_config import configured
from raftcluster.hosts.remote import hostkeys
from raftcluster.hosts.remote.ssh import Login
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.transport import sockets

WORKERS: Final = 16
"""Maximum number of concurrent lookups and connections. Each can block for seconds on an unresponsive server."""
CONNECT_SECONDS: Final = 2.0
"""Timeout for probing one port of a host, shared among all of the host's addresses."""
_NO_ROUTE: Final = (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EACCES, errno.EPERM)


def survey(
    inquiry: Inquiry,
    *,
    only: Sequence[str] | None = None,
    typed: Sequence[Sighting] = (),
    port: int = PORT,
    ssh_port: int = hostkeys.PORT,
    tried: bool = True,
    login: Login | None = None,
) -> Survey:
    """Query the discovery providers, and merge their sightings with the hosts that the operator `typed`.

    `only` names the providers to query (by default, all installed ones). An error from a provider named there is raised
    as a `RaftclusterError`; without `only`, such errors become remarks. The typed hosts come first in the result.

    If `tried` is true, also connect to each remote host's SSH port and cluster port, without sending anything. Callers
    that intend to log in pass `login`. ssh_config then applies, and determines each host's SSH port.

    May be called from any thread, and can take several seconds.
    """
    words = [word for each in typed for word in (each.name, *each.addresses) if word]

    def complete(candidate: Candidate) -> Candidate:
        own_port = ssh_port
        if login is not None and not candidate.here:
            candidate, own_port = configured(candidate, words, login, lookup)
        return _probe_ports(candidate, own_port) if tried else candidate

    names = provider.names() if only is None else only
    with ThreadPool(WORKERS, "raftcluster-discovery") as pool:
        answers = dict(zip(names, pool.map(lambda name: _query(name, inquiry, only is not None), names), strict=True))
        sightings = [*typed, *(each for answer in answers.values() for each in answer.sightings)]
        lookup = _lookup(pool, sightings)
        found = list(pool.map(complete, candidates(sightings, lookup, port)))
    return Survey(tuple(found), {name: answer.remarks for name, answer in answers.items() if answer.remarks})


def reach(addresses: Sequence[str], port: int, seconds: float = CONNECT_SECONDS) -> Reach:
    """Try to connect to `port` at `addresses` until one accepts, and return the best result.

    Sends nothing. The attempts share a timeout of about `seconds`.
    """
    best = Reach.UNRESOLVED
    end = time.monotonic() + seconds
    for left, address in zip(range(len(addresses), 0, -1), addresses, strict=True):
        result = _connect(address, port, time.monotonic() + max(0.05, (end - time.monotonic()) / left))
        if result is Reach.OPEN:
            return result
        if best in (Reach.UNRESOLVED, Reach.UNREACHABLE) or result is Reach.REFUSED:
            best = result
    return best


def _connect(address: str, port: int, deadline: float) -> Reach:
    try:
        sockets.dial((address, port), deadline, lambda _: None).close()
    except ConnectionError:
        return Reach.REFUSED
    except OSError as error:
        return Reach.UNREACHABLE if error.errno in _NO_ROUTE else Reach.SILENT
    return Reach.OPEN


def _probe_ports(candidate: Candidate, ssh_port: int) -> Candidate:
    if candidate.here:
        return candidate
    ssh, cluster = (reach(candidate.addresses, port) for port in (ssh_port, candidate.port))
    return replace(candidate, ssh=ssh, cluster=cluster)


def _query(name: str, inquiry: Inquiry, strict: bool) -> Found:
    try:
        answer = provider.load(name).find(inquiry)
    except RaftclusterError as error:
        if strict:
            raise
        return Found(remarks=(f"failed: {error}",))
    remarks = [*answer.remarks]
    sightings = []
    for each in answer.sightings:
        given = (each.name, *each.addresses)
        if any(given) and all(is_host(text) for text in given if text):
            sightings.append(each)
        else:
            remarks.append(f"returned an invalid host: {given!r:.80}")
    return Found(tuple(sightings), tuple(remarks))


def _lookup(pool: ThreadPool, sightings: Iterable[Sighting]) -> NameLookup:
    """Return a caching system resolver, with all names and addresses in `sightings` prefetched concurrently."""
    resolve = cache(sockets.addresses)
    name_of = cache(sockets.name_of)
    given = {each for seen in sightings for each in (seen.name, *seen.addresses) if each}
    list(pool.map(lambda each: name_of(each) if is_address(each) else resolve(each), given))
    return NameLookup(resolve, name_of, cache(sockets.is_local))
