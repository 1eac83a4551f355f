"""The search for an order of a history's steps that a sequential model accepts, and that agrees with real time.

This is Wing and Gong's search, with the memory of visited states from G. Lowe, "Testing for linearizability" (2017). It
is exponential in the number of overlapping steps, and a step of unknown outcome overlaps all later ones.
"""

import math
from collections.abc import Hashable, Iterable, Sequence
from heapq import heappop, heappush
from itertools import count
from typing import Final, Protocol

STATES: Final = 400_000
"""States visited before the search gives up."""
UNKNOWN_COST: Final = 4
"""The search goes back this many steps before it assumes that a step of unknown outcome took place, and one more for
each step that was called since, because such a step mostly takes place soon or never. This only orders the search, and
excludes nothing.
"""


class Timed(Protocol):
    """A step. Times are seconds of one clock; `ret` is infinite when it is unknown whether it took place."""

    @property
    def call(self) -> float: ...
    @property
    def ret(self) -> float: ...


class Model[S: Hashable, T: Timed](Protocol):
    """A sequential specification."""

    def after(self, state: S, step: T) -> Iterable[S]:
        """The states that the step may leave; none if it cannot have its result in this one."""

    def is_observation(self, step: T) -> bool:
        """True if the step, with its result, changes no state whatever."""


class Undecided(Exception):
    """The search was given up: too many operations overlap."""


def search[T: Timed, S: Hashable](
    history: Iterable[T], model: Model[S, T], initial: S, states: int = STATES
) -> str | None:
    """Return None if the history is linearizable, or else describe where it fails. May raise `Undecided`."""
    steps = sorted(history, key=lambda step: (step.call, step.ret))
    known = sum(1 << i for i, step in enumerate(steps) if step.ret < math.inf)
    is_observation = [model.is_observation(step) for step in steps]

    def settle(done: int, state: S) -> tuple[int, list[int]]:
        """Take all observations that match the state, which is always safe, and find the writes that may follow."""
        while True:
            candidates = _candidates(steps, done)
            fitting = sum(1 << i for i in candidates if is_observation[i] and state in model.after(state, steps[i]))
            if not fitting:
                return done, [i for i in candidates if not is_observation[i]]
            done |= fitting

    visited: set[tuple[int, S]] = set()
    newest_first = count(0, -1)
    frontier = [(0, next(newest_first), 0, initial)]
    furthest, best, state_there = -1, 0, initial

    def place() -> str:
        return f"after {furthest} of {len(steps)} operations the state is {state_there}"

    while frontier:
        cost, _, before, state = heappop(frontier)
        done, candidates = settle(before, state)
        if done & known == known:
            return None
        if (done, state) in visited:
            continue
        visited.add((done, state))
        if len(visited) > states:
            raise Undecided(f"no order was found in {states} states; {place()}")
        if (reached := (done & known).bit_count()) > furthest:
            furthest, best, state_there = reached, done, state
        cost -= (done ^ before).bit_count()
        for i in reversed(candidates):
            is_known = steps[i].ret < math.inf
            for after in model.after(state, steps[i]):
                if is_known or after != state:
                    more = -1 if is_known else UNKNOWN_COST + (done >> i).bit_count()
                    heappush(frontier, (cost + more, next(newest_first), done | 1 << i, after))
    stuck = sorted((steps[i] for i in _candidates(steps, best)), key=lambda step: step.ret)
    return f"{place()}, and none of these can follow: {stuck}"


def _candidates(steps: Sequence[Timed], done: int) -> list[int]:
    """The steps that were called before the first answer among all that are left."""
    first = math.inf
    found = []
    while (i := (done ^ (done + 1)).bit_length() - 1) < len(steps) and steps[i].call <= first:
        found.append(i)
        first = min(first, steps[i].ret)
        done |= 1 << i
    return found
