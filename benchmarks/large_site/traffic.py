"""New senders at a steady rate, over Postfix's policy protocol.

The site has `on_unavailable=pass`. So a deferral was decided by the cluster, and a pass was not.
"""

import asyncio
import threading
import time
from collections import Counter
from itertools import count
from random import Random
from typing import Final, NamedTuple

from benchmarks.large_site.filling import new_mail
from benchmarks.large_site.hosts import Host
from tests.support.policy_client import request

CONNECTIONS: Final = 100
"""A host is asked on at most this many connections, which is Postfix's default number of SMTP servers."""

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Pass(NamedTuple):
    """A new sender that was let through."""

    host: Host
    asked: float
    answered: float


class Traffic:
    """Asks the hosts in turn, on a thread of its own.

    If a host does not defer a sender, the next host is asked. So the log grows at the full rate while a host is behind.
    """

    def __init__(self, hosts: list[Host], rate: float) -> None:
        self.rate = rate
        """The checks a second of the whole site."""
        self.decided: Counter[Host] = Counter()
        self.passes: list[Pass] = []
        self._hosts = hosts
        self._random = Random()  # A site that is used again needs other senders.
        self._idle: dict[Host, list[Connection]] = {host: [] for host in hosts}
        self._busy: Counter[Host] = Counter()
        threading.Thread(target=lambda: asyncio.run(self._run()), daemon=True).start()

    async def _run(self) -> None:
        due = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            for turn in count():
                due += 1 / self.rate
                if due > time.monotonic():
                    await asyncio.sleep(due - time.monotonic())
                tasks.create_task(self._deliver(turn % len(self._hosts)))

    async def _deliver(self, first: int) -> None:
        for host in self._hosts[first:] + self._hosts[:first]:
            if host.child is None or self._busy[host] >= CONNECTIONS:
                continue
            asked = time.monotonic()
            self._busy[host] += 1
            answer = await self._ask(host)
            self._busy[host] -= 1
            if answer.startswith(b"action=DEFER"):
                self.decided[host] += 1
                return
            if answer:
                self.passes.append(Pass(host, asked, time.monotonic()))

    async def _ask(self, host: Host) -> bytes:
        """Return the host's answer about a new sender, which is empty if the host does not listen."""
        mail = new_mail(self._random)
        addresses = {"client_address": mail.client, "sender": str(mail.sender), "recipient": str(mail.recipient)}
        idle = self._idle[host]
        try:
            reader, writer = idle.pop() if idle else await asyncio.open_connection("127.0.0.1", host.policy_port)
            writer.write(request(client_name="unknown", instance=self._random.randbytes(8).hex(), **addresses))
            answer = await reader.readuntil(b"\n\n")
        except OSError, asyncio.IncompleteReadError:
            while idle:
                idle.pop()[1].close()
            return b""
        idle.append((reader, writer))
        return answer
