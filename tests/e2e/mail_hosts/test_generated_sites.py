"""Many generated sites keep the rules of `sites.trial`. SEED is the first seed, and SITES their number."""

import os

import pytest

from tests.e2e.mail_hosts.sites import public
from tests.e2e.mail_hosts.sites.generator import generate
from tests.e2e.mail_hosts.sites.mx_pair import running_mx_pair
from tests.e2e.mail_hosts.sites.recipes import RECIPES, RecipeTrial
from tests.e2e.mail_hosts.sites.trial import Trial, judge_declines

pytestmark = pytest.mark.nightly(part="mail-hosts")

FIRST = int(os.environ.get("SEED", "1"))
COUNT = int(os.environ.get("SITES", "500"))
SITES_FOR_A_SHARE = 500
"""A smaller sample would often miss the target by chance. These sites are cheap, because they get no mail."""


@pytest.fixture(scope="module")
def mx_pair():
    with running_mx_pair() as running:
        yield running


@pytest.mark.parametrize("name", public.SITES)
def test_setup_succeeds_on_real_world_postfix_configurations(mx_pair, name):
    assert Trial(mx_pair, public.SITES[name], FIRST).run() == set()


def test_postfix_setup_supports_at_least_90_percent_of_random_configurations(mx_pair):
    judge_declines(mx_pair, range(FIRST, FIRST + max(COUNT, SITES_FOR_A_SHARE)))


@pytest.mark.parametrize("seed", range(FIRST, FIRST + COUNT))
def test_postfix_setup_does_not_break_a_random_configuration(mx_pair, seed):
    declined = Trial(mx_pair, generate(seed), seed).run()
    print(f"site {seed} is declined for: {', '.join(sorted(declined)) or 'nothing'}")


@pytest.mark.parametrize("name", RECIPES)
@pytest.mark.parametrize("seed", range(FIRST, FIRST + max(COUNT // 25, 1)))
def test_postfix_recipe_does_not_break_mail_delivery_on_generated_sites(mx_pair, name, seed):
    RecipeTrial(mx_pair, RECIPES[name], seed).run()
