"""Postfix must have the IP version of each address that it is given."""

from pathlib import Path

import pytest

from tests.mail.postfix.site import ASK, OWN_CLIENTS, RECIPIENTS, RSPAMD, PostfixDirectory

pytestmark = pytest.mark.slow

EVERYWHERE = ("--policy", "[::]:10023")


def test_lines_for_a_server_on_all_addresses_name_the_version_that_postfix_has(tmp_path: Path) -> None:
    site = PostfixDirectory(tmp_path, "inet_protocols = ipv4")
    site.set_up(*EVERYWHERE)
    assert ASK in site.value(RECIPIENTS)
    assert site.findings(*EVERYWHERE) == []


@pytest.mark.parametrize("host", ["[::]", "[::1]"])
def test_check_fails_for_a_policy_address_of_a_version_that_is_off(tmp_path: Path, host: str) -> None:
    restrictions = f"{RECIPIENTS} = {OWN_CLIENTS}, {ASK.replace('127.0.0.1', host)}"
    site = PostfixDirectory(tmp_path, f"inet_protocols = ipv4\n{restrictions}")
    assert site.findings(*EVERYWHERE) == [("warning", RECIPIENTS)]


@pytest.mark.parametrize("option", ["--policy", "--quarantine"])
def test_no_lines_are_printed_for_an_address_of_a_version_that_is_off(tmp_path: Path, option: str) -> None:
    site = PostfixDirectory(tmp_path, f"inet_protocols = ipv4\n{RSPAMD}")
    lines = site.command("lines", option, "[::1]:9779")
    assert (lines.returncode, lines.stdout) == (4, "")
    assert "Postfix cannot use [::1]:9779 with inet_protocols = ipv4" in lines.stderr
    assert (("error", "inet_protocols") in site.findings(option, "[::1]:9779")) == (option == "--quarantine")
