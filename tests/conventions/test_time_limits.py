"""Only nightly tests may assert that something is fast, because a busy machine must not keep a change from landing.

The check sees assertions that read a clock themselves. It does not follow variables, and does not see short deadlines.
"""

import ast
import re
from collections.abc import Iterator
from itertools import pairwise

import pytest

from tests.support import checkout

CLOCK = r"(time\.(monotonic|perf_counter|process_time|thread_time|time)|cpu_seconds)\("
ELAPSED = re.compile(rf"{CLOCK}(?!\) \+)")
"""A reading of a clock, unless something is added to it to get a time in the future."""


def is_time_limit(comparison: ast.Compare) -> bool:
    """Return True for an upper bound on a clock, other than the one that only a hang exceeds."""
    operands = map(ast.unparse, [comparison.left, *comparison.comparators])
    for operator, (left, right) in zip(comparison.ops, pairwise(operands), strict=True):
        if isinstance(operator, ast.Lt | ast.LtE | ast.Gt | ast.GtE):
            smaller, larger = (left, right) if isinstance(operator, ast.Lt | ast.LtE) else (right, left)
            if ELAPSED.match(smaller) and not larger.endswith("PATIENCE_SECONDS"):
                return True
    return False


def time_limits(source: str) -> Iterator[int]:
    """Yield the line of each assertion of a time limit outside nightly tests."""
    statements = ast.parse(source).body
    assignments = (ast.unparse(each) for each in statements if isinstance(each, ast.Assign))
    if any(each.startswith("pytestmark") and "mark.nightly" in each for each in assignments):
        return
    for statement in statements:
        if any(
            ast.unparse(each).startswith("pytest.mark.nightly") for each in getattr(statement, "decorator_list", ())
        ):
            continue
        for node in ast.walk(statement):
            if isinstance(node, ast.Assert) and isinstance(node.test, ast.Compare) and is_time_limit(node.test):
                yield node.lineno


@pytest.mark.slow
def test_only_nightly_tests_assert_time_limits() -> None:
    found = [
        f"{path}:{line}"
        for path, source in checkout.sources("tests").items()
        if "/test_" in path and re.search(CLOCK, source)
        for line in time_limits(source)
    ]
    assert found == [], (
        "count the work, set the competing timeout to NEVER_SECONDS, or move the limit to a nightly test"
    )


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("assert time.monotonic() - began < 2", [1]),
        ("assert began + 2 >= time.monotonic()", [1]),
        ("def test(): assert cpu_seconds(work) < 2", [1]),
        ("assert time.monotonic() - began >= 2", []),
        ("assert time.monotonic() - began < PATIENCE_SECONDS", []),
        ("@pytest.mark.nightly(part='library')\ndef test(): assert cpu_seconds(work) < 2", []),
    ],
)
def test_time_limits_are_told_from_lower_bounds_and_hang_deadlines(source: str, lines: list[int]) -> None:
    assert list(time_limits(source)) == lines
