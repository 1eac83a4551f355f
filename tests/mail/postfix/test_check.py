"""Errors and informational remarks of `postfix check`."""

import pytest

from raftcluster.mail.postconf import read_configuration
from raftcluster.mail.postfix import paths
from tests.mail.postfix.site import (
    ASK,
    CORRESPONDENTS,
    OWN_CLIENTS,
    POLICY,
    PORT,
    POSTSCREEN,
    QUARANTINE,
    RECIPIENTS,
    PostfixDirectory,
)

pytestmark = pytest.mark.slow

GREYLISTING = f"{RECIPIENTS} = {OWN_CLIENTS}, {ASK}"


@pytest.mark.parametrize(
    ("main", "master", "setting"),
    [
        ("content_filter = smtp:[127.0.0.1]:10023", "", "content_filter"),
        ("", "smtp inet n - y - - smtpd -o smtpd_proxy_filter=localhost:10023", "smtp/inet/smtpd_proxy_filter"),
        ("header_checks = static:{FILTER lmtp:inet:127.0.0.1:10023}", "", "header_checks"),
        ("smtpd_milters = { inet:localhost:10023, default_action=tempfail }", "", "smtpd_milters"),
        ("", "127.0.0.1:10023 inet n - n - - smtpd", "127.0.0.1:10023/inet"),
    ],
)
def test_policy_port_conflict_is_reported(main, master, setting, tmp_path):
    assert PostfixDirectory(tmp_path, f"{GREYLISTING}\n{main}", master).findings(*POLICY) == [("error", setting)]
    assert "give the node a free port" in PostfixDirectory(tmp_path, main, master).command("lines", *POLICY).stderr


def test_remote_content_filter_on_the_same_port_is_not_a_conflict(tmp_path):
    site = PostfixDirectory(tmp_path, f"{GREYLISTING}\ncontent_filter = smtp:[scanner.example]:10023")
    assert site.findings("--policy", "0.0.0.0:10023") == []


@pytest.mark.parametrize("name", ["check_relay_domains", "permit_naked_ip_address", "reject_maps_rbl"])
def test_obsolete_restriction_is_an_error_from_postfix_3_9_onward(name, tmp_path):
    assert PostfixDirectory(tmp_path, f"{GREYLISTING}, {name}\nmail_version = 3.8.6").findings(*POLICY) == []
    assert PostfixDirectory(tmp_path, f"{GREYLISTING}, {name}\nmail_version = 3.9.0").findings(*POLICY) == [
        ("error", RECIPIENTS)
    ]


def test_check_exits_0_when_findings_are_only_informational(tmp_path):
    others = "check_policy_service inet:10030, check_recipient_access socketmap:unix:private/maps:mailboxes"
    main = f"postscreen_pipelining_enable = yes\n{RECIPIENTS} = {OWN_CLIENTS}, {others}, {ASK}"
    done = PostfixDirectory(tmp_path, main, POSTSCREEN).command("check", *POLICY)
    assert done.returncode == 0
    assert "deep tests (postscreen_pipelining_enable)" in done.stdout
    assert "no correspondents are learned" in done.stdout
    assert "If the policy service inet:10030 greylists" in done.stdout
    assert "that may be all mail" in done.stdout


@pytest.mark.parametrize(
    "main",
    [
        CORRESPONDENTS,
        f"smtpd_sasl_auth_enable = yes\nsmtpd_sender_restrictions = permit_mynetworks, {ASK}",
    ],
)
def test_config_check_omits_hints_that_do_not_apply(main, tmp_path):
    done = PostfixDirectory(tmp_path, f"{GREYLISTING}\n{main}", POSTSCREEN).command("check", *POLICY)
    assert done.returncode == 0
    assert "correspondents" not in done.stdout
    assert "deep tests" not in done.stdout


@pytest.mark.parametrize(
    ("disabled", "enabled"),
    [
        ("submission/inet", ["smtp"]),
        ("INET", []),
        ("!smtp/inet, inet", ["smtp"]),
        ("inet, !smtp/inet", []),
    ],
)
def test_services_disabled_in_the_postfix_config_are_skipped(disabled, enabled, tmp_path):
    PostfixDirectory(tmp_path, f"master_service_disable = {disabled}")
    assert [server.name for server in paths.servers(read_configuration(tmp_path))] == enabled


@pytest.mark.parametrize(
    ("option", "demands_tls"), [("smtpd_tls_wrappermode=YES", True), ("smtpd_tls_security_level=MAY", False)]
)
def test_tls_settings_are_read_case_insensitively(option, demands_tls, tmp_path):
    site = PostfixDirectory(tmp_path, "")
    site.set_up(*QUARANTINE)
    site.run(f"postconf -c . -P {PORT}/{option}")
    assert ("requires TLS" in site.command("check", *QUARANTINE).stdout) == demands_tls
