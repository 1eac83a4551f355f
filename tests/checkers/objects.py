"""Sequential models of a dict, a counter and a queue.

They are written from the documentation, and share no code with the product.

Each model gives the results that a call may have in a state, with the state that follows. The queue's model knows no
cluster time: an item whose lifetime is 0 is ready at once, and any other may be back once its lifetime can have passed.
The same holds for a delay, and for the last attempt of an item, after which it is a dead letter instead of ready.
A history that ends with an empty queue shows that the item does come back or die.
"""

import math
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final, NamedTuple

from tests.checkers.linearizability import Undecided, search

READS: Final = ("get", "contains", "items", "len", "is_ready", "count_ready", "count_dead", "dead_letters")
ADDITIONS: Final = ("put", "schedule")
TIMED_OUT: Final = "not acknowledged in time"
"""The reason of a dead letter for whose last attempt nobody has called `fail`."""
FULL: Final = "full"
"""The result of a `put` or `schedule` that has met its bound."""
FASTEST_CLOCK: Final = 1.06
"""Cluster time is at most 5 % fast, by a host's clock."""
ROUNDING_SECONDS: Final = 0.005


class Request(NamedTuple):
    """A method with its arguments.

    Requests of different `part`s use different keys, so each part has a history of its own.
    """

    kind: str
    part: str
    method: str
    arguments: Sequence[Any] = ()


class Call(NamedTuple):
    """One try of a request. `ret` is infinite when the outcome is unknown; a try that was not applied is no call."""

    call: float
    ret: float
    request: Request
    result: Any = None


Outcomes = Iterator[tuple[Any, Any]]
"""(result, next state)"""


class _Model(ABC):
    """A `linearizability.Model`."""

    initial: Hashable

    @abstractmethod
    def outcomes(self, state: Any, step: Call) -> Outcomes: ...

    def after(self, state: Any, step: Call) -> list[Any]:
        return [after for result, after in self.outcomes(state, step) if step.ret == math.inf or result == step.result]

    def is_observation(self, step: Call) -> bool:
        method, result = step.request.method, step.result
        is_refused = result is False or result == FULL or (result is None and method in ("take", "pop"))
        return method in READS or (step.ret < math.inf and is_refused)


class DictModel(_Model):
    """The state is the sorted entries. No value is None."""

    initial = ()

    def outcomes(self, state: tuple[tuple[str, int], ...], step: Call) -> Outcomes:
        entries = dict(state)
        result: Any = None
        match step.request.method, step.request.arguments:
            case "get", [key]:
                result = entries.get(key)
            case "contains", [key]:
                result = key in entries
            case "items", _:
                result = [list(entry) for entry in state]
            case "set", [key, value]:
                entries[key] = value
            case "update", [more]:
                entries.update(more)
            case "setdefault", [key, value]:
                result = entries.setdefault(key, value)
            case "compare_and_set", [key, expected, value]:
                if result := entries.get(key) == expected:
                    entries[key] = value
            case "delete", [key]:
                result = entries.pop(key, None) is not None
            case "pop", [key]:
                result = entries.pop(key, None)
            case _:
                raise ValueError(step.request)
        yield result, tuple(sorted(entries.items()))


class CounterModel(_Model):
    """The state is the number of one key."""

    initial = 0

    def outcomes(self, state: int, step: Call) -> Outcomes:
        match step.request.method, step.request.arguments:
            case "get", _:
                yield state, state
            case "add", [amount, _]:
                yield state + amount, state + amount
            case "reset", _:
                yield state, 0
            case _:
                raise ValueError(step.request)


class Item(NamedTuple):
    """An item of a queue. They sort in the order of delivery."""

    priority: int
    id: int
    value: str
    attempts: int = 0
    hidden_until: float | None = None
    """The earliest end of its attempt or delay; None once that has certainly ended."""
    max_attempts: float = math.inf
    attempts_left: float = math.inf
    is_held: bool = False
    """True from a `take` until the `fail` or `give_back` of that attempt, or a `retry`."""
    reason: str = TIMED_OUT

    def is_over(self, time: float) -> bool:
        """Return whether its attempt or delay may have ended by `time`."""
        return self.hidden_until is None or self.hidden_until <= time

    def is_ready(self, time: float) -> bool:
        """Return whether it may be ready by `time`."""
        return self.attempts_left > 0 and self.is_over(time)

    def is_dead(self, time: float) -> bool:
        """Return whether it may be a dead letter by `time`."""
        return self.attempts_left == 0 and self.is_over(time)


CERTAINLY: Final = -math.inf
"""What may be so by this time is certainly so."""


class QueueModel(_Model):
    """The state is the last id, and the sorted items that are not removed, including the dead letters."""

    initial = (0, ())

    def outcomes(self, state: tuple[int, tuple[Item, ...]], step: Call) -> Outcomes:
        last, items = state

        def end_of(seconds: float) -> float | None:
            return step.call + seconds / FASTEST_CLOCK - ROUNDING_SECONDS if seconds else None

        def changed(item: Item, **fields: Any) -> tuple[int, tuple[Item, ...]]:
            return last, tuple(item._replace(**fields) if each.id == item.id else each for each in items)

        def without(number: int) -> tuple[int, tuple[Item, ...]]:
            return last, tuple(item for item in items if item.id != number)

        def counts(is_counted: Callable[[Item, float], bool]) -> range:
            fewest, most = (sum(is_counted(item, time) for item in items) for time in (CERTAINLY, step.ret))
            return range(fewest, most + 1)

        def add(item: Item, bound: int) -> Outcomes:
            for dead in counts(Item.is_dead):
                if len(items) - dead >= bound:
                    yield FULL, state
                else:
                    yield item.id, (item.id, tuple(sorted([*items, item])))

        def held(number: int, attempt: int) -> Iterator[Item | None]:
            """Yield the item if the taker of this attempt may still have it, and None if it may have lost it."""
            item = next((each for each in items if (each.id, each.attempts) == (number, attempt)), None)
            if item is not None and item.is_held and not item.is_dead(CERTAINLY):
                yield item
            if item is None or not item.is_held or item.is_dead(step.ret):
                yield None

        def dead_letter(number: int) -> Iterator[Item | None]:
            """Yield the item if it may be a dead letter, and None if it may be none."""
            item = next((each for each in items if each.id == number), None)
            if item is not None and item.is_dead(step.ret):
                yield item
            if item is None or not item.is_dead(CERTAINLY):
                yield None

        match step.request.method, step.request.arguments:
            case "len", _:
                yield from ((len(items) - dead, state) for dead in counts(Item.is_dead))
            case "count_ready", _:
                yield from ((count, state) for count in counts(Item.is_ready))
            case "count_dead", _:
                yield from ((count, state) for count in counts(Item.is_dead))
            case "is_ready", _:
                yield from ((item is not None, state) for item in _firsts(items, step.ret))
            case "dead_letters", _:
                listed = [number for number, *_ in step.result]
                dead = [item for item in items if item.is_dead(step.ret if item.id in listed else CERTAINLY)]
                yield sorted([item.id, item.value, item.attempts, item.reason] for item in dead), state
            case "put", [value, priority, bound]:
                yield from add(Item(priority, last + 1, value), bound)
            case "schedule", [value, priority, bound, delay, max_attempts]:
                limit = max_attempts or math.inf
                yield from add(Item(priority, last + 1, value, 0, end_of(delay), limit, limit), bound)
            case "take", [lifetime]:
                for item in _firsts(items, step.ret):
                    if item is None:
                        yield None, state
                    else:
                        taken = item._replace(attempts=item.attempts + 1, attempts_left=item.attempts_left - 1)
                        after = changed(taken, hidden_until=end_of(lifetime), is_held=True, reason=TIMED_OUT)
                        yield [taken.value, taken.id, taken.attempts], after
            case "acknowledge", [number]:
                yield without(number) != state, without(number)
            case "postpone", [number, attempt, lifetime]:
                for item in held(number, attempt):
                    yield (False, state) if item is None else (True, changed(item, hidden_until=end_of(lifetime)))
            case "fail", [number, attempt, reason, delay]:
                for item in held(number, attempt):
                    if item is None:
                        yield False, state
                    else:
                        until = end_of(delay) if item.attempts_left else None
                        yield True, changed(item, hidden_until=until, is_held=False, reason=reason)
            case "give_back", [number, attempt]:
                for item in held(number, attempt):
                    if item is None:
                        yield False, state
                    else:
                        yield (
                            True,
                            changed(item, hidden_until=None, is_held=False, attempts_left=item.attempts_left + 1),
                        )
            case "retry", [number]:
                for item in dead_letter(number):
                    if item is None:
                        yield False, state
                    else:
                        yield True, changed(item, hidden_until=None, is_held=False, attempts_left=item.max_attempts)
            case "discard", [number]:
                for item in dead_letter(number):
                    yield (False, state) if item is None else (True, without(number))
            case "clear", _:
                yield None, (last, ())
            case _:
                raise ValueError(step.request)


def _firsts(items: Iterable[Item], time: float) -> Iterator[Item | None]:
    """Each item that may be the first ready one by then, and None if none need be ready."""
    for item in items:
        if item.is_ready(time):
            yield item
        if item.is_ready(CERTAINLY):
            return
    yield None


MODELS: Final[Mapping[str, _Model]] = {"dict": DictModel(), "counter": CounterModel(), "queue": QueueModel()}


def violations(requests: Iterable[Sequence[Call]]) -> list[str]:
    """The findings in a history, given as the tries of each request id. A search that is given up is one of them.

    All tries of an id are one step, between the first call and the first result, and have one result. `FULL` is no
    outcome: it is a step of its own, and the tries after it start over.
    """
    found = []
    parts: dict[tuple[str, str], list[Call]] = defaultdict(list)
    for tries in requests:
        steps = parts[tries[0].request.kind, tries[0].request.part]
        answered = sorted((each for each in tries if each.ret < math.inf), key=lambda each: each.ret)
        refused = list(takewhile(lambda each: each.result == FULL, answered))
        steps += [each._replace(call=min(each.call for each in tries)) for each in refused]
        rest = [each for each in tries if not refused or each.call > refused[-1].call]
        outcomes = answered[len(refused) :]
        if any(each.result != outcomes[0].result or each not in rest for each in outcomes):
            found.append(f"one request id has several results: {tries}")
        if rest:
            first = min(rest, key=lambda each: each.ret)
            if first.ret < math.inf or first.request.method not in READS:
                steps.append(first._replace(call=min(each.call for each in rest)))
    for (kind, part), steps in parts.items():
        try:
            is_plain = kind == "queue" and _has_order_without_lost_puts(steps)
            text = None if is_plain else search(steps, MODELS[kind], MODELS[kind].initial)
        except Undecided as undecided:
            text = str(undecided)
        if text is not None:
            found.append(f"{f'{kind} {part}'.strip()}: {text}")
    return found


def _has_order_without_lost_puts(steps: Sequence[Call]) -> bool:
    """Return whether a smaller search finds a valid order, without the unanswered puts that were never delivered.

    A put of unknown outcome may have failed, so an order without these puts is valid for the whole history.
    """
    delivered = [each.result[0] for each in steps if each.request.method == "take" and isinstance(each.result, list)]
    kept = [
        each
        for each in steps
        if each.ret < math.inf or each.request.method not in ADDITIONS or each.request.arguments[0] in delivered
    ]
    with suppress(Undecided):
        return len(kept) < len(steps) and search(kept, MODELS["queue"], MODELS["queue"].initial) is None
    return False
