"""Sends DNS questions to a node's name servers, and caches the answers. All of it runs on one event loop.

The servers are asked in the order in which they were given, as resolv.conf(5) does. Sites rely on that: their own
resolver comes first, and block lists refuse the public one behind it. A slow or failed answer may be the fault of a
sender's domain, so it never changes the order. Only a server whose probes fail is asked last, until a probe succeeds.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final, NamedTuple

from raftcluster.internal.limits import KIB
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.dns.cache import Cache
from raftcluster.mail.greylist.dns.nameservers import Nameservers, Server
from raftcluster.mail.greylist.dns.wire import DnsAnswer, is_reply, is_truncated, to_answer, to_question

DNS_NEXT_SERVER_SECONDS: Final = 0.2
"""When a name server has not answered for this long, the next one is asked too, unless a block list is asked."""
DNS_QUERY_SECONDS: Final = 5.0
"""One question may take this long. A question that has failed is not repeated for the same time."""
DNS_CACHE_BYTES: Final = 8_192 * KIB
"""The cache of answers may be this large, which is some 10,000 answers."""

_UDP_WITHOUT_BLOCKING: Final = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK


Texts = list[str] | None
"""DNS records as texts. The list is empty if there are none, and None means that no usable answer came."""


Key = tuple[str, str]
"""A name in lower case without a final dot, and a kind of record."""


_Outcome = tuple[Server | None, DnsAnswer | None]
"""The server that has answered, if any has, and the answer."""


class CachedAnswer(NamedTuple):
    """Records, and the moment of `time.monotonic()` at which they expire."""

    texts: Texts
    expires: float


class CachingResolver:
    """Keeps answers for their time to live, and sends equal questions that overlap once."""

    def __init__(self, nameservers: Nameservers, on_failure: Callable[[], None] = lambda: None) -> None:
        """`on_failure` is called when the server asked first has not answered, which may be the name's fault."""
        self.nameservers = nameservers
        self._on_failure = on_failure
        self._cache: Cache[Key, CachedAnswer] = Cache(DNS_CACHE_BYTES)
        self._pending: dict[Key, list[asyncio.Future[CachedAnswer | None]]] = {}
        """These questions are under way. Each further caller has a future, which gets None if the first gives up."""
        self.failing: Collection[Server] = ()
        """The servers whose last probes have failed. They are asked after the others."""

    async def query(self, name: str, kind: str) -> Texts:
        """Return the records of the kind A, AAAA, MX, PTR or TXT."""
        key = (name.lower().rstrip("."), kind)
        return (self.cached(key) or await self.fetch(key)).texts

    async def query_block_list(self, name: str) -> Texts:
        """Return the addresses that a block list has under this name."""
        key = (name.lower().rstrip("."), "A")
        return (self.cached(key) or await self.fetch(key, is_block_list=True)).texts

    def cached(self, key: Key) -> CachedAnswer | None:
        """Return the answer, if the cache has it."""
        if (answer := self._cache.get(key)) is not None:
            self._cache.touch(key)
        return answer

    async def fetch(self, key: Key, *, is_block_list: bool = False) -> CachedAnswer:
        """Ask the name servers, and fill the cache.

        The first caller asks in its own task, because another task would take several turns of the loop. Later callers
        wait for its answer. If it is cancelled, the next of them asks again.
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
            await asyncio.sleep(0)  # All callers go on in the same turn, so that their checks share a batch.
        return answer

    async def ask(self, name: str, kind: str) -> DnsAnswer | None:
        """Return the first answer of any server, bypassing the cache. If one fails or is slow, the next is asked."""
        return (await self._ask_servers(name, kind, DNS_NEXT_SERVER_SECONDS))[1]

    async def ask_block_list(self, name: str) -> DnsAnswer | None:
        """Return a block list's answer, bypassing the cache. The next server is asked only when one has failed.

        The list may refuse any server but the first, or answer it that no client is listed. So the answer of such a
        server is kept only briefly.
        """
        server, answer = await self._ask_servers(name, "A", None)
        if answer is not None and server in self.nameservers.servers()[1:]:
            return answer._replace(lifetime=min(answer.lifetime, DNS_QUERY_SECONDS))
        return answer

    async def _ask_servers(self, name: str, kind: str, patience: float | None) -> _Outcome:
        """Ask the servers in their order. `patience` is the time after which the next is asked, too; None for never."""
        try:
            question = to_question(os.urandom(2), name, kind)
        except ValueError:
            question = b""
        if not question or not self.nameservers.may_ask_for(name):
            return None, DnsAnswer([], limits.DNS_ABSENT_SECONDS)
        servers = sorted(self.nameservers.servers(), key=lambda each: each in self.failing)
        if len(servers) == 1:
            outcome: _Outcome = (servers[0], await exchange(servers[0], question, DNS_QUERY_SECONDS))
        else:
            outcome = await _first_answer(servers, question, patience)
        server, answer = outcome
        if answer is None or server != servers[0]:
            self._on_failure()
        return outcome


async def _first_answer(servers: list[Server], question: bytes, patience: float | None) -> _Outcome:
    unasked = servers[::-1]
    attempts: dict[asyncio.Task[DnsAnswer | None], Server] = {}
    try:
        while unasked or attempts:
            if unasked:
                server = unasked.pop()
                attempts[asyncio.create_task(exchange(server, question, DNS_QUERY_SECONDS))] = server
            pause = patience if unasked else None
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
    """Ask one server, and return its answer, or None if it gives none in time.

    Each question is sent from a port of its own, which makes answers harder to forge.
    """
    end = time.monotonic() + deadline
    family = socket.AF_INET6 if ":" in server[0] else socket.AF_INET
    try:
        with socket.socket(family, _UDP_WITHOUT_BLOCKING) as udp:
            udp.connect(_socket_address(server))
            message = await _exchange_by_udp(udp, question, deadline / 3)
            message = message or await _exchange_by_udp(udp, question, deadline * 2 / 3)
        if is_truncated(message):
            async with asyncio.timeout(end - time.monotonic()):
                message = await _exchange_by_tcp(server, question)
    except (OSError, EOFError, OverflowError):
        return None
    return to_answer(question, message)


def _socket_address(server: Server) -> tuple[str, int] | tuple[str, int, int, int]:
    """Return the address for `connect`, which takes the zone of `fe80::1%eth0` only as a number. Raises `OSError`."""
    address, port = server
    host, _, zone = address.partition("%")
    if not zone:
        return server
    return host, port, 0, int(zone) if zone.isdecimal() else socket.if_nametoindex(zone)


async def _exchange_by_udp(udp: socket.socket, question: bytes, seconds: float) -> bytes:
    """Send the question once, and return the reply, or nothing if none comes in time. Other datagrams are skipped."""
    end = time.monotonic() + seconds
    udp.send(question)
    while seconds > 0 and await _is_readable(udp.fileno(), seconds):
        with suppress(BlockingIOError):  # The kernel has dropped a damaged datagram.
            message = udp.recv(65_535)
            if is_reply(question, message):
                return message
        seconds = end - time.monotonic()
    return b""


async def _is_readable(descriptor: int, seconds: float) -> bool:
    """Wait for a datagram or an error. Cheaper than `loop.sock_recv` under `asyncio.timeout`."""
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
    """Return the approximate memory of a cached answer."""
    return 500 + (60 * len(texts) + sum(map(len, texts)) if texts else 0)
