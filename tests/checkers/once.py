"""The check that operations are carried out exactly once and that none is lost.

It compares what clients were told with what was carried out in the end.
"""

from collections.abc import Iterable, Mapping
from typing import Literal, NamedTuple

Outcome = Literal["done", "never", "unknown"]


class Attempt(NamedTuple):
    """The result that one client got for operation `name`; several may ask for the same one, under one request id."""

    name: str
    outcome: Outcome
    position: int | None = None
    """The result of a successful operation: its position in the order of all operations."""


def violations(attempts: Iterable[Attempt], counts: Mapping[str, int], positions: Mapping[str, int]) -> list[str]:
    """`counts` and `positions` are the final state: how often each was carried out, and in which place first."""
    found: list[str] = []
    by_name: dict[str, list[Attempt]] = {}
    for attempt in attempts:
        by_name.setdefault(attempt.name, []).append(attempt)
    for name, count in counts.items():
        if count != 1:
            found.append(f"{name} was carried out {count} times")
        if name not in by_name:
            found.append(f"{name} was carried out and nobody has asked for it")
    for name, answers in by_name.items():
        outcomes = {answer.outcome for answer in answers}
        if "done" in outcomes and name not in counts:
            found.append(f"{name} was acknowledged and is lost")
        if outcomes == {"never"} and name in counts:
            found.append(f"{name} was carried out though every client was told that it never will be")
        for answer in answers:
            if answer.outcome == "done" and name in positions and answer.position != positions[name]:
                found.append(f"{name} is in place {positions[name]}; a client was told {answer.position}")
    return found
