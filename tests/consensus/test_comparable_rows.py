"""Members compare what became of each command, but no texts, and do not unpack the results of ordinary successes."""

from typing import Any

import pytest

from raftcluster.codec import pack
from raftcluster.consensus import comparable_rows
from raftcluster.consensus.operations import DONE, FAILED, REJECTED, Result, Ring

SUCCESSES = [[DONE, value] for value in (None, True, "text", b"bytes", [1, 2, 3], *range(300))]


def compared(results: list[Result]) -> Any:
    row = pack([[bytes(16), len(results), pack(results)]])
    return comparable_rows.comparable(Ring.FULL_NAME, [(bytes(8), row)])


def with_text(text: str, code: str = "rejected") -> list[Result]:
    refusal = [code, text, "subject", "remedy"]
    return [[FAILED, text], [REJECTED, *refusal], [DONE, [[1, None], {1: refusal}]]]


@pytest.mark.parametrize("before", [0, 1, len(SUCCESSES)])
def test_texts_are_ignored_wherever_they_are_among_the_results(before: int) -> None:
    def among_successes(result: Result) -> Any:
        return compared([*SUCCESSES[:before], result, *SUCCESSES[:before]])

    forms = list(map(among_successes, with_text("one")))
    assert list(map(among_successes, with_text("another"))) == forms
    assert all(among_successes(each) not in forms for each in with_text("one", "other-code")[1:])


def test_successes_are_compared_without_visiting_each_of_them(monkeypatch: pytest.MonkeyPatch) -> None:
    visited: list[Result] = []
    monkeypatch.setattr(comparable_rows, "_outcome", visited.append)
    assert compared(SUCCESSES) != compared(SUCCESSES[::-1])
    assert not visited
