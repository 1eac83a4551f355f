"""Checks that arrive at random times, whether or not earlier ones have been answered."""

import asyncio
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from random import Random
from typing import Final, NamedTuple

from benchmarks.disk.population import Population
from benchmarks.large_site.traffic import CONNECTIONS, Connection
from tests.support.policy_client import request

GIVE_UP_SECONDS: Final = 10.0
"""A check that has waited this long for a connection, or for its answer, counts as wrong."""


class Answers(NamedTuple):
    """The finished checks, in the order of their ends."""

    seconds: list[float]
    is_wrong: bytearray


class Arrivals(threading.Thread):
    """Asks the policy ports in turn. Half of the checks are new triplets, and the others have passed before."""

    def __init__(
        self, ports: Sequence[int], population: Population, rate: float, seed: int, *, has_unnamed_renewals: bool
    ) -> None:
        super().__init__(daemon=True)
        self.answers = Answers([], bytearray())
        self._ports = ports
        self._population = population
        self._rate = rate
        self._random = Random(seed)
        self._has_unnamed_renewals = has_unnamed_renewals
        self._is_ending = False
        self._idle: dict[int, list[Connection]] = {port: [] for port in ports}
        self._places = {port: asyncio.Semaphore(CONNECTIONS) for port in ports}

    def run(self) -> None:
        asyncio.run(self._arrive())

    def end(self) -> None:
        """Let no more checks arrive, and wait for those under way."""
        self._is_ending = True
        self.join()

    async def _arrive(self) -> None:
        arrival = time.monotonic()
        async with asyncio.TaskGroup() as checks:
            for turn in count():
                arrival += self._random.expovariate(self._rate)
                if arrival > time.monotonic():
                    await asyncio.sleep(arrival - time.monotonic())
                if self._is_ending:
                    break
                number = self._random.choice(self._population.passed)
                if self._random.random() < 0.5:
                    number = self._population.triplets + turn
                checks.create_task(self._check(turn, number, arrival))
        for connections in self._idle.values():
            for _, writer in connections:
                writer.close()

    async def _check(self, turn: int, number: int, arrival: float) -> None:
        is_known = number in self._population.passed
        mail = self._population.mail(number)
        question = request(
            client_address=mail.client,
            client_name="unknown" if is_known and self._has_unnamed_renewals else str(mail.client_name),
            sender=str(mail.sender),
            recipient=str(mail.recipient),
            instance=str(turn),
        )
        port = self._ports[turn % len(self._ports)]
        answer = b""
        # The wait for a connection is never cancelled. With thousands waiting, that would keep this thread busy.
        async with self._places[port]:
            if time.monotonic() < arrival + GIVE_UP_SECONDS:
                with suppress(OSError, asyncio.IncompleteReadError):
                    async with asyncio.timeout(GIVE_UP_SECONDS):
                        answer = await self._ask(port, question)
        self.answers.is_wrong.append(not answer.startswith(b"action=DUNNO" if is_known else b"action=DEFER"))
        self.answers.seconds.append(time.monotonic() - arrival)

    async def _ask(self, port: int, question: bytes) -> bytes:
        idle = self._idle[port]
        while idle and idle[-1][0].at_eof():  # The node closes a connection that has long been idle.
            idle.pop()[1].close()
        reader, writer = idle.pop() if idle else await asyncio.open_connection("127.0.0.1", port)
        try:
            writer.write(question)
            answer = await reader.readuntil(b"\n\n")
        except BaseException:
            writer.close()
            raise
        idle.append((reader, writer))
        return answer
