"""Every failpoint exists once in the library, and a test has a process die there."""

import ast
from collections import Counter

import pytest

from raftcluster.internal import failpoints
from tests.lifecycle.crash_points import CRASHED_AT, EMPTIED, LEAVING, MERGED, MOVE
from tests.node.crash_cases import CASES
from tests.support import checkout


def reached() -> Counter[str]:
    """How often each name is reached in the library's sources. AssertionError when one is not written out."""
    found: Counter[str] = Counter()
    for path, text in checkout.sources(*checkout.LIBRARY).items():
        if "failpoints" not in text:
            continue
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.Call) and ast.unparse(node.func) == "failpoints.reach":
                assert isinstance(node.args[0], ast.Constant), f"{path}:{node.lineno}"
                found[str(node.args[0].value)] += 1
    return found


@pytest.mark.slow
def test_every_failpoint_occurs_exactly_once_in_the_source() -> None:
    assert reached() == Counter(dict.fromkeys(failpoints.NAMES, 1))


def test_every_failpoint_has_a_crash_test() -> None:
    assert {case.name for case in CASES} | CRASHED_AT | {EMPTIED, MERGED, MOVE, *LEAVING} == set(failpoints.NAMES)
