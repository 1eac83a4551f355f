"""`postfix check` detects relay clients that are refused by the restrictions from an earlier README."""

from __future__ import annotations

import pytest

from tests.mail.postfix.site import ASK, OWN_CLIENTS, PARTNERS, POLICY, RECIPIENTS, RELAYING, PostfixDirectory

pytestmark = pytest.mark.slow

UNDONE = f"{RECIPIENTS} = permit_mynetworks, reject_unauth_destination"
FORMER = f"{UNDONE}, {ASK}"
LOGINS = "smtpd_sasl_auth_enable=yes"
SUBMISSION = f"submission inet n - n - - smtpd -o {LOGINS}"
BY_TABLE = f"{RELAYING} = {PARTNERS}, reject_unauth_destination"
BY_CERTIFICATE = f"{RELAYING} = permit_tls_clientcerts, reject_unauth_destination"
CERTIFICATES = "smtpd_tls_ask_ccert = yes\nrelay_clientcerts = inline:{AA:BB=branch}"


@pytest.mark.parametrize("line", [FORMER, UNDONE])
@pytest.mark.parametrize(
    ("main", "master"), [(LOGINS, ""), ("", SUBMISSION), (BY_TABLE, ""), (f"{BY_CERTIFICATE}\n{CERTIFICATES}", "")]
)
def test_config_that_refuses_relay_clients_gets_a_warning(tmp_path, line, main, master):
    done = PostfixDirectory(tmp_path, f"{line}\n{main}", master).command("check", *POLICY)
    assert "reject_unauth_destination in this list refuses them" in done.stdout
    assert "error:" not in done.stdout
    assert done.returncode == 16


@pytest.mark.parametrize(
    ("main", "master"),
    [
        ("", ""),
        (BY_CERTIFICATE, ""),
        (LOGINS, f"{SUBMISSION} -o {RECIPIENTS}=permit_sasl_authenticated,reject"),
        (f"{LOGINS}\n{RELAYING} = permit_mynetworks, reject_unauth_destination", ""),
    ],
)
def test_no_warning_is_given_if_relay_clients_are_not_blocked(tmp_path, main, master):
    assert PostfixDirectory(tmp_path, f"{FORMER}\n{main}", master).findings(*POLICY) == []


def test_check_notes_possibly_blocked_relay_clients_without_failing(tmp_path):
    site = PostfixDirectory(tmp_path, f"{RECIPIENTS} = {OWN_CLIENTS}, reject_unauth_destination, {ASK}\n{BY_TABLE}")
    done = site.command("check", *POLICY)
    assert f"may refuse clients that relay by `{PARTNERS}`" in done.stdout
    assert done.returncode == 0
