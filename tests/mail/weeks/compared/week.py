"""Generates a week at a site, plays it, and writes down all that the site shows after each step.

Release 0.5.2 does not decide the mails of a list in order. So no two mails of a list have the same sender or network,
unless one is an exact repeat of the other.
"""

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from itertools import count
from random import Random
from typing import Any

from raftcluster import Mail
from raftcluster.mail.greylist.machine.rules import Triplet, key_of, network_of
from tests.mail.weeks.compared import administration
from tests.mail.weeks.compared.administration import DATABASES, IN_THE_COMMAND, SETTINGS, Database
from tests.mail.weeks.compared.senders import FLAWS, Sender, draw_senders, recorded_senders
from tests.mail.weeks.compared.site import CUT_NODE, LIST_WAYS, SINGLE_WAYS, ComparedSite, outcome_of
from tests.mail.weeks.desk_site import DAY, HOUR

STEPS = 40
EXPLAINED = 0.7
"""This share of the mail is explained before its check. The rest finds the node's caches as they are."""
SHORTEST_PAUSE = 7
"""Steps are at least this many seconds apart, by when a node has read all changes of its lists and allowed clients."""
PAUSES = {
    SHORTEST_PAUSE: 30,
    40: 25,
    200: 20,
    700: 10,
    1_600: 8,
    HOUR + 60: 12,
    9 * HOUR: 6,
    50 * HOUR: 2,
    37 * DAY: 0.4,
}
"""The seconds between two steps, with their weights."""
WIDTHS = ("network4", "network6")
OF_GROWN_SITES = ("inherited", *WIDTHS, "clients", "recipients", "replicate")
"""Some weeks begin without these settings, since release 0.5.2 takes another way under each of them."""
STRAGGLER = Mail("203.0.114.9", "unknown", "straggler@spf-none.example", "ann@site.example")
"""This mail is decided by a node alone, and comes again before the node has merged its record."""

Step = dict[str, Any]


class Week:
    """`play` returns the steps. Each has what was done, its `outcomes`, and the site's `snapshot` and `logs`."""

    def __init__(self, site: ComparedSite, seed: int) -> None:
        self._site = site
        self._chance = Random(seed)
        self._steps: list[Step] = []
        self._at = 0
        """The node at which the present step is taken."""
        self._senders = draw_senders(self._chance)
        self._sent: list[tuple[Sender, Mail]] = []
        self._deferred: list[tuple[Sender, Mail]] = []
        self._expected: list[tuple[Sender, Mail]] = []
        """This mail comes soon, because the last step of the week concerns it."""
        self._transactions: list[tuple[int, Sender, Mail]] = []
        """The node, the sender and the mail of each check of the last step that had an instance."""
        self._message: tuple[Sender, Mail] | None = None
        """A message to several recipients that has been sent once."""
        self._instances = count(1)
        self._settings: dict[str, Any] = {}
        """The settings that differ from the defaults."""
        self._entries: list[tuple[str, str, str]] = []
        self._seconds_left = 0
        """The wait that the last deferral has named."""
        self._stragglers = count()
        self._straggler = STRAGGLER

    def play(self) -> list[Step]:
        chance = self._chance
        share = chance.choice([0, 0.05, 0.1, 0.25])
        settings = {name: chance.choice(values) for name, values in SETTINGS.items() if chance.random() < share}
        settings.setdefault("auto_allow", chance.choice([1, 2, 5, 5]))  # A week has too few mails to reach the default.
        settings.setdefault("on_unavailable", chance.choice(SETTINGS["on_unavailable"]))
        for name in ("dnsbl", "clients", "replicate", "network4"):  # These change most about a check.
            if chance.random() < 0.15:
                settings[name] = chance.choice(SETTINGS[name])
        if settings.get("clients") == "suspicious" and chance.random() < 0.6:
            settings["dnsbl"] = SETTINGS["dnsbl"][0]
        is_new_site = chance.random() < 0.35
        if is_new_site:
            settings = {name: value for name, value in settings.items() if name not in OF_GROWN_SITES}
        self._take(partial(self._configure, settings))
        if chance.random() < (0.8 if settings.get("recipients") == "opted-in" else 0.3):
            self._take(self._fill_lists)
        planned: dict[int, Callable[[], None]] = {}
        for _ in range(0 if is_new_site else chance.choice([0, 1, 1, 1, 1, 2])):
            planned[chance.choice([0, 0, 1, 10])] = partial(self._move_in, chance.choice(DATABASES))
        if chance.random() < 0.2:
            planned[9] = partial(self._configure, {name: chance.choice(SETTINGS[name]) for name in WIDTHS})
        if settings.get("replicate") is False and chance.random() < 0.5:
            planned[8] = partial(self._configure, {"delay": 600})
        if chance.random() < 0.35:
            began = chance.randrange(11, STEPS - 12)
            planned |= {began: self._cut, began + chance.randint(4, 11): self._heal}
        changes = 0.5 if is_new_site else chance.choice([0.5, 1, 2])
        actions = {
            self._send_one: 10,
            self._send_list: 12,
            self._ask_policy: 5,
            self._send_to_several: 2,
            self._repeat_transaction: 3,
            self._send_invalid: 1.5,
            self._write_out: 1.2,
            self._change_setting: 1.5 * changes,
            self._change_lists: chance.choice([0, 1, 4]),
            self._let_through: 0.5 * changes,
            self._forget: 0.2,
        }
        for number in range(STEPS):
            self._take(planned.get(number) or chance.choices(list(actions), list(actions.values()))[0])
        self._take(partial(self._configure, {"replicate": True}))  # The nodes' own records then show.
        for step, entries in zip(self._steps, self._site.logs(), strict=True):
            step["log"] = entries
        self._steps[-1]["broken"] += self._site.miscounted()
        return self._steps

    def _take(self, action: Callable[[], None]) -> None:
        """Let time pass, and take one step."""
        chance = self._chance
        site = self._site
        [pause] = chance.choices(list(PAUSES), list(PAUSES.values()))
        if self._seconds_left > SHORTEST_PAUSE and chance.random() < 0.15:
            pause = self._seconds_left - chance.randrange(2)
        self._at = int(chance.random() < (0.8 if site.is_cut else 0.35))
        if action == self._repeat_transaction and self._transactions:
            pause = SHORTEST_PAUSE
            self._at = self._transactions[0][0]
        else:
            self._transactions = []
        site.begin_step(pause, self._at)
        step = {"second": site.second, "did": [], "outcomes": [], "broken": []}
        self._steps.append(step)
        action()
        site.end_waits(self._at)
        step |= site.snapshot(self._at)
        self._settings = step["settings"]

    def _note(self, what: str, outcome: object = None) -> None:
        self._steps[-1]["did"].append(f"at mx{self._at}: {what}"[:4_000])
        self._steps[-1]["outcomes"].append(outcome)

    # --- Mail

    def _draw_mail(self) -> tuple[Sender, Mail]:
        """Return a new mail, or a retry from any host of its sender."""
        chance = self._chance
        while True:
            draw = chance.random()
            if self._expected and chance.random() < 0.25:
                sender, mail = self._expected.pop()
                self._deferred.append((sender, mail))  # A list may have no place for it.
            elif draw < 0.5 and (earlier := self._deferred[-8:] if draw < 0.35 else self._sent):
                sender, mail = chance.choice(earlier)
                client, name = chance.choice(sender.hosts)
                mail = Mail(client, name, mail.sender, mail.recipient, helo=mail.helo)
            else:
                sender = chance.choice(self._senders)
                mail = sender.write(chance)
            # Without a quorum, nothing shows when a node has finished with a late answer of DNS.
            if self._site.has_quorum(self._at) or not sender.is_slow:
                break
        self._sent.append((sender, mail))
        return sender, mail._replace(instance=f"i.{next(self._instances)}" if chance.random() < 0.5 else None)

    def _draw_mails(self, most: int) -> list[tuple[Sender, Mail]]:
        """Return mails that have no bearing on each other."""
        widths = (self._settings.get("network4", 24), self._settings.get("network6", 64))
        taken: set[object] = set()
        mails = []
        for _ in range(most):
            sender, mail = self._draw_mail()
            marks = {sender.name, network_of(mail.client, *widths)}
            if not marks & taken:
                taken |= marks
                mails.append((sender, mail))
        return mails

    def _as_from_a_program(self, mail: Mail) -> Mail:
        """Return the mail, sometimes with what only a program can give."""
        match self._chance.randrange(20):
            case 0:
                return mail._replace(authenticated=True)
            case 1:
                return mail._replace(spf_pass=True)
            case 2:
                return mail._replace(sender=mail.sender.encode("utf-8", "surrogateescape"))
            case 3:
                return mail._replace(recipient=mail.recipient.encode())
        return mail

    def _draw_greylist(self) -> tuple[str, Any]:
        by_worker = self._chance.random() < 0.25
        return "worker " * by_worker, self._site.greylist_of(self._at, by_worker=by_worker)

    def _send_one(self, explained: float = EXPLAINED) -> None:
        sender, mail = self._draw_mail()
        self._check(sender, self._as_from_a_program(mail), explained)

    def _check(self, sender: Sender, mail: Mail, explained: float = EXPLAINED) -> None:
        who, greylist = self._draw_greylist()
        way = self._chance.choice(SINGLE_WAYS)
        with self._name_server([sender]):
            said = self._explain(greylist, mail) if self._chance.random() < explained else None
            verdict = self._site.check(greylist, way, mail)
        self._note(f"{who}{way} {mail!a}", verdict)
        self._conclude([(sender, mail)], [said], [verdict])

    def _send_to_several(self) -> None:
        """Check the recipients of a new message or of its retry, of which only one may get the header."""
        is_retry = self._message is not None
        sender = self._chance.choice([each for each in self._senders if not each.is_slow])
        sender, mail = self._message or (sender, sender.write(self._chance))
        self._message = None if is_retry else (sender, mail)
        instance = f"i.{next(self._instances)}"
        for recipient in ("dana@site.example", "eric@third.example", "fred@site.example"):
            self._check(sender, mail._replace(recipient=recipient, instance=instance))
            self._site.end_waits(self._at)

    def _repeat_transaction(self) -> None:
        """Check mail of the last step again with the same instance, and so with the same request id."""
        sent = list({sender.name: (sender, mail) for _, sender, mail in self._transactions}.values())
        way = self._chance.choice([*LIST_WAYS, "singly", "singly"])
        if not sent:
            self._send_one()
        elif way == "singly":
            for sender, mail in sent[:3]:
                self._check(sender, mail, explained=0)
        else:
            who, greylist = self._draw_greylist()
            mails = [mail for _, mail in sent]
            with self._name_server([sender for sender, _ in sent]):
                verdicts = self._site.check_list(greylist, way, mails)
            self._note(f"{who}{way} {mails!a}", verdicts)
            self._conclude(sent, [None] * len(sent), verdicts)
        self._transactions = []

    def _send_list(self, explained: float = EXPLAINED) -> None:
        chance = self._chance
        who, greylist = self._draw_greylist()
        way = chance.choice(LIST_WAYS)
        sent = [(sender, self._as_from_a_program(mail)) for sender, mail in self._draw_mails(chance.choice([3, 8, 16]))]
        with self._name_server([sender for sender, _ in sent]):
            said = [self._explain(greylist, mail) if chance.random() < explained else None for _, mail in sent]
            for (sender, mail), explanation in list(zip(sent, said, strict=True)):
                if explanation and self._can_repeat(sender, mail, explanation) and chance.random() < 0.25:
                    # A command without a request id may overtake one that has one, so the two are not mixed.
                    instance = mail.instance and f"i.{next(self._instances)}"
                    # Without a quorum, the error for two equal ids depends on whether they have waited together.
                    if chance.random() < 0.5 and self._site.has_quorum(self._at):
                        instance = mail.instance
                    sent.append((sender, mail._replace(instance=instance)))
                    said.append(None)
            mails = [mail for _, mail in sent]
            flawed = chance.randrange(len(mails) + 1) if chance.random() < 0.08 else None
            if flawed is not None:
                mails.insert(flawed, chance.choice([self._flawed_mail(), self._flawed_mail(), None, tuple(mails[0])]))
            verdicts = self._site.check_list(greylist, way, mails)
        self._note(f"{who}{way} {mails!a}", verdicts)
        if isinstance(verdicts, list):
            self._conclude(sent, said, [each for place, each in enumerate(verdicts) if place != flawed])

    def _can_repeat(self, sender: Sender, mail: Mail, said: dict[str, Any]) -> bool:
        """Return False if a repeat in the same list would race with a second command that the mail itself causes."""
        if sender.is_slow or _is_judged_by_helo(mail):
            return False
        if not self._site.has_quorum(self._at):  # The versions explain differently then, but must play alike.
            return "spf-none" in sender.domain and "inherited" not in self._settings
        return not (said["spf"] == "pass" or "forged" in said["text"] or said["rule"] == "inherited")

    def _ask_policy(self, explained: float = EXPLAINED) -> None:
        chance = self._chance
        drawn = self._draw_mails(chance.choice([1, 1, 6]))
        sent = [(sender, mail._replace(client_name=mail.client_name or "unknown")) for sender, mail in drawn]
        mails = [mail for _, mail in sent]
        greylist = self._site.greylist_of(self._at)
        with self._name_server([sender for sender, _ in sent]):
            said = [
                self._explain(greylist, _as_policy_reads(mail)) if chance.random() < explained else None
                for mail in mails
            ]
            if chance.random() < 0.1:
                mails.append(self._lone_mail()._replace(client=chance.choice(["nonsense", "unknown", ""])))
            actions = self._site.ask_policy(self._at, mails)
        self._note(f"policy {mails!a}", actions)
        self._conclude(sent, said, actions[: len(sent)])

    def _lone_mail(self) -> Mail:
        """Return a mail that has no bearing on any other."""
        return Mail("203.0.115.9", "unknown", f"lone{next(self._instances)}x@lone.example", "ann@site.example")

    def _flawed_mail(self) -> Mail:
        return self._lone_mail()._replace(**self._chance.choice(FLAWS))

    def _send_invalid(self) -> None:
        chance = self._chance
        site = self._site
        for _ in range(3):
            who, greylist = self._draw_greylist()
            mail = self._flawed_mail()
            way = chance.choice([*SINGLE_WAYS, *LIST_WAYS, "explain"])
            options = {}
            if chance.random() < 0.15:
                mail = self._lone_mail()
                options["deadline"] = chance.choice([None, "soon", float("nan")])
            if way == "explain":  # It does not check the types of its arguments.
                mail = self._lone_mail()._replace(**chance.choice([{"client": "nonsense"}, {"recipient": ""}]))
                self._note(f"{who}explain {mail!a}", site.explanation(greylist, mail))
            elif way in SINGLE_WAYS:
                self._note(f"{who}{way} {mail!a} {options}", site.check(greylist, way, mail, **options))
            else:
                mails = chance.choice([[mail], [mail], [mail], (mail,), mail, [], None, "mails"])
                if options:  # If two arguments are invalid, the error may name either.
                    mails = [mail]
                self._note(f"{who}{way} {mails!a} {options}", site.check_list(greylist, way, mails, **options))

    def _name_server(self, senders: list[Sender]) -> Any:
        return self._site.zones.holding_back() if any(each.is_slow for each in senders) else nullcontext()

    def _explain(self, greylist: Any, mail: Mail) -> dict[str, Any]:
        said = self._site.explanation(greylist, mail)
        # During an outage, an explanation is only compared with the verdict that follows it.
        self._note(f"explain {mail!a}", said if self._site.has_quorum(self._at) else None)
        return said

    def _conclude(self, sent: list[tuple[Sender, Mail]], said: list[Any], answers: list[Any]) -> None:
        """Compare each answer with its explanation, and record which mail must be retried."""
        for (sender, mail), explanation, answer in zip(sent, said, answers, strict=True):
            is_policy = isinstance(answer, str)
            if explanation and _can_be_explained(mail) and not _agrees(explanation, answer):
                foretold = {name: explanation.get(name) for name in ("action", "rule", "seconds_left", "reply")}
                self._steps[-1]["broken"].append(f"explain said {foretold!a} about {mail!a}, which got {answer!a}")
            if answer.startswith("DEFER") if is_policy else answer.get("seconds_left"):
                self._deferred.append((sender, _in_text(mail)))
                self._seconds_left = 0 if is_policy else answer["seconds_left"]
            if mail.instance:
                self._transactions.append((self._at, sender, mail))
        if "inherited" in self._settings or any(sender.is_slow for sender, _ in sent):
            self._site.await_own_work(self._at)

    def _write_out(self) -> None:
        """Have local users write to some senders, who become correspondents."""
        self._leave_cut_node()
        forged = [each for each in self._senders if "fail" in each.domain]
        for sender in self._chance.sample(self._senders, 2) + forged[:2]:
            mail = sender.write(self._chance)
            self._expected.append((sender, mail))
            self._add_correspondent(mail)

    def _add_correspondent(self, mail: Mail) -> None:
        correspondents = self._site.greylist_of(self._at).correspondents
        what = f"{mail.recipient!a} writes to {mail.sender!a}"
        if self._chance.random() < 0.5:
            self._note(what, outcome_of(lambda: correspondents.add([(mail.recipient, mail.sender)])))
        else:
            outgoing = Mail("192.0.2.1", "unknown", mail.recipient, mail.sender)
            self._note(f"{what} by Postfix", self._site.ask_policy(self._at, [outgoing], sasl_username="ann"))
            self._site.sync(self._at)

    # --- The administrator

    def _leave_cut_node(self) -> None:
        if not self._site.has_quorum(self._at):
            self._at = 0

    def _change_setting(self) -> None:
        if self._site.is_cut:  # Both nodes could not read the change.
            self._send_one()
        else:
            self._configure(administration.draw_change(self._chance))

    def _configure(self, changes: dict[str, Any]) -> None:
        site = self._site
        is_merge = self._settings.get("replicate") is False and changes.get("replicate", False) is not False
        if is_merge:
            self._send_straggler()
        if changes.keys() <= IN_THE_COMMAND:
            self._freshen_other_node()
        self._note(f"configure {changes}", outcome_of(lambda: site.greylist_of(self._at).configure(changes)))
        if not changes.keys() <= IN_THE_COMMAND:
            self._spread_settings()
        else:
            self._send_under_former_settings()
        if is_merge:
            self._merge()

    def _freshen_other_node(self) -> None:
        """Have the other node read its settings just before they change, so that its next check has the former ones.

        Release 0.5.2 goes on with older settings for most mail, but reads them for mail to a role address.
        """
        other = 1 - self._at
        self._site.sync(other)
        mail = self._lone_mail()._replace(recipient="postmaster@site.example", authenticated=True)
        self._site.check(self._site.greylist_of(other), "check", mail)

    def _send_under_former_settings(self) -> None:
        """Send mail to the other node, before anything has made it read the new settings."""
        self._at = 1 - self._at
        self._site.sync(self._at)
        self._chance.choice([self._send_one, self._send_list, self._ask_policy])(explained=0)

    def _spread_settings(self) -> None:
        self._site.sync(1 - self._at)
        self._site.greylist_of(1 - self._at).settings()

    def _move_in(self, database: Database) -> None:
        chance = self._chance
        options = {"has_lists": chance.random() < 0.4, "keep_settings": chance.random() < 0.8}
        move = partial(administration.move, self._site.greylist_of(self._at), database, self._site.folder, **options)
        self._note(f"move in from {database.path.name}, {database.config!r}, {options}", move())
        self._spread_settings()
        self._senders = [each for each in self._senders if not each.is_recorded]
        self._senders += recorded_senders(chance, database.passed)
        for mails in (self._sent, self._deferred, self._expected):
            mails[:] = [(sender, mail) for sender, mail in mails if not sender.is_recorded]

    def _change_lists(self) -> None:
        self._leave_cut_node()
        chance = self._chance
        lists = self._site.greylist_of(self._at).lists
        if self._entries and chance.random() < 0.2:
            entry = self._entries.pop(chance.randrange(len(self._entries)))
            self._note(f"remove {entry!a}", outcome_of(lambda: lists.remove(*entry)))
            return
        for _ in range(chance.randint(1, 3)):
            sender, mail = self._draw_mail()
            self._add_entry(administration.draw_entry(chance, mail), chance.choice([None, None, 300, DAY]))
            self._expected.append((sender, mail))

    def _fill_lists(self) -> None:
        self._add_entry(("opt-in", "recipient-domain", "site.example"), None)
        for sender in self._chance.sample(self._senders, 3):
            self._add_entry((self._chance.choice(["allow", "allow", "greylist"]), "sender-domain", sender.domain), None)

    def _add_entry(self, entry: tuple[str, str, str], lifetime: int | None) -> None:
        add = partial(self._site.greylist_of(self._at).lists.add, *entry, lifetime=lifetime, replace=True)
        self._note(f"add {entry!a} for {lifetime} s", outcome_of(add))
        if lifetime is None:
            self._entries.append(entry)

    def _let_through(self) -> None:
        """Send a new mail, and have the help desk let it through if it waits."""
        self._leave_cut_node()
        sender = self._chance.choice(self._senders)
        mail = sender.write(self._chance)
        self._check(sender, mail)
        self._expected += [(sender, mail), (sender, sender.write(self._chance))]
        settings = self._site.greylist_of(self._at).settings()
        key = key_of(Triplet.of(settings, mail.client, mail.sender, mail.recipient).pack()).hex()

        def click() -> list[object]:
            answer = self._site.desk("let-through", self._at, key=key)
            return [answer["state"], "still waits" in answer["text"]]

        self._note(f"let {mail!a} through", outcome_of(click))

    def _forget(self) -> None:
        self._leave_cut_node()
        _, mail = self._draw_mail()
        triplet = {"client": mail.client, "sender": mail.sender, "recipient": mail.recipient}
        named = self._chance.choice([triplet, {"client": mail.client}, {"sender": mail.sender}])
        records = self._site.greylist_of(self._at).records
        self._note(f"forget {named!a}", outcome_of(lambda: records.forget(**named)))

    # --- Times without a quorum

    def _cut(self) -> None:
        self._at = CUT_NODE
        self._site.cut()
        self._note("the node loses its quorum")

    def _heal(self) -> None:
        self._at = CUT_NODE
        self._send_straggler()
        self._site.heal()
        self._note("the node has its quorum again")
        self._merge()

    def _send_straggler(self) -> None:
        mail = STRAGGLER._replace(sender=f"x{next(self._stragglers)}{STRAGGLER.sender}")
        self._straggler = mail
        self._note(f"check {mail!a}", self._site.check(self._site.greylist_of(self._at), "check", mail))
        self._site.advance(SHORTEST_PAUSE)

    def _merge(self) -> None:
        site = self._site
        way = self._chance.choice(LIST_WAYS)
        mails = [self._straggler]
        self._note(f"{way} {mails!a}", site.check_list(site.greylist_of(self._at), way, mails))
        for at in (1 - self._at, self._at):
            site.merge(at)


def _in_text(mail: Mail) -> Mail:
    """Return the mail with its addresses as text."""
    sender, recipient = (
        each if isinstance(each, str) else each.decode("utf-8", "surrogateescape") for each in mail[2:4]
    )
    return mail._replace(sender=sender, recipient=recipient)


def _as_policy_reads(mail: Mail) -> Mail:
    """Return the mail with escapes for bytes that are no UTF-8. The other ways in keep such bytes as they are."""
    return mail._replace(sender=mail.sender.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace"))


def _can_be_explained(mail: Mail) -> bool:
    """Return False if the check has had an argument that `explain` lacks."""
    return not (mail.authenticated or mail.spf_pass or _is_judged_by_helo(mail))


def _is_judged_by_helo(mail: Mail) -> bool:
    """Return True if SPF looks at the name in HELO, which `explain` does not take."""
    return bool(mail.helo) and _in_text(mail).sender in ("", "<>")


def _agrees(said: dict[str, Any], answer: Any) -> bool:
    """Return True if the explanation has foretold this verdict, or this action of the policy server."""
    if isinstance(answer, str):
        reply = answer.split(" ", 2)[2] if answer.startswith("DEFER") else ""
        return said.get("reply") == reply
    foretold = [said.get(name) for name in ("action", "rule", "seconds_left", "reply")]
    return foretold == [answer.get(name) for name in ("action", "reason", "seconds_left", "text")]
