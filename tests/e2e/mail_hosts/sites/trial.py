"""Holds the same dialogues with a site before and after `postfix lines`, and applies three rules.

1. Nothing differs, except that an unknown sender's first attempt is deferred and marked incoming mail is held.
2. A released mail ends where the unmarked one did, through the same filters, whichever host releases it.
3. If `check` finds nothing, the features work. That holds after a typing error, too.

The manual names three exceptions, and so do these rules. An unknown recipient that was refused may now be refused as
unknown. Marked mail of the site's own users is held if it takes the way of incoming mail. The archive of `always_bcc`
gets a copy for each release.

A `lines` that declines every site would keep these rules, so `judge_declines` limits how many it may decline. A
site counts among those, too, if `lines` and `check` say that its table of all mailboxes exempts mail.
"""

import json
import re
from dataclasses import replace
from random import Random
from typing import NamedTuple

from raftcluster import PostfixUse, check_postfix
from raftcluster.errors import Refusal
from tests.e2e.mail_hosts.sites.generator import generate
from tests.e2e.mail_hosts.sites.instance import Instance
from tests.e2e.mail_hosts.sites.mx_pair import GREYLISTED, MxPair
from tests.e2e.mail_hosts.sites.site import (
    ABROAD,
    ANN,
    ARCHIVE,
    CLIENTS,
    DOMAIN,
    INFO,
    OTHER_SINK,
    UNKNOWN,
    SiteSettings,
    smtpd,
)
from tests.e2e.mail_hosts.sites.stand_ins import VIRUS, Arrival
from tests.support.helpers import eventually

RECIPIENTS = (ANN, INFO, ABROAD, UNKNOWN)
FEATURES = ("greylisting", "quarantine")


class Caller(NamedTuple):
    host: int
    port: int
    client: str


class Mail(NamedTuple):
    caller: Caller
    is_marked: bool
    is_infected: bool = False


class Observation(NamedTuple):
    first: dict[Caller, tuple[int, ...]]
    retried: dict[Caller, tuple[int, ...]]
    subjects: dict[Mail, str]
    arrivals: dict[Mail, list[Arrival]]


class Trial:
    def __init__(self, mx_pair: MxPair, site: SiteSettings, seed: int, typing_errors: int = 2) -> None:
        self.typing_errors = typing_errors
        self.mx_pair = mx_pair
        self.site = site
        self.random = Random(seed)
        self.options = ("--marked-by", site.marker) if site.names_marker else ()
        self.outsider = Caller(1, site.ports[0], "outsider")
        self.changed_ports = site.ports[:1]
        """At these ports, strangers may have to wait, and marked mail may be held."""
        self.callers = [Caller(1, port, client) for port in site.ports for client in CLIENTS]
        self.callers += [Caller(2, 25, "outsider")] * site.has_backup
        self.declined: set[str] = set()
        self.is_exempted = False

    def run(self) -> set[str]:
        """Return the features that `lines` has declined."""
        self.mx_pair.clear()
        instances = self.configure()
        try:
            self.judge(instances)
        except Exception:
            for each in instances:
                print(*each.texts().values(), each.log(), sep="\n")
            raise
        return self.declined

    def judge(self, instances: list[Instance]) -> None:
        mx_pair = self.mx_pair
        original = mx_pair.primary.texts()
        assert all(each.start() for each in instances)
        self.before = self.observe(self.callers, None)
        assert self.before.arrivals[Mail(self.outsider, False)], "the site takes no mail even before the lines"

        for instance in instances:
            self.run_lines(instance)
        assert all(each.start() for each in instances)
        after = self.observe(self.callers, self.before)
        self.judge_replies(after)
        self.judge_mail(after)
        findings = self.findings()
        assert {each["feature"] for each in findings} == self.declined, f"rule 3: {findings}"
        if self.is_exempted:
            assert "that may be all mail" in mx_pair.command(mx_pair.primary, "check", *self.options).stdout, "rule 3"
        elif not findings:
            self.plant_typing_errors(original)

    def configure(self) -> list[Instance]:
        mx_pair, site = self.mx_pair, self.site
        instances = [mx_pair.primary]
        if site.has_second_instance:
            site = replace(site, main={**site.main, "multi_instance_directories": str(mx_pair.second.directory)})
            main = {"virtual_transport": f"smtp:[127.0.0.1]:{OTHER_SINK}"}
            mx_pair.second.configure(SiteSettings(main, {smtpd(2600): {}}))
            instances.append(mx_pair.second)
        mx_pair.primary.configure(site)
        mx_pair.backup.configure(backup_mx(mx_pair))
        return instances + [mx_pair.backup] * site.has_backup

    def run_lines(self, instance: Instance) -> None:
        options = self.options if instance is self.mx_pair.primary else ()
        done = self.mx_pair.command(instance, "lines", *options)
        print(done.stdout, done.stderr)
        assert done.returncode in (0, 4)
        instance.run(done.stdout)
        if instance is self.mx_pair.primary:
            self.declined = _declined(done.stdout)
            self.is_exempted = _is_exempted(self.site, done.stdout)
            assert bool(self.declined) == bool(done.returncode)
            assert self.mx_pair.command(instance, "lines", *options).stdout == "", "the lines leave something to do"

    def findings(self) -> list[dict[str, str]]:
        return json.loads(self.mx_pair.command(self.mx_pair.primary, "check", "--json", *self.options).stdout)[
            "findings"
        ]

    def observe(self, callers: list[Caller], before: Observation | None) -> Observation:
        mx_pair = self.mx_pair
        senders = {each: mx_pair.new_word() for each in callers}

        def talk(caller: Caller, recipients: tuple[str, ...] = RECIPIENTS, text: str = "") -> tuple[int, ...]:
            return mx_pair.talk(caller.port, caller.client, senders[caller], recipients, text, caller.host)

        def retry(caller: Caller) -> tuple[int, ...]:
            return eventually(lambda: GREYLISTED not in (codes := talk(caller)) and codes, what="the retry passes")

        first = {each: talk(each) for each in callers}
        retried = {each: retry(each) if GREYLISTED in codes else codes for each, codes in first.items()}
        mails = [each for each in before.subjects if each.caller in callers] if before else self.choose_mails(first)
        subjects = {each: mx_pair.new_word() for each in mails}
        for mail, subject in subjects.items():
            recipients = (ANN, INFO) if "virtual_alias_maps" in self.site.main else (ANN,)
            talk(mail.caller, recipients if mail.caller.client == "outsider" else (ABROAD,), self.text(mail, subject))
        mx_pair.wait_for_queues()
        return Observation(first, retried, subjects, {each: mx_pair.take_arrivals(subjects[each]) for each in mails})

    def choose_mails(self, replies: dict[Caller, tuple[int, ...]]) -> list[Mail]:
        incoming = [each for each in replies if each == self.outsider or each.host == 2]
        mails = [
            Mail(each, marked, infected) for each in incoming for marked in (False, True) for infected in (False, True)
        ]
        for port in self.site.ports:
            if relaying := [each for each, codes in replies.items() if each.port == port and _relays(codes)]:
                caller = self.random.choice(relaying)
                mails += [Mail(caller, False), Mail(caller, True)]
        return mails

    def text(self, mail: Mail, subject: str) -> str:
        marker = "client" if mail.caller.host == 2 else self.site.marker
        header = f"Subject: {subject} for the {marker if mail.is_marked else 'inbox'}\r\n"
        if mail.is_marked and marker == "client":
            header += "X-Spam-Flag: YES\r\n"
        return f"{header}\r\n{VIRUS if mail.is_infected else 'Hello'}\r\n"

    def judge_replies(self, after: Observation) -> None:
        for caller, codes in after.retried.items():
            former = self.before.first[caller]
            allowed = (former, (*former[:-1], 550)) if former[-1] >= 400 else (former,)
            if "virtual_alias_maps" not in self.site.main and former[1] >= 400:
                allowed += ((former[0], 550, former[2], allowed[-1][3]), (former[0], 550, *former[2:]))
            assert codes in allowed, f"rule 1: {caller} got {former}, and gets {codes}"
            is_incoming = caller.port in self.changed_ports and caller.client in ("outsider", "partner")
            if _relays(former) or not is_incoming:
                assert GREYLISTED not in after.first[caller], f"rule 1: {caller} is greylisted"
        is_greylisted = after.first[self.outsider][0] == GREYLISTED
        assert is_greylisted != ("greylisting" in self.declined or self.is_exempted), (
            f"rule 3: an outsider gets {after.first[self.outsider]}"
        )

    def judge_mail(self, after: Observation) -> None:
        held = self.mx_pair.held()
        for mail, subject in after.subjects.items():
            former = self.before.arrivals[mail]
            if subject not in held:
                assert after.arrivals[mail] == former, f"rule 1: {mail} ends differently"
                must_hold = mail.is_marked and mail.caller.client == "outsider" and "quarantine" not in self.declined
                assert not (must_hold and former), f"rule 3: {mail} is not held"
                continue
            takes_incoming_way = mail.caller.port in self.changed_ports or any(
                "scanner" in each.passed for each in former
            )
            assert mail.is_marked, f"rule 1: {mail} is held"
            assert takes_incoming_way, f"rule 1: {mail} is held"
            assert after.arrivals[mail] == [], f"rule 1: {mail} is held and delivered"
            number = self.random.choice([1, 2])
            self.mx_pair.release(held[subject], number)
            released = self.mx_pair.take_arrivals(subject)
            unmarked = self.before.arrivals[mail._replace(is_marked=False)]
            if mail.caller.host == 2:  # Each recipient is released alone, so two aliases of Bob are no longer merged.
                released, unmarked = sorted(set(released)), sorted(set(unmarked))
            assert self.comparable(released) == self.comparable(unmarked), f"rule 2: {mail}, released at mx{number}"
        assert not self.mx_pair.held(), "rule 2: a released mail is held again"

    def comparable(self, arrivals: list[Arrival]) -> list[Arrival]:
        if "always_bcc" not in self.site.main:
            return arrivals
        archived = {each for each in arrivals if each.recipient == ARCHIVE}
        return [each for each in arrivals if each not in archived] + sorted(archived)

    def plant_typing_errors(self, original: dict[str, str]) -> None:
        primary = self.mx_pair.primary
        right = primary.texts()
        marked_by = self.site.marker if self.site.names_marker else None
        use = PostfixUse(policy="127.0.0.1:10023", quarantine="127.0.0.1:9779", marked_by=marked_by)
        for _ in range(self.typing_errors):
            primary.stop()
            name = self.random.choice(["main.cf", "main.cf", "master.cf"])
            primary.write(right | {name: _mistyped(right[name], "".join(original.values()), self.random)})
            try:
                if check_postfix(use, primary.directory):  # This part of `check` needs no running Postfix.
                    continue
            except Refusal:
                continue
            if not primary.start():
                assert "Postfix is not running" in self.mx_pair.command(primary, "check", *self.options).stdout
            elif not self.findings():
                after = self.observe([self.outsider], self.before)
                self.judge_replies(after)
                self.judge_mail(after)


def judge_declines(mx_pair: MxPair, seeds: range) -> None:
    """Fail if `lines` declines a feature at more than a tenth of these generated sites."""
    mx_pair.clear()
    declined = []
    for seed in seeds:
        trial = Trial(mx_pair, generate(seed), seed)
        trial.configure()
        lines = mx_pair.command(mx_pair.primary, "lines", *trial.options).stdout
        if _declined(lines) or _is_exempted(trial.site, lines):
            declined.append(seed)
    summary = f"{len(declined)} of {len(seeds)} sites are declined: {declined}"
    print(summary)
    assert len(declined) <= len(seeds) / 10, summary


def _declined(lines: str) -> set[str]:
    return {feature for feature in FEATURES if f"# {feature.title()}:" not in lines}


def _is_exempted(site: SiteSettings, lines: str) -> bool:
    return f"{site.mailbox_table} accepts are not greylisted" in lines and bool(site.mailbox_table)


def backup_mx(mx_pair: MxPair) -> SiteSettings:
    main = {"virtual_mailbox_domains": "", "virtual_mailbox_maps": "", "relay_domains": DOMAIN}
    main["smtp_tls_security_level"] = "may"
    return SiteSettings(main | {"relay_transport": f"relay:[{mx_pair.hosts.address(1)}]"}, {smtpd("smtp"): {}})


def _relays(codes: tuple[int, ...]) -> bool:
    return codes[RECIPIENTS.index(ABROAD)] == 250


def _mistyped(text: str, original: str, random: Random) -> str:
    """Drop, double or swap signs in a restriction's name or in a word that the lines have added, or add a comment."""
    words = re.finditer(r"[^\s,=]+", text)
    word = random.choice(
        [each for each in words if each[0] not in original or re.match("(permit|reject|check)_", each[0])]
    )
    at = random.randrange(*word.span())
    end = text.index("\n", at)
    mistyped = random.choice(
        [
            text[:at] + text[at + 1 :],
            text[:at] + text[at + 1 :],
            text[:at] + text[at] + text[at:],
            text[:at] + text[at + 1] + text[at] + text[at + 2 :],
            f"{text[:end]} # a comment{text[end:]}",
        ]
    )
    print("mistyped:", set(mistyped.splitlines()) - set(text.splitlines()))
    return mistyped
