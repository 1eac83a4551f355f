"""Applies each upgrade step for Postfix to each recipe of a released manual. This needs the git history."""

from random import Random

import pytest

from tests.e2e.mail_hosts.sites import upgrades
from tests.e2e.mail_hosts.sites.mx_pair import running_mx_pair
from tests.e2e.mail_hosts.sites.recipes import PRINTED, RECIPIENTS, RELAYING, set_lines
from tests.e2e.mail_hosts.sites.site import PARTNER
from tests.released.releases import has_history
from tests.support.helpers import SEED

pytestmark = pytest.mark.nightly(part="mail-hosts")

# An error at import would stop all other tests too. So without the history, there is one case, which fails.
RELEASED = upgrades.released_recipes() if has_history() else {"no history": None}
SITES = {"plain": upgrades.PLAIN_SITE, "submission": upgrades.SITE_WITH_SUBMISSION}
REPORT = PRINTED.replace(" }", ", policy_context=outgoing }")


@pytest.fixture(scope="module")
def mx_pair():
    with running_mx_pair() as running:
        yield running


@pytest.mark.parametrize("site", SITES)
@pytest.mark.parametrize("recipe", RELEASED)
def test_upgrading_an_old_postfix_config_does_not_change_mail_handling(mx_pair, recipe, site):
    assert RELEASED[recipe], "this test needs git and a full clone"
    trial = upgrades.UpgradeTrial(mx_pair, SITES[site], RELEASED[recipe])
    assert not any("outsiders" in each for each in trial.before.findings)
    for step in (*upgrades.STEPS, upgrades.all_steps_in_turn):
        trial.take(step)


@pytest.mark.parametrize("seed", range(SEED, SEED + 30))
def test_postfix_check_warns_if_external_senders_can_bypass_greylisting(mx_pair, seed):
    random = Random(seed)
    own = "permit_mynetworks, permit_sasl_authenticated"
    barriers = ["reject_unauth_destination", "defer_unauth_destination", "warn_if_reject reject_unauth_destination"]
    others = ["", "reject_non_fqdn_sender", f"check_client_access inline:{{{PARTNER}=REJECT}}", "permit"]
    senders = random.choice(["", "", f"{own}, {random.choice(barriers)}", f"permit, {barriers[0]}"])
    lines = [
        f"smtpd_relay_before_recipient_restrictions = {random.choice(['no', 'no', 'yes'])}",
        f"smtpd_sender_restrictions = {senders or 'permit'}",
        f"{RECIPIENTS} = {own}, {random.choice(barriers + others[:3])}, {PRINTED}, {random.choice(barriers + others)}",
        f"{RELAYING} = permit_auth_destination, {REPORT}, {own}, reject",
    ]
    print(*lines, sep="\n")
    site = random.choice(list(SITES.values()))
    conduct = upgrades.UpgradeTrial(mx_pair, site, lambda trial: set_lines(trial, "\n".join(lines))).before
    assert any("outsiders" in each for each in conduct.findings) == conduct.outsiders_skip_greylisting
