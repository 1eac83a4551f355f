"""`raftcluster postfix` on the configurations of many sites, with the real `postconf` and no running Postfix."""

import json
from pathlib import Path

import pytest

import raftcluster
from raftcluster import PostfixUse, check_postfix
from raftcluster.mail import postconf
from raftcluster.mail.postfix import extension
from raftcluster.mail.postfix.moving_in import move_lines
from tests.e2e.quarantine_lines import MAIN_LINES, MASTER_LINES
from tests.mail.postfix.site import (
    ALIASES,
    AMAVIS,
    ASK,
    LISTED_ASK,
    OWN_CLIENTS,
    PARTNERS,
    POLICY,
    PORT,
    POSTSCREEN,
    QUARANTINE,
    RECIPIENTS,
    RELAYING,
    RETURN_PORT,
    RSPAMD,
    PostfixDirectory,
)
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.slow

SITES = {
    "no filter": ("header_checks = regexp:{ {/^Subject: x{3}/ REJECT} }", ""),
    "rspamd behind postscreen": (
        f"smtpd_milters = inet:rspamd:9900\n{ALIASES}lmtp_destination_recipient_limit = 1",
        f"{POSTSCREEN}\nlmtp unix - - n - - lmtp flags=O",
    ),
    "rspamd and a content filter": (RSPAMD + AMAVIS + ALIASES, RETURN_PORT),
    "amavis and opendkim": (f"{AMAVIS}{ALIASES}smtpd_milters = inet:localhost:8891", RETURN_PORT),
    "amavis after the mappings, with a port for lists": (
        f"content_filter = smtp:[127.0.0.1]:10024\n{ALIASES}",
        RETURN_PORT.replace("checks", "checks,no_address_mappings") + RETURN_PORT.replace("10025", "10028"),
    ),
    "amavis before the queue": (
        ALIASES,
        f"{POSTSCREEN} -o smtpd_proxy_filter=[127.0.0.1]:10024\n{RETURN_PORT}",
    ),
    "spamc in a pipe": (
        ALIASES,
        """smtp inet n - y - - smtpd -o content_filter=scan
scan unix - n n - - pipe user=nobody argv=/usr/bin/spamc -e /usr/sbin/sendmail -f ${sender} ${recipient}""",
    ),
    "strict": (
        f"""{RSPAMD}smtpd_tls_security_level = encrypt
lmtp_tls_security_level = verify
smtpd_upstream_proxy_protocol = haproxy
lmtp_generic_maps = static:a@example.org""",
        "",
    ),
    "SRS and an archive": (
        f"{RSPAMD}{ALIASES}sender_canonical_maps = tcp:localhost:10001\nalways_bcc = archive@example.org",
        "",
    ),
    "a service named quarantine": (RSPAMD, "quarantine unix - n n - - pipe user=nobody argv=/bin/cat"),
    "Postfix 3.5": (f"{RSPAMD}mail_version = 3.5.25", ""),
}


@pytest.mark.nightly
@pytest.mark.parametrize("name", SITES)
def test_generated_commands_fix_all_config_warnings(name: str, tmp_path: Path) -> None:
    site = PostfixDirectory(tmp_path, *SITES[name])
    assert [level for level, _ in site.findings(*POLICY, *QUARANTINE)] == ["warning", "warning"]
    lines = site.command("lines", *POLICY, *QUARANTINE).stdout
    site.set_up(*POLICY, *QUARANTINE)
    assert site.findings(*POLICY, *QUARANTINE) == []
    once = dict(postconf.Configuration(tmp_path).settings())
    site.run(lines)
    again = dict(postconf.Configuration(tmp_path).settings())
    assert {name for name in once | again if once.get(name) != again.get(name)} <= {"process_id"}


@pytest.mark.parametrize(
    ("main", "expected"),
    [
        (f"{RECIPIENTS} = permit_mynetworks, {ASK.replace('127.0.0.1', 'localhost')}", []),
        (f"smtpd_client_restrictions = permit_mynetworks, {ASK}", []),
        (f"{RECIPIENTS} = {ASK}, permit_auth_destination, permit_mynetworks, reject", [RECIPIENTS]),
        (f"{RELAYING} = {PARTNERS}, reject_unauth_destination\n{RECIPIENTS} = {OWN_CLIENTS}, {ASK}", [RECIPIENTS]),
        (f"{RECIPIENTS} = permit_mynetworks, warn_if_reject {ASK}", [RECIPIENTS]),
        (f"{RECIPIENTS} = permit_mynetworks, check_sender_access static:OK, {ASK}", [RECIPIENTS]),
        (f"smtpd_restriction_classes = slow\nslow = {ASK}\n{RECIPIENTS} = check_client_access static:slow", []),
        (f"smtpd_restriction_classes = slow\nslow = {ASK}", [RECIPIENTS]),
        (f"{RECIPIENTS} = {ASK.replace('10023', '10024')}", [RECIPIENTS]),
        (f"{RECIPIENTS} = permit_mynetworks, check_policy_service inet:127.0.0.1:10023", [RECIPIENTS]),
        (f"smtpd_data_restrictions = {ASK}", ["smtpd_data_restrictions"]),
        (f"smtpd_delay_reject = no\nsmtpd_client_restrictions = {ASK}", ["smtpd_client_restrictions"]),
    ],
)
def test_misconfigured_policy_check_gets_a_warning(main: str, expected: list[str], tmp_path: Path) -> None:
    assert PostfixDirectory(tmp_path, main).findings(*POLICY) == [("warning", each) for each in expected]


def test_socket_outside_the_chroot_is_an_error(tmp_path: Path) -> None:
    site = PostfixDirectory(
        tmp_path, f"queue_directory = /queue\n{RECIPIENTS} = permit_mynetworks, check_policy_service unix:/run/policy"
    )
    assert site.findings("--policy", "unix:/run/policy") == [("error", RECIPIENTS)]
    assert "{ unix:private/policy, " in site.command("lines", "--policy", "unix:/queue/private/policy").stdout


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("-e 'milter_header_checks = static:{FILTER quarantine:inet:127.0.0.1:9797}'", "milter_header_checks"),
        ("-e 'milter_header_checks = static:{FILTER typo:inet:127.0.0.1:9779}'", "milter_header_checks"),
        ("-F quarantine/unix/command=smtp", "milter_header_checks"),
        ("-P quarantine/unix/lmtp_tls_security_level=encrypt", "quarantine/unix/lmtp_tls_security_level"),
        (f"-MX {PORT}", PORT),
        (f"-PX {PORT}/smtpd_milters", "smtpd_milters"),
        (f"-P {PORT}/smtpd_tls_security_level=encrypt", f"{PORT}/smtpd_tls_security_level"),
        (f"-P {PORT}/{RECIPIENTS}=permit_sasl_authenticated,reject", f"{PORT}/{RECIPIENTS}"),
        ("-MX release-cleanup/unix", f"{PORT}/cleanup_service_name"),
        ("-e receive_override_options=no_address_mappings content_filter=smtp:[127.0.0.1]:10024", None),
    ],
)
def test_broken_quarantine_config_is_detected_and_repaired(change: str, expected: str | None, tmp_path: Path) -> None:
    site = PostfixDirectory(tmp_path, RSPAMD + ALIASES + MAIN_LINES, RETURN_PORT + MASTER_LINES)
    assert site.findings(*QUARANTINE) == []
    site.run(f"postconf -c {tmp_path} {change}")
    unscanned = [("error", f"{PORT}/receive_override_options"), ("warning", "milter_header_checks")]
    assert site.findings(*QUARANTINE) == ([("error", expected)] if expected else unscanned)
    site.set_up(*QUARANTINE)
    assert site.findings(*QUARANTINE) == []


def test_setup_moves_a_rule_from_the_stock_lmtp_service_to_a_transport_of_its_own(tmp_path: Path) -> None:
    main = f"""{RSPAMD}virtual_transport = lmtp:inet:127.0.0.1:24
milter_header_checks = regexp:{{ {{/^X-Spam: Yes/ FILTER lmtp:inet:127.0.0.1:9779}} }}"""
    master = """lmtp unix - - y - - lmtp flags=O
127.0.0.1:9780 inet n - n - - smtpd -o smtpd_milters= -o content_filter=
  -o receive_override_options=no_address_mappings,no_header_body_checks,no_unknown_recipient_checks"""
    site = PostfixDirectory(tmp_path, main, master)
    assert site.findings(*QUARANTINE) == [
        ("error", "lmtp/unix"),
        ("warning", "lmtp_line_length_limit"),
        ("warning", "message_size_limit"),
        ("warning", "local_header_rewrite_clients"),
    ]
    site.set_up(*QUARANTINE)
    assert site.findings(*QUARANTINE) == []
    assert site.value("milter_header_checks") == "regexp:{ {/^X-Spam: Yes/ FILTER quarantine:inet:127.0.0.1:9779} }"


def test_filter_rule_in_a_separate_file_requires_a_manual_edit(tmp_path: Path) -> None:
    rules = "# FILTER lmtp:inet:127.0.0.1:1\n/^X-Spam: Yes/\n  FILTER lmtp:[127.0.0.1]:9779\n"
    (tmp_path / "rules").write_text(rules)
    site = PostfixDirectory(tmp_path, f"{RSPAMD}milter_header_checks = regexp:{tmp_path}/rules")
    lines = site.command("lines", *QUARANTINE).stdout
    assert f"# For you to do: in regexp:{tmp_path}/rules, replace `FILTER lmtp:[127.0.0.1]:9779` with" in lines
    assert "milter_header_checks" not in lines


def test_using_header_checks_for_milter_headers_causes_a_warning(tmp_path: Path) -> None:
    site = PostfixDirectory(tmp_path, RSPAMD + MAIN_LINES.replace("milter_header", "header"), MASTER_LINES)
    assert site.findings(*QUARANTINE) == [("warning", "header_checks")]
    assert site.findings(*QUARANTINE, "--marked-by", "client") == []


def test_check_fails_if_postfix_routes_mail_to_a_disabled_quarantine(tmp_path: Path) -> None:
    site = PostfixDirectory(tmp_path, RSPAMD + MAIN_LINES, MASTER_LINES)
    (finding,) = check_postfix(PostfixUse.from_status({}), site.folder) or ()
    assert finding.level == "error"
    assert "--quarantine 127.0.0.1:9779" in finding.remedy
    assert "FILTER rule, run `postfix reload`, and then `postsuper -r ALL deferred`" in finding.remedy
    assert check_postfix(PostfixUse(), site.folder) == []


def test_setup_adds_a_reload_trigger_for_regexp_and_cidr_tables(tmp_path: Path) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    for name in ("changed", "changed.db", "clients.cidr", "headers.regexp"):
        (shared / name).touch()
    main = f"""shared = {shared}
header_checks = regexp:$shared/headers.regexp
smtpd_client_restrictions = check_client_access cidr:$shared/clients.cidr, permit"""
    site = PostfixDirectory(tmp_path, main)
    files = ("--files", str(shared))
    assert site.findings(*files) == [("warning", "header_checks"), ("warning", "smtpd_client_restrictions")]
    site.set_up(*files)
    assert site.findings(*files) == []
    assert "\nheader_checks = regexp:$shared/headers.regexp, " in (tmp_path / "main.cf").read_text()


@pytest.mark.parametrize(
    ("main", "options", "exit_code", "words"),
    [
        ("", (), 7, "name the features with --policy"),
        ("", ("--quarantine", "9779"), 4, "'9779' is not HOST:PORT"),
        ("", (*QUARANTINE, "--release", "127.0.0.1:25"), 4, "give the node a free port"),
        (AMAVIS, QUARANTINE, 4, "no service at which a content filter of smtp/inet hands mail back"),
        ("mail_version = 2.10.1", POLICY, 4, "Postfix 2.10.1 is too old"),
        (f"{RECIPIENTS} = permit_mynetwork", POLICY, 4, "`permit_mynetwork` is neither a known restriction"),
        (f"{RECIPIENTS} = check_policy_service unix:postgrey/socket", POLICY, 4, "greylist move-in`"),
        (f"{RECIPIENTS} = warn_if_reject {ASK}", POLICY, 4, "remove warn_if_reject"),
        (f"{RECIPIENTS} = $own\nown = permit_mynetworks, ${RECIPIENTS}", POLICY, 4, "cannot be checked"),
        ("no equals sign", POLICY, 4, "line 4"),
    ],
)
def test_invalid_input_produces_only_an_error_message(
    main: str, options: tuple[str, ...], exit_code: int, words: str, tmp_path: Path
) -> None:
    done = PostfixDirectory(tmp_path, main).command("lines", *options)
    assert done.returncode == exit_code
    assert words in done.stderr
    assert done.stdout == ""


def test_host_without_postfix_reports_no_problems(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(postconf, "SYSTEM_PATH", str(tmp_path))
    done = run(tmp_path, "postfix", "check", *POLICY, *QUARANTINE)
    assert done.returncode == 0
    assert done.stdout == "This host has no Postfix.\n"


@pytest.mark.usefixtures("real_nodes")
def test_unparsable_main_cf_raises_an_alarm_until_fixed_or_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(extension, "POLL_INTERVAL", 0.1)
    monkeypatch.setenv("MAIL_CONFIG", str(tmp_path))
    directory = tmp_path / "node"
    (port,) = free_ports(1)
    raftcluster.init(directory, cluster="mail", node="mx1", listen=("127.0.0.1", port), firewall=False)
    PostfixDirectory(tmp_path, "no equals sign")
    with raftcluster.Service(directory, policy=f"unix:{tmp_path}/policy", nameservers="none") as service:

        def is_raised() -> bool:
            return "postfix-unchecked" in service.node.status()["alarms"]

        eventually(lambda: "main.cf, line 4" in run(directory, "health").stdout)
        health = run(directory, "health")
        assert health.returncode == 1
        assert "run raftcluster postfix check on that host as the node's user" in health.stdout

        PostfixDirectory(tmp_path, "")
        eventually(lambda: run(directory, "health").returncode == 0)

        PostfixDirectory(tmp_path, "no equals sign")
        eventually(is_raised)
        (tmp_path / "main.cf").unlink()
        eventually(lambda: not is_raised())


def test_quarantine_is_configured_even_if_greylisting_needs_manual_setup(tmp_path):
    site = PostfixDirectory(tmp_path, f"{RELAYING} = permit_auth_destination, {PARTNERS}, reject")
    done = site.command("lines", *POLICY, *QUARANTINE)
    assert done.returncode == 4
    assert PARTNERS in done.stderr
    assert f"add `{OWN_CLIENTS}, {PARTNERS}, {ASK}` by hand" in done.stderr
    site.run(done.stdout)
    assert site.findings(*POLICY, *QUARANTINE) == [("warning", RECIPIENTS)]


@pytest.mark.parametrize(
    "mistyped",
    [
        ASK.removesuffix("}"),
        ASK.replace("DUNNO", "DEFER_IF_PERMIT try later"),
        ASK.replace("timeout", "timout"),
        ASK.replace("127.0.0.1:10023", "localhost"),
        f"{ASK} # greylisting",
        f"{ASK}, check_client_access",
        f"check_client_access hsah:/etc/access, {ASK}",
    ],
)
def test_typo_in_the_restrictions_is_reported_as_an_error(mistyped, tmp_path):
    PostfixDirectory(tmp_path, f"{RECIPIENTS} = {OWN_CLIENTS}, {mistyped}")
    first, *_ = check_postfix(PostfixUse(policy="127.0.0.1:10023"), tmp_path)
    assert (first.level, first.setting) == ("error", RECIPIENTS)


def test_policy_service_host_defaults_to_localhost(tmp_path):
    asks = f"check_policy_service inet:12340, {ASK.replace('127.0.0.1:', '')}"
    assert PostfixDirectory(tmp_path, f"{RECIPIENTS} = {OWN_CLIENTS}, {asks}").findings(*POLICY) == []


@pytest.mark.parametrize("guard", ["", "reject_unlisted_recipient, "])
def test_check_says_if_unknown_recipients_are_greylisted(tmp_path, guard):
    site = PostfixDirectory(tmp_path, f"{RECIPIENTS} = {OWN_CLIENTS}, {guard}{ASK}")
    assert ("put reject_unlisted_recipient before" in site.command("check", *POLICY).stdout) == (not guard)


def test_check_lists_verified_and_unverified_items(tmp_path):
    table = "socketmap:unix:private/maps:clients"
    site = PostfixDirectory(
        tmp_path, f"smtpd_peername_lookup = no\n{RECIPIENTS} = {OWN_CLIENTS}, check_client_access {table}, {ASK}"
    )
    seen, unjudged = site.command("check", *POLICY).stdout.split("Not judged:")
    assert f"smtp/inet asks the policy server in {RECIPIENTS}" in seen
    assert "large providers are delayed" in seen
    assert f"{table} was not read" in unjudged
    assert "Postfix is not running" in unjudged


def test_problems_in_config_generated_by_release_0_3_are_detected(tmp_path):
    main = f"""{RSPAMD}content_filter = smtp:[127.0.0.1]:10024
{RECIPIENTS} = {OWN_CLIENTS}, reject_unauth_destination, {ASK}
{MAIN_LINES.replace("X-Spam: ", "X-Spam(-Flag)?:[[:space:]]*")}"""
    partners = f"2525 inet n - n - - smtpd -o {{ {RELAYING} = {PARTNERS}, reject }}\n"
    output = (
        PostfixDirectory(tmp_path, main, partners + RETURN_PORT + MASTER_LINES)
        .command("check", *POLICY, *QUARANTINE)
        .stdout
    )
    assert "also applies at submission/inet" in output
    assert "never scanned" in output


def test_sharing_a_release_port_between_postfix_instances_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setenv("MAIL_CONFIG", str(tmp_path))
    (tmp_path / "second").mkdir()
    first = PostfixDirectory(
        tmp_path, f"multi_instance_directories = {tmp_path}/second\n{RSPAMD}{MAIN_LINES}", MASTER_LINES
    )
    second = PostfixDirectory(tmp_path / "second", RSPAMD + MAIN_LINES, MASTER_LINES)
    assert first.findings(*QUARANTINE) == second.findings(*QUARANTINE) == [("error", PORT)]


def test_control_characters_from_tables_are_escaped_in_the_output(tmp_path):
    (tmp_path / "rules").write_text("/^X-Spam: Yes/ FILTER quarantine:\x1b[8m\n")
    lines = (
        PostfixDirectory(tmp_path, f"header_checks = regexp:{tmp_path}/rules")
        .command("lines", *QUARANTINE, "--json")
        .stdout
    )
    assert all(each.isprintable() for each in json.loads(lines)["lines"])
    assert "x1b[8m" in lines


def test_setup_makes_proxymap_reload_changed_tables(tmp_path):
    (tmp_path / "shared").mkdir()
    for name in ("changed", "changed.db", "clients.cidr"):
        (tmp_path / "shared" / name).touch()
    table = f"proxy:cidr:{tmp_path}/shared/clients.cidr"
    site = PostfixDirectory(
        tmp_path, f"smtpd_client_restrictions = check_client_access {table}\nproxy_read_maps = {table}"
    )
    files = ("--files", f"{tmp_path}/shared")
    site.set_up(*files)
    assert site.value("proxy_read_maps") == f"{table}, proxy:hash:{tmp_path}/shared/changed"
    assert site.findings(*files) == []
    site.run(f"postconf -c {tmp_path} proxy_read_maps={table}")
    assert site.findings(*files) == [("error", "smtpd_client_restrictions")]


POSTGREY = "check_policy_service inet:[::1]:60000"
ONLY_PORT_25 = "submission inet n - y - - smtpd -o smtpd_relay_restrictions=reject -o smtpd_recipient_restrictions="


@pytest.mark.parametrize(
    ("main", "master", "lines", "note"),
    [
        (
            f"{RECIPIENTS} = check_policy_service unix:spf {POSTGREY},permit",
            "",
            [f"{RECIPIENTS} = check_policy_service unix:spf {LISTED_ASK},permit"],
            "",
        ),
        (f"smtpd_restriction_classes = slow\nslow = {POSTGREY}", "", [f"slow = {ASK}"], ""),
        (
            f"grey = {{ inet:localhost:60000, {{ timeout = 9s }} }}\n{RECIPIENTS} = check_policy_service $grey",
            "",
            [f"{RECIPIENTS} = {LISTED_ASK}"],
            "",
        ),
        (f"{RECIPIENTS} = {OWN_CLIENTS}, {ASK}", "", [f"{RECIPIENTS} = {OWN_CLIENTS}, {ASK}"], "needs no change"),
        (
            "",
            f"2525 inet n - n - - smtpd -o {{ {RECIPIENTS} = {POSTGREY} }}",
            [f"raftcluster_2525_{RECIPIENTS} = {LISTED_ASK}"],
            "postconf -P '2525/inet/",
        ),
        (f"{RECIPIENTS} = check_client_access static:{{{POSTGREY}}}", "", [], "by hand"),
        (f"{RECIPIENTS} = check_policy_service unix:private/postgrey", "", [], "still asks unix:private/postgrey"),
        (
            f"{RELAYING} = {OWN_CLIENTS}, {PARTNERS}, reject_unauth_destination",
            ONLY_PORT_25,
            [f"{RELAYING} = {OWN_CLIENTS}, {PARTNERS}, reject_unauth_destination, {LISTED_ASK}"],
            "does not ask postgrey",
        ),
        ("", "", [], "see `raftcluster postfix lines`"),
    ],
)
def test_migration_from_postgrey_generates_the_required_main_cf_lines(main, master, lines, note, tmp_path, monkeypatch):
    monkeypatch.setenv("MAIL_CONFIG", str(PostfixDirectory(tmp_path, main, master).folder))
    found = move_lines("postgrey", "60000", ASK)
    assert found.main_cf == lines
    assert note in " ".join(found.notes)
    assert bool(found.notes) == bool(note)


@pytest.mark.parametrize(
    ("main", "master", "options", "words"),
    [
        (RSPAMD + AMAVIS, RETURN_PORT, ("--release", "127.0.0.1:10025"), "give the node a free port"),
        ("header_checks = regexp:{ {/^X-Spam-Flag: YES/ DISCARD} }", "", (), "would overrule"),
        ("", "submission inet n - n - - smtpd -o syslog_name = x", (), "has one around ="),
        ("", "submission inet n - n - - smtpd -o syslog_name=x # ours", (), "`#` in master.cf"),
    ],
)
def test_quarantine_setup_refuses_conflicting_or_malformed_config(main, master, options, words, tmp_path):
    done = PostfixDirectory(tmp_path, main, master).command("lines", *QUARANTINE, *options)
    assert (done.returncode, done.stdout) == (4, "")
    assert words in done.stderr


@pytest.mark.parametrize(("main", "parameter"), [("", "header_checks"), (RSPAMD, "milter_header_checks")])
def test_check_fails_if_header_checks_omit_the_quarantine_filter(main, parameter, tmp_path):
    def errors_with(tables):
        site.run(f"postconf -c . '{parameter} = {tables}'")
        return [setting for level, setting in site.findings(*QUARANTINE) if level == "error"]

    site = PostfixDirectory(tmp_path, main)
    site.set_up(*QUARANTINE)
    assert errors_with(f"static:WARN, hash:{tmp_path}/changed") == [parameter]
    assert errors_with("tcp:127.0.0.1:2000") == [], "the rules of this table cannot be read"
    site.run("postconf -c . raftcluster_hold_marked=")
    assert errors_with("static:WARN") == []


def test_rerunning_setup_moves_the_quarantine_behind_a_new_content_filter(tmp_path):
    site = PostfixDirectory(tmp_path, ALIASES, RETURN_PORT)
    site.set_up(*QUARANTINE)
    site.run("postconf -c . content_filter=smtp:[127.0.0.1]:10024 receive_override_options=no_address_mappings")
    site.set_up(*QUARANTINE)
    assert site.findings(*QUARANTINE) == []
    site.run("postconf -c . header_checks=static:WARN")
    assert site.findings(*QUARANTINE) == [("warning", "marked-smtp-cleanup/unix/nested_header_checks")]


@pytest.mark.parametrize(
    ("program", "next_filter", "places"),
    [
        ("/usr/bin/spamc -e /usr/sbin/sendmail", "smtp:[127.0.0.1]:10024", "127.0.0.1:10025/inet"),
        ("/usr/local/bin/filter.sh", "", "127.0.0.1:10025/inet and pickup/unix"),
    ],
)
def test_quarantine_setup_covers_mail_reinjected_by_a_content_filter(program, next_filter, places, tmp_path):
    master = f"""smtp inet n - y - - smtpd -o content_filter=scan
scan unix - n n - - pipe user=nobody argv={program}
pickup unix n - y 60 1 pickup -o content_filter={next_filter}
{RETURN_PORT}"""
    assert f"passes {places}.\n" in PostfixDirectory(tmp_path, "", master).command("lines", *QUARANTINE).stdout


@pytest.mark.parametrize("setting", ["raftcluster_hold_marked", "quarantine_destination_recipient_limit"])
def test_trailing_comment_on_a_generated_setting_is_an_error(setting, tmp_path):
    site = PostfixDirectory(tmp_path, *SITES["spamc in a pipe"])
    site.set_up(*QUARANTINE)
    site.run(f"postconf -c . '{setting} = {site.value(setting)} # ours'")
    assert {level for level, _ in site.findings(*QUARANTINE)} == {"error"}
