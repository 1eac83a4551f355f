"""A nightly sample of each mode of `./run chaos` that gives a verdict."""

import pytest

from tests.support.helpers import SEED
from tests.support.modules import run_module

pytestmark = [pytest.mark.nightly(part="chaos"), pytest.mark.root]


def run_chaos(*arguments):
    run_module("tests.chaos", "--seed", SEED, *arguments)


def test_guarantees_hold_under_every_kind_of_fault():
    # The run goes on until each kind has occurred once. The seed decides which of them are prolonged.
    run_chaos("--long", "--seconds", 60)


def test_answers_resume_soon_after_the_leader_is_killed():
    run_chaos("--failover", 7)


def test_deferred_mail_passes_at_every_node_when_its_wait_ends():
    run_chaos("--matrix")


def test_checks_are_counted_once_while_leaders_are_killed():
    run_chaos("--kills", 10)


def test_acknowledged_writes_survive_power_cuts():
    run_chaos("--power", "--seconds", 30)


def test_leadership_leaves_a_distant_host():
    run_chaos("--distance")


def test_advice_of_status_repairs_the_cluster_in_generated_stories():
    run_chaos("--stories", 4, "--no-shrink")


def test_advice_finds_a_firewall_that_has_left_the_links_up():
    """All hosts say OK, until the others have tried for a while to fetch a message that mx3 holds."""
    run_chaos("--story", "3 roster hasty: block_alone mx3", "--no-shrink")


def test_membership_commands_preserve_invariants_in_generated_histories():
    run_chaos("--histories", 2, "--no-shrink")
