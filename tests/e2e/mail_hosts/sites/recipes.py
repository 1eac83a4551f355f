"""Follows the instructions for Postfix that the pages and the commands give, as an administrator would.

A *recipe* has the pieces of configuration that a text shows, the sites that it addresses, and what it says to do. Each
condition on a site repeats a sentence of that text: if a recipe harms a site, correct the text first.
"""

import itertools
import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass, replace

import pytest

from raftcluster.mail.policy.postfix import postfix_line
from raftcluster.mail.postfix import moving_in
from tests.e2e.mail_hosts.sites import site as names
from tests.e2e.mail_hosts.sites.generator import generate
from tests.e2e.mail_hosts.sites.instance import Instance
from tests.e2e.mail_hosts.sites.mx_pair import MxPair
from tests.e2e.mail_hosts.sites.pieces import Piece
from tests.e2e.mail_hosts.sites.site import SiteSettings
from tests.e2e.mail_hosts.sites.trial import FEATURES, Caller, Observation, Trial

RECIPIENTS = "smtpd_recipient_restrictions"
RELAYING = "smtpd_relay_restrictions"
PRINTED = postfix_line("inet:127.0.0.1:10023", 2.0, "pass")


@dataclass(frozen=True)
class Recipe:
    pieces: list[Piece]
    apply: Callable[..., None]
    """This gets the trial, and the text of each piece."""
    conditions: list[Callable[[SiteSettings], bool]]
    feature: str = "greylisting"
    """This one of `FEATURES` must work afterwards. Without any, all mail must go as before."""
    undo: Piece | None = None
    changes_refusals: bool = False
    """True if the text says that refused mail may get another code."""


class RecipeTrial(Trial):
    """Applies the first two rules of `Trial` to a recipe, at a generated site that it addresses."""

    def __init__(self, mx_pair: MxPair, recipe: Recipe, seed: int) -> None:
        sites = map(generate, itertools.count(seed * 1000))
        site = next(each for each in sites if all(condition(each) for condition in recipe.conditions))
        super().__init__(mx_pair, replace(site, has_backup=False, has_second_instance=False), seed)
        self.recipe = recipe
        self.declined = set(FEATURES) - {recipe.feature}
        self.changed_ports = site.ports  # A line in main.cf acts at every port.

    def judge(self, instances: list[Instance]) -> None:
        (postfix,) = instances
        assert postfix.start()
        self.before = self.observe(self.callers, None)
        self.recipe.apply(self, *(piece.text for piece in self.recipe.pieces))
        assert postfix.start()
        after = self.observe(self.callers, self.before)
        self.judge_replies(after)
        self.judge_mail(after)
        if self.recipe.undo:
            run_commands(self, self.recipe.undo.text)
            assert postfix.start()
            undone = self.observe(self.callers, self.before)
            assert undone.first == self.before.first, "undoing leaves other replies"
            assert undone.arrivals == self.before.arrivals, "undoing leaves other deliveries"

    def observe(self, callers: list[Caller], before: Observation | None) -> Observation:
        observation = super().observe(callers, before)
        if self.recipe.changes_refusals:
            for replies in (observation.first, observation.retried):
                for caller, codes in replies.items():
                    replies[caller] = tuple(554 if code >= 400 else code for code in codes)
        return observation

    def written(self, name: str) -> str:
        """Return the site's own value of a parameter, without its comments."""
        return re.sub(r"\n#.*", "", self.site.main.get(name, ""))


# These functions say which sites a text addresses.


def _spelled_out(site: SiteSettings, text: str) -> str:
    """Return a list in lower case, with the content of its variables, classes and tables."""
    text = re.sub(r"\b(?:part|own)\d+", lambda name: _spelled_out(site, site.main[name[0]]), text)
    return re.sub(r"t\d+\.\w+", lambda name: site.files[name[0]].replace("\\", ""), text).lower()


def _lists(site: SiteSettings, name: str) -> list[str]:
    return [_spelled_out(site, each[name]) for each in (site.main, *site.services.values()) if name in each]


def _entrance(site: SiteSettings) -> dict[str, str]:
    return site.services.get(names.BEHIND_POSTSCREEN) or site.services.get(names.smtpd("smtp"), {})


def has_no_restrictions(site: SiteSettings) -> bool:
    return not any(name.endswith("_restrictions") for each in (site.main, *site.services.values()) for name in each)


def has_no_recipient_list(site: SiteSettings) -> bool:
    return not site.main.get(RECIPIENTS)


def has_no_relay_list(site: SiteSettings) -> bool:
    return RELAYING not in site.main


def has_lists_in_main_cf(site: SiteSettings) -> bool:
    return RECIPIENTS not in _entrance(site)


def has_usual_relay_clients(site: SiteSettings) -> bool:
    lists = " ".join(_lists(site, RELAYING) + _lists(site, RECIPIENTS))
    return names.PARTNER not in lists and not any("mynetworks" in each for each in site.services.values())


def refuses_unknown_recipients(site: SiteSettings) -> bool:
    return "smtpd_reject_unlisted_recipient" not in site.main and "discard" not in " ".join(_lists(site, RELAYING))


def has_list_with_open_end(site: SiteSettings) -> bool:
    """Return True if the list permits the site's own networks, and incoming mail gets to its end."""
    text = _spelled_out(site, site.main.get(RECIPIENTS, "")).replace("permit_mynetworks, reject }", "}")
    text = text.replace("permit_mynetworks, reject\n", "")  # That is the action of a table.
    accepts_earlier = "permit_auth_destination" in text or names.DOMAIN in text
    return "permit_mynetworks" in text and not accepts_earlier


def has_only_rspamd(site: SiteSettings) -> bool:
    has_filter = names.SCAN in site.services or names.PIPE in site.services
    return _lists(site, "smtpd_milters") == [names.SPAM_MILTER] and not has_filter


# These functions do what a text says.


def _assignments(lines: str) -> dict[str, str]:
    return dict(re.findall(r"(?m)^(\w+) *=\s*(.*(?:\n[ \t].*)*)", lines))


def set_lines(trial: RecipeTrial, lines: str) -> None:
    words = [f"{name} = {value}".replace("\n", "") for name, value in _assignments(lines).items()]
    trial.mx_pair.primary.run(shlex.join(["postconf", "-c", ".", "-e", *words]))


def put_first(trial: RecipeTrial, lines: str) -> None:
    for name, value in _assignments(lines).items():
        set_lines(trial, f"{name} = {value} {trial.written(name)}")


def run_commands(trial: RecipeTrial, *blocks: str) -> None:
    commands = re.findall(r"(?m)^mx1# (postconf .*)", "".join(blocks))
    trial.mx_pair.primary.run("\n".join(["export MAIL_CONFIG=$PWD", *commands]).replace("/root/", ""))


def put_last(trial: RecipeTrial, shown: str = PRINTED) -> None:
    """Put the last line of a text at the end of the recipient restrictions, or before their final `permit`."""
    restriction = re.findall(r"(?m)^(?:check|permit)_.*", shown)[-1]
    for name in (RECIPIENTS, *re.findall(r"part\d+", trial.written(RECIPIENTS))):
        text, count = re.subn(r"(?i)\bpermit$", f"{restriction}, permit", trial.written(name))
        if count:
            set_lines(trial, f"{name} = {text}")
            return
    set_lines(trial, f"{RECIPIENTS} = {trial.written(RECIPIENTS)}, {restriction}")


def put_before_the_check(trial: RecipeTrial, restriction: str) -> None:
    put_last(trial, f"{restriction}, {PRINTED}")


def share_tables(trial: RecipeTrial, *blocks: str) -> None:
    """Store the tables, and name them. These instances of Postfix have `regexp` in the place of `pcre`."""
    mx_pair = trial.mx_pair
    tables = {
        "recipients.table": "ann@branch.example OK",
        "clients.cidr": "203.0.113.0/24 REJECT",
        "headers.regexp": "/^X-Unwanted:/ REJECT",
        "domains.txt": "branch.example",
        "virtual.table": "info@branch.example ann@branch.example",
    }
    for name, line in tables.items():
        if not (mx_pair.shared / name).exists():
            mx_pair.primary.write({name: f"{line}\n"})
            mx_pair.nodes[1].output_of("files", "put", name, str(mx_pair.primary.directory / name))
    put_first(
        trial, "".join(blocks).replace("/var/lib/raftcluster-files", str(mx_pair.shared)).replace("pcre", "regexp")
    )


def add_quarantine(trial: RecipeTrial, main: str, master: str) -> None:
    set_lines(trial, main)
    trial.mx_pair.primary.write({"master.cf": trial.mx_pair.primary.texts()["master.cf"] + master})


def limit_recipients(trial: RecipeTrial, lines: str) -> None:
    put_first(trial, lines.replace("inet:127.0.0.1:10031", names.OTHER_POLICY))


def add_milter(trial: RecipeTrial, line: str) -> None:
    """Add a milter that leaves all mail as it is."""
    put_first(trial, line.replace("inet:HOST:PORT", names.IDLE_MILTER))


def move_in_elsewhere(trial: RecipeTrial) -> None:
    """Set the line that `move-in` prints on a host without Postfix."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MAIL_CONFIG", str(trial.mx_pair.primary.directory / "missing"))
        (line,) = moving_in.move_lines("postgrey", "60000", PRINTED).main_cf
    set_lines(trial, line)


def move_in(trial: RecipeTrial) -> None:
    """Give the site a postgrey, and replace it by the lines of `move-in`."""
    put_last(trial, "check_policy_service inet:127.0.0.1:60000")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MAIL_CONFIG", str(trial.mx_pair.primary.directory))
        lines = moving_in.move_lines("postgrey", "60000", PRINTED).main_cf
    set_lines(trial, "\n".join(lines))


QUICK_START = "docs/mail/quickstart.md"
CONNECTING = "docs/mail/postfix.md"
TABLES = "docs/mail/shared-tables.md"
QUARANTINE = "docs/mail/quarantine.md"
WITHOUT_LIST = [has_no_recipient_list, has_lists_in_main_cf, has_usual_relay_clients]
WITH_LIST = [has_list_with_open_end, has_lists_in_main_cf, has_usual_relay_clients]
RECIPES = {
    "readme": Recipe([Piece("README.md", RECIPIENTS)], set_lines, [has_no_restrictions, refuses_unknown_recipients]),
    "quick start": Recipe(
        [Piece(QUICK_START, "| tee"), Piece(QUICK_START, f"-e '{RECIPIENTS}")],
        run_commands,
        [*WITHOUT_LIST, refuses_unknown_recipients],
        undo=Piece(QUICK_START, "$(cat"),
    ),
    "first list": Recipe(
        [Piece(CONNECTING, f"{RECIPIENTS} =")], set_lines, [*WITHOUT_LIST, refuses_unknown_recipients]
    ),
    "serve": Recipe([], put_last, WITH_LIST),
    "serve as shown": Recipe([Piece(QUICK_START, "for Postfix's")], put_last, WITH_LIST),
    "deferring": Recipe([Piece(CONNECTING, "DEFER_IF_PERMIT")], put_last, WITH_LIST),
    "dnswl": Recipe([Piece(CONNECTING, "permit_dnswl_client")], put_before_the_check, WITH_LIST),
    "correspondents": Recipe(
        [Piece(CONNECTING, "policy_context")],
        set_lines,
        [*WITHOUT_LIST, has_no_relay_list, refuses_unknown_recipients],
        changes_refusals=True,
    ),
    "move-in": Recipe([], move_in, WITH_LIST),
    "move-in elsewhere": Recipe([], move_in_elsewhere, [has_no_restrictions, refuses_unknown_recipients]),
    "tables": Recipe([Piece(TABLES, "shared ="), Piece(TABLES, "header_checks =")], share_tables, [], feature=""),
    "playbook": Recipe([Piece("examples/ansible/mail-hosts.yml", "_maps =")], share_tables, [], feature=""),
    "quarantine": Recipe(
        [Piece(QUARANTINE, "milter_header_checks ="), Piece(QUARANTINE, "quarantine unix")],
        add_quarantine,
        [has_only_rspamd],
        feature="quarantine",
    ),
    "recipient limit": Recipe([Piece("examples/README.md", "recipient_limit =")], limit_recipients, [], feature=""),
    "milter": Recipe([Piece("examples/milter.py", "smtpd_milters")], add_milter, [], feature=""),
}
