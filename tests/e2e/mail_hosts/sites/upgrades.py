"""Takes the upgrade steps that change Postfix, at sites that have followed the manual of a release.

A step may repair a site, but must not make it worse: see `UpgradeTrial.take`.
"""

import json
import re
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tests.e2e.mail_hosts.sites import recipes
from tests.e2e.mail_hosts.sites import site as names
from tests.e2e.mail_hosts.sites.mx_pair import GREYLISTED, MxPair
from tests.e2e.mail_hosts.sites.pieces import pieces_in
from tests.e2e.mail_hosts.sites.recipes import PRINTED, RECIPIENTS, set_lines
from tests.e2e.mail_hosts.sites.site import ABROAD, ANN, CLIENTS, SiteSettings, smtpd
from tests.released.releases import RELEASES, extract
from tests.support.commands import run
from tests.support.helpers import eventually

BARRIER = "reject_unauth_destination"
FORMER_LIST = f"{RECIPIENTS} = permit_mynetworks, {BARRIER}, {PRINTED}"
PLAIN_SITE = SiteSettings({"smtpd_milters": names.SPAM_MILTER}, {smtpd("smtp"): {}})
SITE_WITH_SUBMISSION = SiteSettings(
    PLAIN_SITE.main | {"compatibility_level": "2"},  # At this level, the recipient restrictions come first.
    PLAIN_SITE.services | {smtpd("submission"): {"smtpd_relay_restrictions": "permit_sasl_authenticated,reject"}},
    ports=[25, 587],
)

Action = Callable[["UpgradeTrial"], None]


class Conduct(NamedTuple):
    """What Postfix does with mail."""

    accepted: set[tuple[int, str, str]]
    """The port, client and recipient of each attempt that is accepted at once."""
    greylists: bool
    learns_correspondents: bool
    outsiders_skip_greylisting: bool
    marked_mail: list[str]
    """The recipients that get a marked mail, after its release if it is held."""
    findings: set[str]


class UpgradeTrial:
    def __init__(self, mx_pair: MxPair, site: SiteSettings, recipe: Action) -> None:
        self.mx_pair = mx_pair
        self.site = site
        mx_pair.clear()
        mx_pair.primary.configure(site)
        assert mx_pair.primary.start()
        self.may_relay = {each for each in self._accepted() if each[2] == ABROAD}
        recipe(self)
        self.texts = mx_pair.primary.texts()
        self.before = self.conduct()

    def take(self, step: Action) -> None:
        """Take a step, compare the site with what the recipe had made of it, and put the recipe's files back."""
        step(self)
        before, after = self.before, self.conduct()
        story = f"{step.__name__}:\n{self.written(RECIPIENTS)}\n{before}\n{after}"
        assert {each for each in after.accepted if each[2] == ABROAD} <= self.may_relay, story
        assert {each for each in before.accepted if each[1] in ("own", "login")} <= after.accepted, story
        assert after.greylists >= before.greylists, story
        assert after.learns_correspondents >= before.learns_correspondents, story
        assert not after.outsiders_skip_greylisting, story
        assert after.marked_mail == [ANN], story
        assert after.findings <= before.findings, story
        self.mx_pair.primary.write(self.texts)

    def conduct(self) -> Conduct:
        mx_pair = self.mx_pair
        assert mx_pair.primary.start()
        greylists = mx_pair.talk(25, "outsider", mx_pair.new_word(), [ANN]) == (GREYLISTED,)
        outsider, pal = (f"{mx_pair.new_word()}@far.example" for _ in range(2))
        for port in self.site.ports:
            assert mx_pair.talk(port, "outsider", ANN, [outsider])[0] != 250
        learns = "policy_context" in mx_pair.primary.texts()["main.cf"]
        if learns:
            # The node stores correspondents in the order in which it hears of them, so the outsider would be first.
            mx_pair.talk(25, "own", ANN, [pal])
            listing = ("greylist", "list", "--sender", pal)
            eventually(lambda: pal in run(mx_pair.nodes[1].directory, *listing).stdout, what="the node has learned")
        skips = greylists and mx_pair.talk(25, "outsider", outsider, [ANN]) != (GREYLISTED,)
        return Conduct(self._accepted(), greylists, learns, skips, self._marked_mail(), self.findings())

    def findings(self) -> set[str]:
        report = json.loads(self.mx_pair.command(self.mx_pair.primary, "check", "--json").stdout)
        return {each["problem"] for each in report["findings"]}

    def written(self, name: str) -> str:
        command = ["postconf", "-c", self.mx_pair.primary.directory, "-nh", name]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    def _accepted(self) -> set[tuple[int, str, str]]:
        accepted = set()
        for port in self.site.ports:
            for client in CLIENTS:
                codes = self.mx_pair.talk(port, client, self.mx_pair.new_word(), [ANN, ABROAD])
                accepted |= {(port, client, to) for to, code in zip((ANN, ABROAD), codes, strict=True) if code == 250}
        return accepted

    def _marked_mail(self) -> list[str]:
        mx_pair = self.mx_pair
        subject = mx_pair.new_word()
        assert mx_pair.talk(25, "own", subject, [ANN], f"Subject: {subject} for the milter\r\n\r\nHello\r\n") == (250,)
        mx_pair.wait_for_queues()
        mx_pair.release(mx_pair.held().get(subject, []), 1)
        return [each.recipient for each in mx_pair.take_arrivals(subject)]


# The upgrade steps in the manual of 3.0, to which docs/cluster/upgrade.md refers, newest first


def restore_barrier(trial: UpgradeTrial) -> None:
    if any("outsiders reach the check with policy_context=outgoing" in each for each in trial.findings()):
        before, permit, after = trial.written(RECIPIENTS).rpartition("permit_sasl_authenticated")
        set_lines(trial, f"{RECIPIENTS} = {before}{permit}, {BARRIER}{after}")


def drop_barrier_as_0_6_said(trial: UpgradeTrial) -> None:
    set_lines(trial, f"{RECIPIENTS} = {trial.written(RECIPIENTS).replace(BARRIER, 'permit_sasl_authenticated')}")


def repair_after_0_6(trial: UpgradeTrial) -> None:
    drop_barrier_as_0_6_said(trial)
    restore_barrier(trial)


def drop_barrier(trial: UpgradeTrial) -> None:
    script = "export MAIL_CONFIG=$PWD; (postconf -n; postconf -P) | grep policy_context"
    if not subprocess.run(["sh", "-c", script], cwd=trial.mx_pair.primary.directory, capture_output=True).stdout:
        drop_barrier_as_0_6_said(trial)


def turn_sasl_off_for_released_mail(trial: UpgradeTrial) -> None:
    if "127.0.0.1:9780" in trial.mx_pair.primary.texts()["master.cf"]:
        trial.mx_pair.primary.run("postconf -c . -P 127.0.0.1:9780/inet/smtpd_sasl_auth_enable=no")


def run_lines_again(trial: UpgradeTrial) -> None:
    primary = trial.mx_pair.primary
    primary.run(trial.mx_pair.command(primary, "lines").stdout)


def place_the_check_again(trial: UpgradeTrial) -> None:
    without_check = re.sub(r",?\s*check_policy_service \{ inet:127.0.0.1:10023.*\}", "", trial.written(RECIPIENTS))
    set_lines(trial, f"{RECIPIENTS} = {without_check}")
    run_lines_again(trial)


def replace_quarantine_lines(trial: UpgradeTrial) -> None:
    run_lines_again(trial)
    trial.mx_pair.primary.run("postconf -c . -X lmtp_destination_recipient_limit")


STEPS = (
    restore_barrier,
    repair_after_0_6,
    drop_barrier,
    turn_sasl_off_for_released_mail,
    run_lines_again,
    place_the_check_again,
    replace_quarantine_lines,
)


def all_steps_in_turn(trial: UpgradeTrial) -> None:
    for step in reversed(STEPS):
        step(trial)


# The recipes of the released manuals

_NO_RECIPE = re.compile(
    r"""\S+$ | postconf[ ]-P$ | receive_override_options | -o[ ] | partner\.example[ ] | mx1\#[ ]postconf[ ]smtpd
    | (?s:.*)(?:unix:private | \$\(cat | 127\.0\.0\.1:9780[ ]inet)""",
    re.VERBOSE,
)
"""Words that a sentence quotes, the saving and restoring of a list, the Unix socket, at which the nodes of these trials
do not listen, and the lines for master.cf, which are applied together with those for main.cf."""


def released_recipes() -> dict[str, Action]:
    """Return each recipe that a released manual had, by the release and page that had it first."""
    found: dict[str, Action] = {}
    known = set()
    for release in RELEASES:
        with tempfile.TemporaryDirectory() as folder:
            extract(release, Path(folder), "README.md", "docs", "examples")
            pages = {str(path.relative_to(folder)): path.read_text() for path in sorted(Path(folder).rglob("*.md"))}
        for page, content in pages.items():
            pieces = pieces_in(content)
            for number, text in enumerate(pieces):
                master = pieces[number + 1] if text.startswith("milter_header_checks") else ""
                words = tuple(f"{text} {master}".split())
                if words not in known and not _NO_RECIPE.match(text):
                    known.add(words)
                    found[f"{release}:{page}:{number}"] = _to_action(text, master)
    return found


def _to_action(text: str, master: str) -> Action:
    def apply(trial: UpgradeTrial) -> None:
        if master:
            recipes.add_quarantine(trial, text, master)
        elif "$shared" in text:
            recipes.share_tables(trial, "" if "shared =" in text else "shared = /var/lib/raftcluster-files\n", text)
        elif "recipient_limit =" in text:
            recipes.limit_recipients(trial, text)
        elif "# postconf" in text:
            recipes.run_commands(trial, text)
        elif text.startswith("smtpd_"):
            set_lines(trial, text)
        elif text.startswith("permit_dnswl_client"):
            set_lines(trial, FORMER_LIST.replace(PRINTED, f"{text}, {PRINTED}"))
        else:
            (check,) = re.findall(r"(?m)^check_policy_service .*", text)
            # The recipes for containers name other addresses than that of the trial's node.
            set_lines(trial, FORMER_LIST.replace(PRINTED, re.sub(r"inet:[\w.-]+:\d+", "inet:127.0.0.1:10023", check)))

    return apply
