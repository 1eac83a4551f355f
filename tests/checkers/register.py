"""The sequential model of a register, for the history of one key.

Values are unique within a key, so that a compare-and-set by revision is one by value.
"""

import math
from collections.abc import Sequence
from typing import Literal, NamedTuple

from tests.checkers.linearizability import STATES, search

Value = int | None


class Step(NamedTuple):
    """One operation on the key.

    Times are seconds of one clock. `ret` is infinite when it is unknown whether the operation took place.

    A `read` saw `value`, a `write` set `value`, and a `cas` set `value` in place of `expected`. A `mismatch` is a
    compare-and-set that was refused because the key did not hold `expected`.
    """

    call: float
    ret: float
    kind: Literal["read", "write", "cas", "mismatch"]
    value: Value = None
    expected: Value = None
    who: str = ""


class Register:
    """A `linearizability.Model`."""

    def after(self, state: Value, step: Step) -> list[Value]:
        if step.kind == "read":
            return [state] if step.value == state else []
        if step.kind == "mismatch":
            return [state] if step.expected != state else []
        return [step.value] if step.kind == "write" or step.expected == state else []

    def is_observation(self, step: Step) -> bool:
        return step.kind in ("read", "mismatch")


def violation(history: Sequence[Step], initial: Value = None, states: int = STATES) -> str | None:
    """Return None if the history is linearizable, or else describe where it fails. May raise `Undecided`."""
    seen = {step.value for step in history if step.kind == "read"}
    seen |= {step.expected for step in history if step.kind == "cas"}
    # A write of unknown outcome whose value nobody saw most likely did not happen: without it the search is short.
    likely = [step for step in history if step.ret < math.inf or step.value in seen]
    found = search(likely, Register(), initial, states)
    if found is not None and len(likely) < len(history):
        found = search(history, Register(), initial, states)
    return found
