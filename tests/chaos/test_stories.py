"""Generation, parsing and shrinking of operator stories, and the checks that judge them."""

from functools import partial
from pathlib import Path

import pytest

from raftcluster.internal.reporting.steps import simple_step
from raftcluster.internal.system.launcher import Launcher
from tests.chaos.stories.events import Events
from tests.chaos.stories.rules import Rule
from tests.chaos.stories.runner import Failure, shrink
from tests.chaos.stories.screen import missing_on_screen
from tests.chaos.stories.story import TRAITS, WEIGHTS, Story, generate, parse
from tests.chaos.stories.traffic import Traffic

STORIES = [generate(seed) for seed in range(300)]


def test_generated_scenarios_cover_every_cluster_layout_and_event() -> None:
    shapes = {(story.voters, trait) for story in STORIES for trait in story.traits}
    assert shapes == {(voters, trait) for voters in (1, 2, 3) for trait in TRAITS}
    assert {event.kind for story in STORIES for event in story.events} == set(WEIGHTS)
    assert set(WEIGHTS) <= set(vars(Events))


def test_scenario_can_be_printed_and_parsed_back() -> None:
    assert [parse(str(story)) for story in STORIES] == STORIES


@pytest.mark.parametrize("text", ["", "4: stop mx1", "2 tall: stop mx1", "2: play mx1", "2: stop", "2: stop mx9"])
def test_parser_rejects_a_malformed_scenario(text: str) -> None:
    with pytest.raises(ValueError, match=r"not a story|values"):
        parse(text)


def test_minimized_scenario_violates_the_same_invariant() -> None:
    def play(story: Story) -> Failure | int:
        if ("stop", "mx1") not in story.events:
            return 0
        return Failure(story, Rule.SURVIVAL if "roster" in story.traits else Rule.ADVICE, "", Path())

    failure = play(parse("3 roster firewall: kill mx2, stop mx1, renew mx3"))
    assert str(shrink(failure, partial(map, play)).story) == "1 roster: stop mx1"


@pytest.mark.parametrize(
    ("had", "surviving", "is_announced", "excused"),
    [
        ({"change/a", "change/b", "mail"}, {"change/a", "change/c"}, True, {"change/b", "mail"}),
        ({"change/a", "change/b"}, {"change/a", "change/c"}, False, set()),
        ({"change/a", "change/b"}, {"change/a"}, True, set()),
        ({"change/a", "change/b"}, {"change/a", "check@example.org"}, True, set()),
        ({"change/a", "mail"}, {"change/a", "change/c"}, True, set()),
    ],
    ids=["two histories", "not announced", "the later data was given up", "only a merged check", "only a lost file"],
)
def test_data_loss_is_tolerated_only_if_unavoidable_and_reported(
    had: set[str], surviving: set[str], is_announced: bool, excused: set[str]
) -> None:
    traffic = Traffic(None)
    traffic._bodies["mail"] = b""
    traffic.owed.update(mx1=surviving, mx2=had)
    traffic.announce_loss(["mx2"] if is_announced else [])
    assert traffic._unavoidable_losses(surviving) == excused


def test_wrongly_discarded_mail_counts_as_lost() -> None:
    traffic = Traffic(None)
    traffic._acknowledged = {"taken by the story", "deleted by the product"}
    traffic.owed["mx1"] = {"deleted by the product"}
    traffic.excuse_discarded(["taken by the story", "deleted by the product"])
    assert traffic.excused == 1
    assert traffic._acknowledged == traffic.owed["mx1"] == {"deleted by the product"}


def test_checker_detects_when_status_suggests_the_wrong_command() -> None:
    step = simple_step("stopped", "the node is stopped", Launcher().start("mx1")).to_value()
    assert missing_on_screen(step, "cause  the node is stopped\n1.  mx1# systemctl start raftcluster\n\n") == ""
    assert missing_on_screen(step, "cause  the node is stopped\n1.  mx1# raftcluster serve\n\n")
    assert missing_on_screen(step, "cause  the node is stopped: mx1# systemctl start raftcluster\n\n")
