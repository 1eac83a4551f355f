"""The configuration changes that `postfix lines` generates, and the settings that it preserves."""

import re
from pathlib import Path

import pytest

from raftcluster.mail.postfix.moving_in import ALREADY_IN_MAIN_CF, move_lines
from tests.e2e.quarantine_lines import MAIN_LINES
from tests.mail.postfix.site import (
    AMAVIS,
    ASK,
    LISTED_ASK,
    OWN_CLIENTS,
    PARTNERS,
    POLICY,
    PORT,
    QUARANTINE,
    RECIPIENTS,
    RELAYING,
    RETURN_PORT,
    RSPAMD,
    PostfixDirectory,
)
from tests.support.checkout import ROOT

SPACED = "regexp:{ {/^a     b\tc$$/ REJECT} }"
DATABASE = "socketmap:unix:private/maps:mailboxes"
BARRIER = "reject_unauth_destination"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("main", "expected"),
    [
        ("", f"{OWN_CLIENTS}, {LISTED_ASK}"),
        (
            "smtpd_relay_restrictions = permit_tls_clientcerts, reject_unauth_destination",
            f"{OWN_CLIENTS}, permit_tls_clientcerts, {LISTED_ASK}",
        ),
        (
            f"{RECIPIENTS} = {OWN_CLIENTS} reject_unauth_destination reject_rbl_client bl.example permit",
            f"{OWN_CLIENTS} reject_unauth_destination reject_rbl_client bl.example {LISTED_ASK}, permit",
        ),
        (
            f"usual = {OWN_CLIENTS}, reject_unauth_destination, permit\n{RECIPIENTS} = $usual",
            f"{OWN_CLIENTS}, reject_unauth_destination, {LISTED_ASK}, permit",
        ),
        (
            f"{RECIPIENTS} = permit_mynetworks, check_recipient_access static:OK, reject",
            f"permit_mynetworks, {LISTED_ASK}, check_recipient_access static:OK, reject",
        ),
        (
            f"{RECIPIENTS} = permit_mynetworks, permit_auth_destination, reject",
            f"permit_mynetworks, {LISTED_ASK}, permit_auth_destination, reject",
        ),
    ],
)
def test_policy_check_is_inserted_into_existing_restrictions(main: str, expected: str, tmp_path: Path) -> None:
    site = PostfixDirectory(tmp_path, main)
    site.set_up(*POLICY)
    assert site.value(RECIPIENTS) == expected


@pytest.mark.slow
def test_setup_adds_the_policy_check_to_overrides_in_master_cf(tmp_path: Path) -> None:
    site = PostfixDirectory(tmp_path, "", f"smtp inet n - y - - smtpd -o {RECIPIENTS}=reject_unauth_destination")
    assert site.findings(*POLICY) == [("warning", f"smtp/inet/{RECIPIENTS}")]
    site.set_up(*POLICY)
    assert site.value(f"smtp/inet/{RECIPIENTS}") == f"reject_unauth_destination,{OWN_CLIENTS}, {LISTED_ASK}"
    assert site.value(RECIPIENTS) == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("main", "master", "options", "copies"),
    [
        (f"header_checks = {SPACED}", "", QUARANTINE, 2),
        (f"{RECIPIENTS} = check_helo_access " + SPACED.replace("a  ", "a \n# a comment\n\n "), "", POLICY, 1),
        ("", f"smtp inet n - y - - smtpd -o {{ {RECIPIENTS} = check_helo_access {SPACED} }}", POLICY, 1),
        (RSPAMD, f"cleanup unix n - y - 0 cleanup\n  -o {{ body_checks = {SPACED} }}", QUARANTINE, 2),
        (f"always_bcc = archive@example.org\nown = {SPACED}\nvirtual_alias_maps = $own", "", QUARANTINE, 2),
        (RSPAMD + AMAVIS + MAIN_LINES.replace("checks =", f"checks = {SPACED},"), RETURN_PORT, QUARANTINE, 2),
    ],
)
def test_inline_pattern_is_preserved_byte_for_byte(main, master, options, copies, tmp_path):
    PostfixDirectory(tmp_path, main, master).set_up(*options)
    assert (
        re.findall(
            r"regexp:\{ \{/\^a.*?\} \}", (tmp_path / "main.cf").read_text() + (tmp_path / "master.cf").read_text()
        )
        == [SPACED] * copies
    )


@pytest.mark.slow
def test_config_generation_fails_if_lookup_tables_cannot_be_copied(tmp_path):
    main = f"always_bcc = a@example.org\nown = {SPACED}, {DATABASE}\nvirtual_alias_maps = ${{always_bcc?$own}}"
    done = PostfixDirectory(tmp_path, main).command("lines", *QUARANTINE)
    assert done.stdout == ""
    assert "cannot be copied" in done.stderr


def test_docs_and_commands_recommend_the_same_main_cf_line(tmp_path, monkeypatch):
    recommended = f"{RECIPIENTS} = {OWN_CLIENTS}, {LISTED_ASK}"
    PostfixDirectory(tmp_path, f"{RECIPIENTS} = {OWN_CLIENTS}, check_policy_service inet:127.0.0.1:60000")
    for directory in tmp_path, tmp_path / "no-postfix":
        monkeypatch.setenv("MAIL_CONFIG", str(directory))
        assert move_lines("postgrey", "60000", ASK).main_cf == [recommended]
    for page in "README.md", "docs/mail/quickstart.md", "docs/mail/postfix.md":
        assert recommended in " ".join((ROOT / page).read_text().split()), page


@pytest.mark.slow
@pytest.mark.parametrize("port", ["60000", "10023"])
def test_second_migration_reports_that_postfix_is_already_configured(tmp_path, monkeypatch, port):
    site = PostfixDirectory(tmp_path, f"{RECIPIENTS} = {OWN_CLIENTS}, check_policy_service inet:127.0.0.1:{port}")
    monkeypatch.setenv("MAIL_CONFIG", str(tmp_path))
    (line,) = move_lines("postgrey", port, ASK).main_cf
    site.run(f"postconf -c . '{line}'")
    assert move_lines("postgrey", port, ASK) == ([line], [ALREADY_IN_MAIN_CF])


def test_migration_from_postgrey_preserves_other_restrictions(tmp_path, monkeypatch):
    PostfixDirectory(tmp_path, f"{RECIPIENTS} =\n\tcheck_helo_access {SPACED},\n\tcheck_policy_service inet:60000")
    monkeypatch.setenv("MAIL_CONFIG", str(tmp_path))
    assert move_lines("postgrey", "60000", ASK).main_cf == [f"{RECIPIENTS} = check_helo_access {SPACED}, {LISTED_ASK}"]


@pytest.mark.slow
@pytest.mark.parametrize("table", [DATABASE, "inline:{ann@example.org=OK}"])
def test_generated_config_greylists_before_a_catch_all_recipient_table(table, tmp_path):
    recipients = f"{BARRIER}, check_recipient_access {table}"
    site = PostfixDirectory(
        tmp_path, f"virtual_mailbox_maps = inline:{{ann@example.org=ann/}}\n{RECIPIENTS} = {recipients}"
    )
    done = site.command("lines", *POLICY)
    site.run(done.stdout)
    assert f"{table} may accept every mailbox" in done.stderr
    assert site.value(RECIPIENTS) == recipients
    assert site.value(RELAYING).endswith(ASK)


def test_existing_recipient_exemptions_are_preserved(tmp_path):
    table = "inline:{postmaster@example.org=OK}"
    site = PostfixDirectory(tmp_path, f"{RECIPIENTS} = {OWN_CLIENTS}, {BARRIER}, check_recipient_access {table}")
    done = site.command("lines", *POLICY)
    site.run(done.stdout)
    assert f"Recipients that {table} accepts are not greylisted" in done.stderr
    assert site.value(RECIPIENTS).endswith(f"{table}, {LISTED_ASK}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "is_declined"),
    [
        ("inline:{example.org=OK}", False),
        ("inline:{Ann@Example.ORG=OK, other.example=REJECT}", False),
        ("inline:{example.org=OK, other.example=OK}", True),
        ("inline:{postmaster@=OK}", True),
        ("regexp:{ {/@example.org/ OK} }", True),
        (DATABASE, True),
    ],
)
def test_setup_refuses_an_access_table_that_may_permit_relaying(table, is_declined, tmp_path):
    relaying = f"{OWN_CLIENTS}, check_recipient_access {table}, reject"
    site = PostfixDirectory(
        tmp_path, f"relay_domains = example.org\n{RELAYING} = {relaying}\n{RECIPIENTS} = reject_non_fqdn_sender"
    )
    done = site.command("lines", *POLICY)
    site.run(done.stdout)
    assert site.value(RECIPIENTS).endswith(ASK) != is_declined


@pytest.mark.slow
def test_suggested_manual_edit_produces_a_valid_config(tmp_path):
    main = f"{RELAYING} = permit_auth_destination, {PARTNERS}, reject"
    output = PostfixDirectory(tmp_path, main).command("lines", *POLICY).stderr
    addition, setting = re.search(r"add `(.*?)` by hand at the end of (\w+)", output).groups()
    assert PostfixDirectory(tmp_path, f"{main}\n{setting} = {addition}").findings(*POLICY) == []


def test_suggested_manual_edit_does_not_exempt_all_incoming_mail(tmp_path):
    relaying = f"check_recipient_access inline:{{example.org=OK}}, {PARTNERS}, reject"
    site = PostfixDirectory(tmp_path, f"relay_domains = example.org\n{RELAYING} = {relaying}")
    assert f"add `{OWN_CLIENTS}, {PARTNERS}, {ASK}` by hand" in site.command("lines", *POLICY).stderr


def test_greylisting_is_not_added_when_a_policy_service_uses_port_10030(tmp_path):
    done = PostfixDirectory(tmp_path, f"{RECIPIENTS} = check_policy_service inet:127.0.0.1:10030").command(
        "lines", *POLICY
    )
    assert done.stdout == ""
    assert "greylist move-in`" in done.stderr


def test_setup_instructions_include_restarting_the_content_filter(tmp_path):
    assert (
        "restart the content filter"
        in PostfixDirectory(tmp_path, AMAVIS, RETURN_PORT).command("lines", *QUARANTINE).stderr
    )


def test_sasl_authentication_is_disabled_on_the_release_port(tmp_path):
    lines = PostfixDirectory(tmp_path, "smtpd_sasl_auth_enable = yes").command("lines", *QUARANTINE).stdout
    assert f"{PORT}/smtpd_sasl_auth_enable=no" in lines


def test_greylisting_is_not_added_when_milter_greylist_is_configured(tmp_path):
    done = PostfixDirectory(tmp_path, "smtpd_milters = unix:/run/milter-greylist/milter-greylist.sock").command(
        "lines", *POLICY
    )
    assert (done.returncode, done.stdout) == (4, "")
    assert "seems to be another greylister" in done.stderr


@pytest.mark.slow
def test_crlf_line_endings_do_not_change_the_generated_commands(tmp_path):
    table = "regexp:{\n {/^a  b/ REJECT},\n {/^c/ REJECT}\n }"
    main = f"{RECIPIENTS} =\n permit_mynetworks,\n check_helo_access {table}\n reject_unauth_destination\n"
    expected = PostfixDirectory(tmp_path, main).command("lines", "--json", *POLICY).stdout
    assert ASK in expected
    assert PostfixDirectory(tmp_path, main.replace("\n", "\r\n")).command("lines", "--json", *POLICY).stdout == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("restrictions", "is_added"),
    [
        ("POSTGREY", True),
        ("reject_unlisted_recipient, POSTGREY", False),
        ("POSTGREY, check_recipient_access inline:{gone@example.org=DISCARD}", False),
        ("POSTGREY\nsmtpd_reject_unlisted_recipient = no", False),
    ],
)
def test_migration_adds_reject_unlisted_recipient_where_safe(tmp_path, monkeypatch, restrictions, is_added):
    monkeypatch.setenv("MAIL_CONFIG", str(tmp_path))
    PostfixDirectory(
        tmp_path, f"{RECIPIENTS} = {restrictions}".replace("POSTGREY", "check_policy_service inet:127.0.0.1:60000")
    )
    lines = str(move_lines("postgrey", "60000", ASK).main_cf)
    assert (lines.count("reject_unlisted_recipient") > restrictions.count("reject_unlisted_recipient")) == is_added
