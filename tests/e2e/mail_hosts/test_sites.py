"""A few generated sites, and chosen ones, with a running Postfix. `test_generated_sites` has many more."""

from functools import partial

import pytest

from raftcluster.errors import RaftclusterError
from raftcluster.mail.files.fitness import unusable_lines
from raftcluster.mail.postconf import read_configuration
from raftcluster.mail.postfix import probes
from raftcluster.mail.quarantine.handing_back import differences, to_outline
from tests.e2e.mail_hosts.sites import site as names
from tests.e2e.mail_hosts.sites import upgrades
from tests.e2e.mail_hosts.sites.generator import generate
from tests.e2e.mail_hosts.sites.mx_pair import GREYLISTED, SERVE, running_mx_pair
from tests.e2e.mail_hosts.sites.recipes import RECIPES, Recipe, RecipeTrial, has_no_restrictions, set_lines
from tests.e2e.mail_hosts.sites.site import ANN, BOB, INFO, PARTNER, UNKNOWN, SiteSettings, smtpd
from tests.e2e.mail_hosts.sites.trial import Trial, backup_mx
from tests.e2e.node import settle
from tests.e2e.quarantine_lines import MAIN_LINES
from tests.support.helpers import SEED, eventually

SMTP = {smtpd("smtp"): {}}
PARTNERS = f"check_client_access inline:{{{names.PARTNER}=OK}}"
FILTER = f"scan:[127.0.0.1]:{names.SCANNER}"
SCANNED = {names.SCAN: {}, smtpd(f"127.0.0.1:{names.RETURN}"): {"content_filter": "", "smtpd_sender_restrictions": ""}}
MILTER_AND_SCANNER = {"smtpd_milters": names.SPAM_MILTER, "content_filter": FILTER}
CHOSEN = {
    "own clients come late, and another port relays by a table": SiteSettings(
        {"smtpd_recipient_restrictions": f"permit_auth_destination, permit_mynetworks, {PARTNERS}, reject"},
        SMTP | {smtpd("submission"): {"smtpd_relay_restrictions": f"{PARTNERS}, reject"}},
        ports=[25, 587],
    ),
    "default restrictions beside such a port, a backup MX and a second instance": SiteSettings(
        {"virtual_alias_maps": names.ALIASES},
        SMTP | {smtpd(2525): {"smtpd_relay_restrictions": f"{PARTNERS}, reject"}},
        ports=[25, 2525],
        has_backup=True,
        has_second_instance=True,
    ),
    "a milter marks, and a filter scans": SiteSettings(MILTER_AND_SCANNER, SMTP | SCANNED, marker="milter"),
    "a table calls the filter": SiteSettings(
        {"smtpd_sender_restrictions": f"check_sender_access regexp:{{ {{/./ FILTER {FILTER}}} }}"},
        SMTP | SCANNED,
        marker="content-filter",
    ),
}


@pytest.fixture(scope="module")
def mx_pair():
    with running_mx_pair() as running:
        yield running


def set_up(mx_pair, instance, site):
    instance.configure(site)
    instance.run(mx_pair.command(instance, "lines").stdout)
    assert instance.start()


def hold(mx_pair, recipient, text, host=1):
    subject = mx_pair.new_word()
    mail = (25, "outsider", subject, [recipient], f"Subject: {subject} {text}\r\n", host)
    eventually(lambda: mx_pair.talk(*mail) == (250,))
    return subject, eventually(lambda: mx_pair.held().get(subject))


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(SEED, SEED + 3))
def test_postfix_setup_does_not_break_a_random_configuration(mx_pair, seed):
    assert "quarantine" not in Trial(mx_pair, generate(seed), seed).run()


def test_postfix_setup_supports_a_relay_client_listed_in_two_access_tables(mx_pair):
    partner = f"inline:{{ {PARTNER}=OK }}"
    own_clients = "permit_mynetworks, permit_sasl_authenticated"
    main = {
        "smtpd_recipient_restrictions": f"{own_clients}, check_client_access {partner}, reject_unauth_destination",
        "smtpd_reject_unlisted_recipient": "no",
    }
    relaying = f"{own_clients}, check_client_access pipemap:{{{partner}}}, reject_unauth_destination"
    assert (
        Trial(mx_pair, SiteSettings(main, {smtpd("smtp"): {"smtpd_relay_restrictions": relaying}}), SEED).run() == set()
    )


@pytest.mark.parametrize("name", CHOSEN)
def test_postfix_setup_supports_handwritten_configurations(mx_pair, name):
    assert Trial(mx_pair, CHOSEN[name], SEED, typing_errors=0).run() == set()


def test_mail_released_from_quarantine_is_scanned_for_viruses(mx_pair):
    mx_pair.clear()
    rule = dict(line.split(" = ") for line in MAIN_LINES.splitlines())
    set_up(mx_pair, mx_pair.primary, SiteSettings(MILTER_AND_SCANNER | rule, SMTP | SCANNED))
    for body, recipients in (("Hello", [ANN]), ("PRETEND-VIRUS", [])):
        subject, ids = hold(mx_pair, ANN, f"for the milter\r\n\r\n{body}")
        mx_pair.release(ids, 1)
        assert [each.recipient for each in mx_pair.take_arrivals(subject)] == recipients
    assert not mx_pair.held()


def test_check_command_reports_unreachable_services(mx_pair, monkeypatch):
    dead = {smtpd(2525): {"smtpd_tls_security_level": "mey"}}
    set_up(
        mx_pair,
        mx_pair.primary,
        SiteSettings({"smtpd_data_restrictions": "check_policy_service inet:127.0.0.1:1"}, SMTP | dead),
    )
    assert mx_pair.talk(25, "outsider", mx_pair.new_word(), [ANN, UNKNOWN]) == (GREYLISTED, 550)
    monkeypatch.setattr(probes, "GREETING_TIMEOUT", 3)
    said = mx_pair.command(mx_pair.primary, "check").stdout
    assert "error: greylisting: 2525/inet\n  This port does not answer" in said
    assert "error: greylisting: smtpd_data_restrictions\n  No program listens at inet:127.0.0.1:1," in said
    assert "policy server was last asked at" in said


def test_opt_out_honors_postfix_recipient_delimiters(mx_pair):
    set_up(mx_pair, mx_pair.primary, SiteSettings({"recipient_delimiter": "+-"}, SMTP))
    mx_pair.nodes[1].output_of("greylist", "lists", "add", "opt-out", "recipient", BOB)
    recipients = [each.replace("@", "-shop@") for each in (ANN, BOB)]
    eventually(lambda: mx_pair.talk(25, "outsider", mx_pair.new_word(), recipients) == (GREYLISTED, 250))


def test_upload_rejects_a_cidr_with_host_bits_set(mx_pair):
    text = "127.0.0.0/8\n198.19.5.1/24\n"
    mx_pair.primary.configure(SiteSettings({"mynetworks": "$tables/nets"}, SMTP, {"nets": text}))
    assert mx_pair.primary.start()
    assert mx_pair.talk(25, "outsider", "any", [ANN])[0] >= 400
    mx_pair.primary.configure(SiteSettings({"mynetworks": f"{mx_pair.shared}/nets.txt"}, SMTP))
    done = mx_pair.nodes[1].command("files", "put", "nets.txt", "-", "--force", stdin=text)
    assert done.returncode == 4
    assert "line 2" in done.stderr
    assert "198.19.5.0" in done.stderr


def test_access_table_validation_agrees_with_postfix(mx_pair):
    words = ["OK", "dunno", "REJECT", "permit", "250", "554", "warn", "strict", "lax", "permit_mynetworks", "rejetc"]
    tails = ["", " # since May", ", a partner", " OK", ",reject", "\tstrict", " why: spam", ", sleep 0, lax junk", ","]
    actions = [word + tail for word in words for tail in tails]
    table = "".join(f"r{number}@{names.DOMAIN} {action}\n" for number, action in enumerate(actions))
    main = {
        "smtpd_restriction_classes": "lax, strict, open",
        "strict": "reject_non_fqdn_sender",
        "lax": "strict, open",
        "open": "permit",
        "smtpd_recipient_restrictions": "check_recipient_access texthash:$tables/access",
        "smtpd_soft_error_limit": "1000",
        "smtpd_hard_error_limit": "1000",
    }
    mx_pair.primary.configure(SiteSettings(main, SMTP, {"access": table}))
    assert mx_pair.primary.start()
    codes = mx_pair.talk(25, "outsider", "any", [line.split()[0] for line in table.splitlines()])
    configuration = read_configuration(mx_pair.primary.directory)
    faults = partial(unusable_lines, configuration, "smtpd_recipient_restrictions", "texthash")
    deferred = {action for action, code in zip(actions, codes, strict=True) if code == 451}
    assert {"strict # since May", "OK, a partner", "250 OK"} <= deferred
    assert {action for action in actions if any(faults(f"key {action}"))} == deferred


@pytest.mark.parametrize(
    ("first", "second", "are_equal"),
    [
        ("$mydestination, a.example", "$mydestination, a.example", True),
        ("a.example b.example", "B.example,a.example, $myhostname", True),
        ("$mydestination", "", True),
        ("$mydestination, a.example", "$mydestination", False),
    ],
)
def test_equivalent_relay_domains_settings_compare_equal(mx_pair, first, second, are_equal):
    outlines = []
    for instance, relayed in ((mx_pair.primary, first), (mx_pair.backup, second)):
        instance.configure(SiteSettings({"mydestination": "$myhostname, localhost", "relay_domains": relayed}, SMTP))
        outlines.append(to_outline(read_configuration(instance.directory)))
    assert (differences(*outlines) == []) == are_equal


def test_mail_is_released_through_the_backup_mx_that_quarantined_it(mx_pair):
    mx_pair.clear()
    set_up(mx_pair, mx_pair.primary, SiteSettings({"virtual_alias_maps": names.ALIASES}, SMTP))
    set_up(mx_pair, mx_pair.backup, backup_mx(mx_pair))
    subject, ids = hold(mx_pair, INFO, "\r\nX-Spam: Yes\r\n\r\nHello", host=2)
    urgent, urgent_ids = hold(mx_pair, ANN, "\r\nX-Spam: Yes\r\n\r\nHello", host=2)
    mx_pair.backup.stop()
    with pytest.raises(RaftclusterError, match="at mx2, cannot connect"):
        mx_pair.release(ids, 1)
    mx_pair.nodes[2].stop()
    with pytest.raises(RaftclusterError, match=r"mx2 held this mail .* virtual_alias_maps"):
        mx_pair.quarantine(1).release(ids[0], 1)
    mx_pair.quarantine(1).release_alone(urgent_ids[0], 1)
    mx_pair.wait_for_queues()
    assert [each.recipient for each in mx_pair.take_arrivals(urgent)] == [ANN]
    mx_pair.nodes[2].launch(*SERVE)
    eventually(lambda: mx_pair.hosts.listens(2, 10023, at="127.0.0.1"))
    settle(each.directory for each in mx_pair.nodes.values())
    assert mx_pair.backup.start()
    mx_pair.release(ids, 1)
    assert [each.recipient for each in mx_pair.take_arrivals(subject)] == [BOB]


def test_forced_table_upload_ignores_warnings_but_not_errors(mx_pair, tmp_path):
    def put(action, *options):
        (tmp_path / "senders").write_text(f"far.example {action}\n")
        return mx_pair.nodes[1].command("files", "put", "senders.table", str(tmp_path / "senders"), *options)

    mx_pair.clear()
    mx_pair.primary.configure(SiteSettings(services=SMTP))
    assert put("REJECT").returncode == 0
    checks = f"reject_unauth_destination, check_sender_access ${{default_database_type}}:{mx_pair.shared}/senders.table"
    mx_pair.primary.configure(SiteSettings({"smtpd_recipient_restrictions": checks}, SMTP))
    assert "--force" in put("permit_auth_destination # since May").stderr
    assert "would defer mail" in put("permit_auth_destinaton", "--force").stderr
    assert put("permit_auth_destination # since May", "--force").returncode == 0
    assert mx_pair.primary.start()
    assert mx_pair.talk(25, "outsider", "pal", [ANN]) == (250,)


@pytest.mark.parametrize("name", ["readme", "quick start", "first list", "quarantine"])
def test_documented_postfix_recipe_does_not_break_mail_delivery(mx_pair, name):
    RecipeTrial(mx_pair, RECIPES[name], SEED).run()


def test_verification_catches_a_recipe_that_rejects_authenticated_clients(mx_pair):
    line = RECIPES["readme"].pieces[0].text.replace("permit_sasl_authenticated", "reject_unauth_destination")
    trial = RecipeTrial(mx_pair, Recipe([], partial(set_lines, lines=line), [has_no_restrictions]), SEED)
    trial.callers.sort(key=lambda caller: caller.client != "login")
    with pytest.raises(AssertionError, match=r"rule 1: .*'login'.* gets .*554"):
        trial.run()


def test_check_detects_a_greylisting_bypass_left_by_old_upgrade_instructions(mx_pair):
    recipe = RECIPES["correspondents"].pieces[0].text
    trial = upgrades.UpgradeTrial(mx_pair, upgrades.PLAIN_SITE, lambda trial: set_lines(trial, recipe))
    trial.take(upgrades.drop_barrier)

    upgrades.drop_barrier_as_0_6_said(trial)
    assert trial.conduct().outsiders_skip_greylisting
    assert mx_pair.command(mx_pair.primary, "check", "--quarantine", "none").returncode == 16
    trial.take(upgrades.restore_barrier)
