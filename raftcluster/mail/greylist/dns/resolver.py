"""A caching stub resolver that queries the node's name servers. Everything runs on one event loop.

The servers are tried in the configured order, as with resolv.conf(5). Sites rely on that: their own resolver comes
first, and blocklists refuse queries from the public one that follows it. A slow or failed answer may be the fault of a
sender's domain, so it never changes the order. Only a server whose probes fail moves to the end, until a probe
succeeds.
"""

import asyncio
import os
import socket
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple

from raftcluster.internal.limits import KIB
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.dns.cache import Cache
from raftcluster.mail.greylist.dns.nameservers import Nameservers, Server
from raftcluster.mail.greylist.dns.wire import DnsAnswer, is_reply, is_truncated, to_answer, to_question

DNS_NEXT_SERVER_SECONDS: Final = 0.2
"""How long to wait for a name server before also querying the next one. Does not apply to blocklist queries."""
DNS_QUERY_SECONDS: Final = 5.0
"""Timeout for a query to one server.

Also how long a failed lookup is cached. A blocklist answer from a fallback server is cached for at most this long.
"""
DNS_CACHE_BYTES: Final = 8_192 * KIB
"""Maximum size of the answer cache, about 10,000 answers."""

_UDP_WITHOUT_BLOCKING: Final = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK


Texts = list[str] | None
"""DNS records as strings. An empty list means that there are none, and None that no usable answer arrived."""


Key = tuple[str, str]
"""A cache key: a lowercase name without a trailing dot, and a record type."""


_Outcome = tuple[Server | None, DnsAnswer | None]
"""The server that answered, and its answer. If the answer is None, the server is meaningless."""


class CachedAnswer(NamedTuple):
    """DNS records and their expiry time, by `time.monotonic()`."""

    texts: Texts
    expires: float


class CachingResolver:
    """A resolver that caches answers for their TTL, and coalesces concurrent identical queries."""

    def __init__(self, nameservers: Nameservers, on_failure: Callable[[], None]) -> None:
        """Create a resolver for these name servers.

        `on_failure` is called when the first server tried does not answer, which may be the queried domain's fault.
        """
        self.nameservers = nameservers
        self._on_failure = on_failure
        self._cache: Cache[Key, CachedAnswer] = Cache(DNS_CACHE_BYTES)
        # Queries in flight. Each additional caller has a future, which resolves to None if the first caller gives up.
        self._pending: dict[Key, list[asyncio.Future[CachedAnswer | None]]] = {}
        self.failing: Collection[Server] = ()
        """The servers whose last probes failed. They are tried last."""

    async def query(self, name: str, kind: str) -> Texts:
        """Return a name's records of one type: A, AAAA, MX, PTR or TXT."""
        key = (name.lower().rstrip("."), kind)
        return (self.cached(key) or await self.fetch(key)).texts

    async def query_block_list(self, name: str) -> Texts:
        """Return the addresses that a blocklist publishes under this name."""
        key = (name.lower().rstrip("."), "A")
        return (self.cached(key) or await self.fetch(key, is_block_list=True)).texts

    def cached(self, key: Key) -> CachedAnswer | None:
        """Return the cached answer for `key`, or None."""
        if (answer := self._cache.get(key)) is not None:
            self._cache.touch(key)
        return answer

    async def fetch(self, key: Key, *, is_block_list: bool = False) -> CachedAnswer:
        """Query the name servers, and cache the answer.

        The first caller runs the query in its own task, because a separate task would cost several loop iterations.
        Later callers wait for its answer. If the first caller is canceled, the next one repeats the query.
        """
        while key in self._pending:
            shared: asyncio.Future[CachedAnswer | None] = asyncio.get_running_loop().create_future()
            self._pending[key].append(shared)
            if (answer := await shared) is not None:
                return answer
        waiting = self._pending.setdefault(key, [])
        name, kind = key
        answer = None
        try:
            found = await (self.ask_block_list(name) if is_block_list else self.ask(name, kind))
            texts, lifetime = found or (None, DNS_QUERY_SECONDS)
            answer = CachedAnswer(texts, time.monotonic() + lifetime)
            self._cache.put(key, answer, answer.expires, _size(texts))
        finally:
            del self._pending[key]
            for shared in waiting:
                if not shared.cancelled():
                    shared.set_result(answer)
        if waiting:
            await asyncio.sleep(0)  # Resume all callers in the same iteration, so their checks share a batch.
        return answer

    async def ask(self, name: str, kind: str) -> DnsAnswer | None:
        """Return the first answer from any server, or None if none answers. Bypasses the cache.

        If a server fails or is slow, the next one is tried. A name that may not be looked up gets an empty answer.
        """
        if not self.nameservers.may_ask_for(name):
            return DnsAnswer([], limits.DNS_ABSENT_SECONDS)
        return (await self._ask_servers(name, kind, DNS_NEXT_SERVER_SECONDS))[1]

    async def ask_block_list(self, name: str) -> DnsAnswer | None:
        """Return a blocklist's answer, bypassing the cache. The next server is tried only after one has failed.

        The list may refuse queries from any server but the first, or tell such a server that no client is listed. An
        answer from a fallback server is therefore cached only briefly. The operator has chosen the list, so its name
        may be a reserved one, such as `rbl.internal`.
        """
        server, answer = await self._ask_servers(name, "A", None)
        if answer is not None and server in self.nameservers.servers()[1:]:
            return answer._replace(lifetime=min(answer.lifetime, DNS_QUERY_SECONDS))
        return answer

    async def _ask_servers(self, name: str, kind: str, hedge_delay: float | None) -> _Outcome:
        """Query the servers in order until one answers.

        The next server is queried when the previous one fails, or after `hedge_delay` seconds unless that is None. A
        name that is invalid gets an empty answer without any query.
        """
        try:
            question = to_question(os.urandom(2), name, kind)
        except ValueError:
            return None, DnsAnswer([], limits.DNS_ABSENT_SECONDS)
        servers = sorted(self.nameservers.servers(), key=lambda each: each in self.failing)
        if len(servers) == 1:
            outcome: _Outcome = (servers[0], await exchange(servers[0], question, DNS_QUERY_SECONDS))
        else:
            outcome = await _first_answer(servers, question, hedge_delay)
        server, answer = outcome
        if answer is None or server != servers[0]:
            self._on_failure()
        return outcome


async def _first_answer(servers: list[Server], question: bytes, hedge_delay: float | None) -> _Outcome:
    unasked = servers[::-1]
    attempts: dict[asyncio.Task[DnsAnswer | None], Server] = {}
    try:
        while unasked or attempts:
            if unasked:
                server = unasked.pop()
                attempts[asyncio.create_task(exchange(server, question, DNS_QUERY_SECONDS))] = server
            pause = hedge_delay if unasked else None
            done, _ = await asyncio.wait(attempts, timeout=pause, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                server = attempts.pop(attempt)
                if (answer := attempt.result()) is not None:
                    return server, answer
        return None, None
    finally:
        for attempt in attempts:
            attempt.cancel()


async def exchange(server: Server, question: bytes, deadline: float) -> DnsAnswer | None:
    """Query one server, and return its answer. Return None if the query fails or no usable answer arrives in time.

    Each query is sent from its own port, which makes answers harder to spoof.
    """
    end = time.monotonic() + deadline
    # The first resend is early enough for the waiting check. A later one can still fill the cache.
    send_times = sorted({0.0, min(deadline, limits.DNS_WAIT_SECONDS) / 3, deadline / 3})
    message = b""
    family = socket.AF_INET6 if ":" in server[0] else socket.AF_INET
    try:
        with socket.socket(family, _UDP_WITHOUT_BLOCKING) as udp:
            udp.connect(_socket_address(server))
            for start, stop in pairwise([*send_times, deadline]):
                if message := await _exchange_by_udp(udp, question, stop - start):
                    break
        if is_truncated(message):
            async with asyncio.timeout(end - time.monotonic()):
                message = await _exchange_by_tcp(server, question)
    except OSError, EOFError, OverflowError:
        return None
    return to_answer(question, message)


def _socket_address(server: Server) -> tuple[str, int] | tuple[str, int, int, int]:
    """Return the server's address in the form that `socket.connect` takes. May raise `OSError`.

    An IPv6 zone, as in `fe80::1%eth0`, is converted to the interface's index.
    """
    address, port = server
    host, _, zone = address.partition("%")
    if not zone:
        return server
    return host, port, 0, int(zone) if zone.isdecimal() else socket.if_nametoindex(zone)


async def _exchange_by_udp(udp: socket.socket, question: bytes, seconds: float) -> bytes:
    """Send the query once, and return the reply, or empty bytes on timeout. Unrelated datagrams are ignored."""
    end = time.monotonic() + seconds
    udp.send(question)
    # A server on this host often answers while the other lookups send their queries. That saves registering the socket.
    await asyncio.sleep(0)
    while True:
        with suppress(BlockingIOError):
            message = udp.recv(65_535)
            if is_reply(question, message):
                return message
        if seconds <= 0 or not await _is_readable(udp.fileno(), seconds):
            return b""
        seconds = end - time.monotonic()


async def _is_readable(descriptor: int, seconds: float) -> bool:
    """Wait up to `seconds` for a datagram or an error on the socket. Return False on timeout.

    This is cheaper than `loop.sock_recv` under `asyncio.timeout`.
    """
    loop = asyncio.get_running_loop()
    outcome: asyncio.Future[bool] = loop.create_future()

    def finish(is_readable: bool) -> None:
        if not outcome.done():
            outcome.set_result(is_readable)

    loop.add_reader(descriptor, finish, True)
    timer = loop.call_later(seconds, finish, False)
    try:
        return await outcome
    finally:
        timer.cancel()
        loop.remove_reader(descriptor)


async def _exchange_by_tcp(server: Server, question: bytes) -> bytes:
    reader, writer = await asyncio.open_connection(*server)
    try:
        writer.write(len(question).to_bytes(2) + question)
        return await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
    finally:
        writer.close()


def _size(texts: Texts) -> int:
    """Return the approximate memory size of a cached answer, in bytes."""
    return 500 + (60 * len(texts) + sum(map(len, texts)) if texts else 0)
