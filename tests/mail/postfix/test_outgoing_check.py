"""`postfix check` warns exactly when external clients can reach the policy check for outgoing mail."""

import pytest

from tests.mail.postfix.site import (
    ASK,
    CORRESPONDENTS,
    OWN_CLIENTS,
    PARTNERS,
    POLICY,
    RECIPIENTS,
    RELAYING,
    REPORT,
    PostfixDirectory,
)

pytestmark = pytest.mark.slow

BARRIER = "reject_unauth_destination"
UNGUARDED = CORRESPONDENTS.replace(BARRIER, "permit_sasl_authenticated")
SUBMISSION = "submission inet n - n - - smtpd"


@pytest.mark.parametrize(
    ("main", "master", "remedy"),
    [
        (UNGUARDED, "", f"Add {BARRIER} to {RECIPIENTS}, after `{OWN_CLIENTS}`, and reload"),
        (UNGUARDED.replace(", reject", f", {PARTNERS}, reject"), "", f"after `{OWN_CLIENTS}, {PARTNERS}`"),
        (CORRESPONDENTS.replace("= no", "= yes"), "", "Set smtpd_relay_before_recipient_restrictions to no, and"),
        (CORRESPONDENTS.replace(BARRIER, f"warn_if_reject {BARRIER}"), "", f"Add {BARRIER}"),
        (CORRESPONDENTS, f"{SUBMISSION} -o {RECIPIENTS}=", f"to submission/inet/{RECIPIENTS}"),
        (
            f"smtpd_sender_restrictions = {REPORT}\n{RECIPIENTS} = {OWN_CLIENTS}, {ASK}",
            "",
            f"Move that check to the start of {RELAYING}",
        ),
    ],
)
def test_config_check_warns_if_incoming_mail_is_treated_as_outgoing(tmp_path, main, master, remedy):
    done = PostfixDirectory(tmp_path, main, master).command("check", *POLICY)
    assert "outsiders reach the check with policy_context=outgoing." in done.stdout
    assert remedy in " ".join(done.stdout.split())
    assert done.returncode == 16


@pytest.mark.parametrize(
    ("main", "master", "is_remarked"),
    [
        (CORRESPONDENTS, "", False),
        (f"{UNGUARDED}smtpd_sender_restrictions = {OWN_CLIENTS}, defer_unauth_destination", "", False),
        (CORRESPONDENTS, f"{SUBMISSION} -o {RECIPIENTS}= -o smtpd_client_restrictions=permit_mynetworks,reject", False),
        (CORRESPONDENTS, f"127.0.0.1:2525 inet n - n - - smtpd -o {RECIPIENTS}=", False),
        (UNGUARDED.replace("10023, timeout=5s, default_action=DUNNO, policy", "7777, policy"), "", False),
        (CORRESPONDENTS, f"10.0.0.1:2525 inet n - n - - smtpd -o {RECIPIENTS}=", True),
        (f"{UNGUARDED}smtpd_client_restrictions = check_client_access socketmap:unix:maps:clients", "", True),
        (f"{UNGUARDED}smtpd_client_restrictions = {OWN_CLIENTS}, static:{BARRIER}", "", True),
    ],
)
def test_check_passes_if_the_config_is_not_clearly_wrong(tmp_path, main, master, is_remarked):
    done = PostfixDirectory(tmp_path, main, master).command("check", *POLICY)
    assert ("If outsiders reach" in done.stdout) == is_remarked
    assert done.returncode == 0, done.stdout


def test_check_warns_if_postfix_treats_incoming_mail_as_outgoing(tmp_path):
    site = PostfixDirectory(tmp_path, CORRESPONDENTS.replace("permit_auth_destination,", ""))
    assert site.findings(*POLICY) == [("warning", RELAYING)]
    by_table = CORRESPONDENTS.replace("permit_auth_destination", "check_recipient_access socketmap:unix:maps:domains")
    assert PostfixDirectory(tmp_path, by_table).findings(*POLICY) == []


@pytest.mark.parametrize(
    ("clients", "is_closed"),
    [
        ("permit_mynetworks,reject", True),
        ("check_client_access,socketmap:unix:maps:clients,reject", True),
        ("permit_mynetworks,warn_if_reject,reject,reject_unauth_destination", False),
        ("permit_mynetworks,permit_auth_destination,reject", False),
    ],
)
def test_treating_port_25_mail_as_outgoing_warns_unless_clients_are_restricted(tmp_path, clients, is_closed):
    main = f"report = {REPORT}\n{RECIPIENTS} = {OWN_CLIENTS}, {ASK}"
    options = f"-o smtpd_client_restrictions={clients} -o smtpd_sender_restrictions=$report"
    site = PostfixDirectory(tmp_path, main, f"10.0.0.1:25 inet n - n - - smtpd {options}")
    assert site.findings(*POLICY) == ([] if is_closed else [("warning", "report")])
