"""DNS questions to a node's name servers, with a cache. Thread: one event loop."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress

from raftcluster import limits
from raftcluster.greylist.lookups.nameservers import Nameservers, Server
from raftcluster.greylist.lookups.wire import DnsAnswer, is_truncated, to_answer, to_question

Texts = list[str] | None
"""Records as text: empty if there are none, None without a usable answer."""


class CachingResolver:
    """Keeps answers for their time to live, and sends equal questions that overlap once."""

    def __init__(self, nameservers: Nameservers, on_failure: Callable[[], None] = lambda: None) -> None:
        """`on_failure` is called when the preferred server has not answered, which may be the fault of the name."""
        self.nameservers, self._on_failure = nameservers, on_failure
        self._cache: OrderedDict[tuple[str, str], tuple[float, Texts]] = OrderedDict()
        self._cached_bytes = 0
        self._pending: dict[tuple[str, str], asyncio.Task[Texts]] = {}
        self._preferred: Server | None = None
        """The server that has answered last."""

    async def query(self, name: str, kind: str) -> Texts:
        """The records of the kind A, AAAA, MX, PTR or TXT."""
        key = (name.lower().rstrip("."), kind)
        expires, texts = self._cache.get(key, (0.0, None))
        if time.monotonic() < expires:
            self._cache.move_to_end(key)
            return texts
        if key not in self._pending:
            self._pending[key] = asyncio.create_task(self._fetch(key))
        return await asyncio.shield(self._pending[key])

    async def _fetch(self, key: tuple[str, str]) -> Texts:
        try:
            texts, lifetime = await self.ask(*key) or (None, limits.DNS_QUERY_SECONDS)
        finally:
            del self._pending[key]
        if key in self._cache:
            self._cached_bytes -= _size(self._cache.pop(key)[1])
        self._cache[key] = (time.monotonic() + lifetime, texts)
        self._cached_bytes += _size(texts)
        while self._cached_bytes > limits.DNS_CACHE_BYTES:
            _, (_, oldest) = self._cache.popitem(last=False)
            self._cached_bytes -= _size(oldest)
        return texts

    async def ask(self, name: str, kind: str) -> DnsAnswer | None:
        """The first answer of any server, past the cache. The next server is asked as soon as one fails or is slow."""
        try:
            question = to_question(os.urandom(2), name, kind)
        except ValueError:
            question = b""
        if not question or not self.nameservers.may_ask_for(name):
            return DnsAnswer([], limits.DNS_ABSENT_SECONDS)
        servers = sorted(self.nameservers.servers(), key=lambda each: each != self._preferred)
        if len(servers) == 1:
            server, answer = servers[0], await exchange(servers[0], question, limits.DNS_QUERY_SECONDS)
        else:
            server, answer = await _first_answer(servers, question) or (("", 0), None)
        if answer is not None:
            self._preferred = server
        if answer is None or server != servers[0]:
            self._on_failure()
        return answer


async def _first_answer(servers: list[Server], question: bytes) -> tuple[Server, DnsAnswer] | None:
    unasked, attempts = servers[::-1], dict[asyncio.Task[DnsAnswer | None], Server]()
    try:
        while unasked or attempts:
            if unasked:
                server = unasked.pop()
                attempts[asyncio.create_task(exchange(server, question, limits.DNS_QUERY_SECONDS))] = server
            pause = limits.DNS_NEXT_SERVER_SECONDS if unasked else None
            done, _ = await asyncio.wait(attempts, timeout=pause, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                server = attempts.pop(attempt)
                if (answer := attempt.result()) is not None:
                    return server, answer
        return None
    finally:
        for attempt in attempts:
            attempt.cancel()


async def exchange(server: Server, question: bytes, deadline: float) -> DnsAnswer | None:
    """One server's answer; None if it gives none in time. Each question has a port of its own, against forged answers."""
    loop, family = asyncio.get_running_loop(), socket.AF_INET6 if ":" in server[0] else socket.AF_INET

    def repeat() -> None:
        with suppress(OSError):
            udp.send(question)

    repetition = loop.call_later(deadline / 3, repeat)
    try:
        async with asyncio.timeout(deadline):
            with socket.socket(family, socket.SOCK_DGRAM) as udp:
                udp.setblocking(False)
                udp.connect(server)
                udp.send(question)
                message = await loop.sock_recv(udp, 65_535)
            if is_truncated(message):
                message = await _exchange_by_tcp(server, question)
    except (OSError, EOFError):
        return None
    finally:
        repetition.cancel()
    return to_answer(question, message)


async def _exchange_by_tcp(server: Server, question: bytes) -> bytes:
    reader, writer = await asyncio.open_connection(*server)
    try:
        writer.write(len(question).to_bytes(2) + question)
        return await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
    finally:
        writer.close()


def _size(texts: Texts) -> int:
    """The approximate memory of a cached answer."""
    return 500 + (60 * len(texts) + sum(map(len, texts)) if texts else 0)
