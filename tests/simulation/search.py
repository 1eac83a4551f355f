"""Finds a seed that reveals a defect.

Every message draws random numbers, so a change of the product gives each seed another run. A test therefore relies on
no single seed. It searches, which suits a defect that shows in at least one of 30 runs. A rarer one needs a script.
"""

from collections.abc import Callable
from typing import Final

MOST_SEEDS: Final = 300


def failing_seed(run: Callable[[int], list[str]], expected: str, first: int = 0) -> int:
    """Return the first seed for which `run` returns a violation that contains `expected`.

    `first` only saves time: it is a seed that failed when the test was written.
    """
    for seed in range(first, first + MOST_SEEDS):
        if any(expected in violation for violation in run(seed)):
            return seed
    raise AssertionError(f"none of {MOST_SEEDS} seeds shows {expected!r}")
