"""A `Dict`, a `Counter` and a `Queue`, and the requests that the clients of simulation and chaos runs make of them."""

import math
from collections import deque
from collections.abc import Generator, Iterable
from random import Random
from typing import Any, Final

from raftcluster.internal import limits
from raftcluster.machine import StateMachine
from raftcluster.objects import Counter, Delivery, Dict, Queue, QueueFull
from raftcluster.objects.handle import ObjectHost
from tests.checkers.objects import FULL, Request

KEYS: Final = "abc"
BOUND: Final = 6
LIFETIMES: Final = (0.0, 0.0, 0.3, 1.0)
DELAYS: Final = (0.0, 0.3, 1.0)
MAX_ATTEMPTS: Final = (None, 1, 1, 2)
CLEARS: Final = 0.01
"""This share of the queue's requests clears it. That is rare, because it also removes the traces of a fault."""


class Entries(Dict[str, int], name="dict"): ...


class Numbers(Counter, name="counter"): ...


class Jobs(Queue[str], name="queue"): ...


CLASSES: Final = {kind.name: kind for kind in (Entries, Numbers, Jobs)}


def object_machines() -> list[StateMachine]:
    return [kind() for kind in CLASSES.values()]


def perform(request: Request, host: ObjectHost, deadline: float = limits.CALL_SECONDS) -> Any:
    """Call the request's method on a handle, and return the result as JSON-compatible data."""
    handle: Any = CLASSES[request.kind](host, deadline=deadline)
    try:
        result = _call(handle, request)
    except QueueFull:
        return FULL
    if isinstance(result, Delivery):
        return [result.item, result.id, result.attempt]
    return [list(entry) for entry in result] if request.method == "items" else result


def _call(handle: Any, request: Request) -> Any:
    """Make the call, which is one request to the node."""
    match request.method, request.arguments:
        case "schedule", [item, priority, bound, delay, max_attempts]:
            return handle.schedule(item, priority=priority, bound=bound, delay=delay, max_attempts=max_attempts)
        case "fail", [number, attempt, reason, delay]:
            return handle.fail(number, attempt, reason, delay=delay)
        case "dead_letters", _:  # The iteration makes several reads. This is its first page, which has them all.
            page = handle._Queue__dead_page((0.0, 0), math.inf)
            return sorted([each.id, each.item, each.attempts, each.reason] for _, _, each in page)
    method = {"len": "__len__", "contains": "__contains__"}.get(request.method, request.method)
    return getattr(handle, method)(*request.arguments)


class ObjectRequests:
    """Random requests that build on recent results."""

    def __init__(self, random: Random, name: str) -> None:
        self._random, self._name = random, name
        self._count = 0
        self._values: dict[str, int | None] = {}
        """Key -> the value that was last read or set."""
        self._deliveries: deque[tuple[int, int]] = deque(maxlen=3)
        """(id, attempt)"""
        self._dead_letters: list[int] = []
        """The ids in the last listing."""

    def choose(self, part: str) -> Request:
        """The dict and the counter are used under the keys of `part`; the queue has no keys."""
        return self._random.choice((self._dict, self._counter, self._queue, self._queue))(part)

    def answered(self, request: Request, result: Any) -> None:
        match request:
            case Request("dict", _, "get" | "setdefault", [key, *_]):
                self._values[key] = result
            case Request("dict", _, "set", [key, value]):
                self._values[key] = value
            case Request("queue", _, "take", _) if result is not None:
                self._deliveries.append((result[1], result[2]))
            case Request("queue", _, "dead_letters", _):
                self._dead_letters = [number for number, *_ in result]

    def _dict(self, part: str) -> Request:
        key, other = (f"{part}/{each}" for each in self._random.sample(KEYS, 2))
        value = self._random.getrandbits(30)
        choices = [
            *[("get", [key]), ("set", [key, value]), ("compare_and_set", [key, self._values.get(key), value])] * 2,
            *[("items", [f"{part}/"])] * 2,
            ("contains", [key]),
            ("update", [{key: value, other: value}]),
            ("setdefault", [key, value]),
            ("delete", [key]),
            ("pop", [key]),
        ]
        return Request("dict", part, *self._random.choice(choices))

    def _counter(self, part: str) -> Request:
        amount = self._random.randint(-1_000, 100_000)
        choices = [*[("add", [amount, part])] * 6, *[("get", [part])] * 4, ("reset", [part])]
        return Request("counter", part, *self._random.choice(choices))

    def _queue(self, _part: str) -> Request:
        random = self._random
        self._count += 1
        if random.random() < CLEARS:
            return Request("queue", "", "clear")
        text = f"{self._name}-{self._count}"
        lifetime = random.choice(LIFETIMES)
        delay = random.choice(DELAYS)
        addition = [text, random.randint(-1, 1), BOUND]
        choices: list[tuple[str, list[Any]]] = [
            *[("put", addition)] * 2,
            *[("schedule", [*addition, delay, random.choice(MAX_ATTEMPTS)])] * 4,
            *[("take", [lifetime])] * 8,
            *[("dead_letters", [])] * 2,
            *[(method, []) for method in ("len", "is_ready", "count_ready", "count_dead")],
        ]
        if self._deliveries:
            number, attempt = random.choice(self._deliveries)
            choices += [("acknowledge", [number])] * 3
            choices += [("postpone", [number, attempt, lifetime])] * 2
            choices += [("fail", [number, attempt, text, delay])] * 2
            choices += [("give_back", [number, attempt])]
            # The item of a recent delivery may be no dead letter, or just be turning into one.
            letter = random.choice([*self._dead_letters, number])
            choices += [("retry", [letter]), ("discard", [letter])] * 2
        return Request("queue", "", *random.choice(choices))


def closing_requests(parts: Iterable[str]) -> Generator[Request, Any]:
    """Yield the requests that end a history: they read everything and empty the queue, so that any loss shows.

    The caller sends the result of each request into the generator.
    """
    for part in parts:
        yield Request("dict", part, "items", [f"{part}/"])
        yield Request("counter", part, "get", [part])
    while (yield Request("queue", "", "len")):
        while delivery := (yield Request("queue", "", "take", [max(LIFETIMES)])):
            yield Request("queue", "", "acknowledge", [delivery[1]])
    yield Request("queue", "", "dead_letters")
