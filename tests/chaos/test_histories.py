"""Generation and parsing of membership histories."""

from itertools import product

import pytest

from tests.chaos.histories.goals import Goals
from tests.chaos.histories.history import COMMANDS, MANNERS, MISHAPS, generate, parse

HISTORIES = [generate(seed) for seed in range(1000)]


def test_generated_histories_cover_every_command_and_failure_mode() -> None:
    pairs = {(step.command, step.manner) for history in HISTORIES for step in history.events}
    assert pairs >= {(command, manner) for command in COMMANDS for manner in (*MANNERS, "down", "crash")}
    assert pairs >= set(product(("remove", "leave"), MISHAPS))
    assert pairs >= set(product(("replace", "join", "role"), MISHAPS.keys() - {"silent"}))
    assert set(COMMANDS) <= set(vars(Goals))


@pytest.mark.parametrize("voters", [3, 4])
def test_removals_often_follow_the_silence_of_another_voter(voters: int) -> None:
    first_steps = [history.events[0] for history in HISTORIES if history.voters == voters]
    manners = [step.manner for step in first_steps if step.command in ("remove", "leave")]
    assert manners.count("silent") > len(manners) / 4


def test_firewall_is_enabled_in_one_of_every_six_scenarios() -> None:
    for first in range(30):
        assert sum("firewall" in each.traits for each in HISTORIES[first : first + 30]) == 5


def test_history_round_trips_through_its_text_form() -> None:
    assert [parse(str(history)) for history in HISTORIES] == HISTORIES


@pytest.mark.parametrize("text", ["", "5:", "2 roster:", "2: remove mx1", "2: remove mx1 down", "2: stop mx1 once"])
def test_parser_rejects_a_malformed_history(text: str) -> None:
    with pytest.raises(ValueError, match=r"not a history|values"):
        parse(text)
