"""Clients of a `Dict`, a `Counter` and a `Queue`, whose history is checked only by what they saw.

A handle blocks, and the simulation has only one thread. So each method is called twice at a real handle: first to learn
what it asks of its node, and again with the node's answer.
"""

import math
from bisect import bisect_right
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from raftcluster.codec import Value, pack, unpack
from raftcluster.consensus.operations import Operation, error_of
from raftcluster.errors import OutcomeUnknown, RaftclusterError
from raftcluster.objects.handle import ObjectHost
from tests.checkers import objects
from tests.checkers.objects import READS, Call, Request
from tests.simulation.checker import Checker
from tests.simulation.process import WALL_OFFSET, Process
from tests.simulation.profiles import Options
from tests.simulation.scheduler import Scheduler
from tests.simulation.workload import Client, Workload
from tests.support.object_requests import CLASSES, ObjectRequests, closing_requests, perform

PART: Final = "all"
REPEATED: Final = 0.1
"""The share of commands that are sent once more after their result."""


class _RequestCaptured(Exception):
    """Ends a handle's call at its request to the node, which is the argument."""


class _Host:
    """The node of one call. Without an `answer`, a result as the log keeps it, it raises `_RequestCaptured`."""

    def __init__(self, answer: list[Any] | None = None) -> None:
        self._objects, self._answer = self, answer

    def propose(self, machine: str, command: Value, **_: Any) -> Value:
        if self._answer is None:
            raise _RequestCaptured(unpack(pack(command)))
        if (error := error_of(self._answer)) is not None:
            raise error
        return self._answer[1]

    def proposer(self, machine: str, caller: bytes) -> None:
        """All simulated nodes have the same version of each class."""

    def read(self, machine: str, version: int, request: Value, *, consistency: str, **_: Any) -> Value:
        assert consistency == "linearizable"
        return self.propose(machine, request)


def _encoded(request: Request) -> Value:
    try:
        perform(request, cast(ObjectHost, _Host()))
    except _RequestCaptured as asked:
        return asked.args[0]
    raise AssertionError(f"{request} asks nothing of its node")


class ObjectWorkload(Workload):
    """Commands are sent, repeated and given up as in any other run."""

    def __init__(
        self, scheduler: Scheduler, options: Options, processes: Mapping[str, Process], checker: Checker
    ) -> None:
        super().__init__(scheduler, options, processes, checker)
        self._choices = ObjectRequests(scheduler.random, "job")
        self._history: list[list[Call]] = []
        """The tries of each request. The first stands for the call, and has no result."""
        self._commands: dict[int, list[Call]] = {}
        """The same lists, by the number of their client."""

    def begin(self) -> None:
        self._scheduler.after(0.5, self._next)

    def _next(self) -> None:
        if self.has_new_clients:
            self._any()
            self._scheduler.after(self._scheduler.random.expovariate(self._options.operations_per_second), self._next)

    def operation(self) -> Client:
        while (request := self._choices.choose(PART)).method in READS:
            pass
        self._call(request)
        return self.clients[-1]

    def burst(self, process: Process) -> None:
        for _ in range(self._scheduler.random.randint(2, 8)):
            self._scheduler.after(self._scheduler.random.uniform(0, 1.5), partial(self._any, process))

    def finish(self) -> None:
        """Read everything, empty the queue, and check the history."""
        scheduler, requests, result = self._scheduler, closing_requests([PART]), None
        end = scheduler.time + self._options.healed
        with suppress(StopIteration):
            while scheduler.time < end:
                result = self._result(requests.send(result), end)
                if result is None:
                    scheduler.run(scheduler.time + 0.2, lambda: False)
            self._checker.violate("history", f"the queue is not empty {self._options.healed} s after the healing")
        unapplied = [
            self._commands[c.number] for c in self.clients if c.abandoned and not c.maybe_sent and c.results is None
        ]
        history = [tries for tries in self._history if not any(tries is each for each in unapplied)]
        unknown = [tries for tries in history if len(tries) == 1 and tries[0].request.method not in READS]
        scheduler.counts["unknown outcomes"] += len(unknown)
        scheduler.counts["repetitions"] += sum(client.tries > 1 for client in self.clients)
        for text in objects.violations([[self._with_steps(call) for call in tries] for tries in history]):
            self._checker.violate("history", text)

    def _with_steps(self, call: Call) -> Call:
        """Return the call with its times moved on by as much as cluster time may have stepped before them.

        After all nodes have restarted at once, cluster time goes on from wall clocks, which differ. A delay or a
        lifetime may then end earlier by that difference. The order of all calls and results stays as it is.
        """
        steps = self._checker.time.timeline_beginnings[1:]

        def moved(time: float) -> float:
            return time + 2 * WALL_OFFSET * bisect_right(steps, time)

        return call._replace(call=moved(call.call), ret=moved(call.ret))

    def _result(self, request: Request, end: float) -> Any:
        """Make the request until it has a result, or until `end`."""
        scheduler = self._scheduler
        while scheduler.time < end:
            tries = self._call(request)
            scheduler.run(min(end, scheduler.time + 3.0), partial(_has_result, tries))
            if _has_result(tries):
                return tries[1].result
        return None

    def _any(self, process: Process | None = None) -> None:
        if self.has_new_clients:
            self._call(self._choices.choose(PART), process)

    def _call(self, request: Request, process: Process | None = None) -> list[Call]:
        tries = [Call(self._scheduler.time, math.inf, request)]
        self._history.append(tries)
        if request.method in READS:
            self._query(tries, process or self._pick())
        else:
            self._commands[len(self.clients)] = tries
            self._submit(request.kind, [_encoded(request)], process)
        return tries

    def _query(self, tries: list[Call], process: Process | None) -> None:
        if process is None or (replica := process.replica) is None:
            return
        request = tries[0].request

        def on_readable() -> None:
            self._scheduler.counts["reads"] += 1
            tables = replica.applier.tables(request.kind)
            self._record(tries, [0, CLASSES[request.kind]._definition.read(_encoded(request), tables, replica.time())])

        process.run(lambda: replica.queries.ask(on_readable, lambda error: None, within=None))
        process.wake()

    def _answered(self, client: Client, results: list[Any] | None, error: RaftclusterError | None) -> None:
        is_first = client.results is None
        super()._answered(client, results, error)
        if results is not None:
            self._record(self._commands[client.number], results[0])
            if is_first and not self.is_healed and self._scheduler.chance(REPEATED):
                self._scheduler.after(self._scheduler.random.uniform(0, 1.0), partial(self._repeat, client))

    def _repeat(self, client: Client) -> None:
        process = self._pick()
        if process is not None and (replica := process.replica) is not None and client.submit_index is not None:
            client.tries += 1
            operation = Operation(client.machine, client.request_id, client.submit_index, client.commands)
            process.run(lambda: replica.submit(operation, partial(self._answered, client)))
            process.wake()

    def _record(self, tries: list[Call], answer: list[Any]) -> None:
        request = tries[0].request
        with suppress(OutcomeUnknown):
            result = perform(request, cast(ObjectHost, _Host(answer)))
            tries.append(tries[0]._replace(ret=self._scheduler.time, result=result))
            self._choices.answered(request, result)
            self._scheduler.trace("", f"{request.kind}.{request.method}{tuple(request.arguments)} returns {result}")


def _has_result(tries: list[Call]) -> bool:
    return len(tries) > 1
