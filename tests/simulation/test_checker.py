"""The simulation's checkers detect violations that are injected into a node or into a history."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from raftcluster.consensus.operations import Ring
from raftcluster.consensus.queries import Queries
from raftcluster.mail.greylist.machine.check import RESULT, command
from raftcluster.objects import Queue
from tests.simulation.checker import Checker
from tests.simulation.objects import ObjectWorkload
from tests.simulation.profiles import options_of
from tests.simulation.services.greylisting import GreylistChecker
from tests.simulation.simulation import Simulation, simulate

KEY = bytes(16)


def test_checker_detects_a_read_without_quorum_confirmation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Queries, "_confirmed", lambda queries: queries._last_probe)
    for seed in range(30):
        often = replace(options_of("static", seed), faults=("cut off the leader",), operations_per_second=40.0)
        violations = Simulation("static", seed, options=often).run().violations
        if violations:
            assert violations[0].startswith("linearizable read: "), violations
            return
    pytest.fail("30 seeds with unconfirmed reads, and none was seen")


@pytest.fixture
def history_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Mute the checks that look into the nodes, which would end a run first."""
    violate = Checker.violate
    monkeypatch.setattr(
        Checker, "violate", lambda self, kind, text: kind in ("history", "liveness") and violate(self, kind, text)
    )


@pytest.mark.slow
@pytest.mark.usefixtures("history_alone", "upkeep_in_every_step", "without_round_trips")
def test_linearizability_check_detects_entries_acknowledged_before_fsync() -> None:
    assert simulate("objects", 520).violations == []
    assert "none of these can follow" in simulate("objects", 520, ["ack_gate"]).violations[0]


@pytest.mark.slow
@pytest.mark.usefixtures("upkeep_in_every_step", "without_round_trips")
def test_queue_checker_tolerates_a_clock_jump_after_a_power_cut(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert simulate("objects", 224).violations == []
    monkeypatch.setattr(ObjectWorkload, "_with_steps", lambda self, call: call)
    assert "none of these can follow" in simulate("objects", 224).violations[0]


ADD_ITEM = vars(Queue)["_Queue__add"]


def _add_without_delay(queue: Any, item: str, state: Any, bound: int) -> Any:
    return ADD_ITEM(queue, item, replace(state, returns=None), bound)


DEFECTS = {
    "reads are local": (Queries, "ask", lambda self, read, fail, within: read(), 9, "none of these can follow"),
    "results are forgotten": (Ring, "get", lambda self, ident: None, 0, "several results"),
    "no item comes back": (Queue, "_overdue", lambda self: iter(()), 0, "the queue is not empty"),
    "items come back at once": (Queue, "_after", lambda self, lifetime: self.now, 2, "none of these can follow"),
    "delays are ignored": (Queue, "_Queue__add", _add_without_delay, 1, "none of these can follow"),
    "attempts have no limit": (Queue, "_Queue__is_last_attempt", lambda *_: False, 0, "none of these can follow"),
    "reasons are lost": (Queue, "_Queue__reason", lambda *_: "", 3, "none of these can follow"),
}
"""For each defect: the attribute to patch, its replacement, a seed that reveals it, and the expected violation."""


@pytest.mark.slow
@pytest.mark.usefixtures("history_alone", "without_round_trips")
@pytest.mark.parametrize("defect", DEFECTS)
def test_linearizability_check_detects_an_injected_defect(defect: str, monkeypatch: pytest.MonkeyPatch) -> None:
    owner, name, replacement, seed, words = DEFECTS[defect]
    monkeypatch.setattr(owner, name, replacement)
    options = replace(options_of("objects", seed), healed=8.0)
    assert words in Simulation("objects", seed, options=options).run().violations[0]


def greylist_violations(*checks: tuple[int, bool, int]) -> list[str]:
    """Return the violations that `GreylistChecker`, with its wait of 180 s, finds in these checks of one triplet.

    Each check is given as (stamp, passes, first seen).
    """
    violations: list[str] = []
    greylist = GreylistChecker(lambda kind, detail: violations.append(f"{kind}: {detail}"))
    for stamp, passes, first in checks:
        greylist.on_commit(command(0, KEY, bytes(8), False, b""), [0, RESULT.pack(passes, False, first, 0, 0)], stamp)
    return violations


def test_greylist_checker_accepts_a_valid_history() -> None:
    assert (
        greylist_violations(
            (1_000, False, 1_000), (100_000, False, 1_000), (181_000, True, 1_000), (182_000, True, 1_000)
        )
        == []
    )


@pytest.mark.parametrize(
    ("checks", "expected"),
    [
        ([(1_000, True, 1_000)], "passes without a committed first attempt"),
        ([(1_000, False, 1_000), (180_999, True, 1_000)], "passes 179999 ms after its first attempt"),
        ([(1_000, False, 1_000), (181_000, True, 1_000), (200_000, False, 1_000)], "is deferred within its life"),
        ([(1_000, False, 1_000), (181_000, False, 1_000)], "is deferred after 180000 ms"),
        ([(1_000, False, 1_000), (2_000, False, 2_000)], "the first attempt moves"),
    ],
)
def test_greylist_checker_detects_invalid_verdicts(checks: list[tuple[int, bool, int]], expected: str) -> None:
    assert expected in greylist_violations(*checks)[0]
