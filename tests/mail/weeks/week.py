"""Generates a week of mail, and checks the desk, logs and report against the recorded responses to Postfix.

All attempts of one mail come from one network or one pool. A retry from an unrelated host is another mail to the
greylist; `test_scenarios.py` has such senders. `walkers.py` adds senders that try several MX hosts, and bots that forge
them. Their mail is recorded separately, in `Walkers.mails`.
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random
from typing import Any

from raftcluster.errors import Rejected
from tests.mail.weeks.desk_oracle import MARGIN_MS, NO_RETRY_MS, TrueWait, judge_deferrals, judge_rows
from tests.mail.weeks.desk_site import DAY, HOUR, MEMBER, SPF_RESULTS, Attempt, DeskSite
from tests.mail.weeks.report_oracle import judge_report
from tests.mail.weeks.walkers import Session, TrueMail, Walkers

KINDS = ("server", "nameless", "access line", "pool", "spf pool", "changing", "member", "provider", "bot")
SETTINGS = {
    "training": [True, False],
    "auto_allow": [0, 1, 2],
    "spf": ["pool", "exempt"],
    "clients": ["all", "suspicious"],
    "known_senders": ["none", "address", "domain"],
    "exempt_providers": [True, False],
    "recipients": ["all", "all", "opted-in"],
}
NAMED_KINDS = ("server", "pool", "changing", "provider")
"""The kinds of senders whose hosts have a mail server's name."""
SAME_MAIL_MS = 48 * HOUR * 1000
"""After a silence of this length, the next attempt is another mail."""


@dataclass
class Sender:
    kind: str
    spf: str
    address: str
    hosts: list[tuple[str, str]]
    retries: bool = True


def draw_sender(chance: Random, number: int, name: str) -> Sender:
    """Return a sender of any kind. Senders with different numbers and names have different hosts."""
    kind = chance.choice(KINDS)
    spf = "pass" if kind == "spf pool" else chance.choice(SPF_RESULTS)
    clients = [f"198.18.{10 * number + host}.7" for host in range(3)]
    pool = [(client, f"mail.{name}-post.com") for client in clients]
    hosts = {
        "server": pool[:1],
        "pool": pool,
        "changing": pool,
        "spf pool": [(client, "unknown") for client in clients],
        "access line": [(clients[0], "dsl-7-11-13.dynamic.carrier.com")],
        "provider": [(clients[0], "mail-a.google.com")],
        "member": [(MEMBER, "unknown")],
    }.get(kind, [(clients[0], "unknown")])
    return Sender(kind, spf, f"{name}@spf-{spf}.example", hosts)


@dataclass
class Wait:
    """A mail that was deferred."""

    deferred: int
    """The time of its last deferral."""
    client: str
    """The client of that deferral."""
    sessions: list[Session]
    passed: int = 0
    is_retry_plain: bool = True
    """False if it has passed from a host that only SPF links to the one before. The log does not have that link."""


@dataclass
class EnvelopeHistory:
    """The recorded deferrals of mail from one sender address to one recipient."""

    sender: Sender
    waits: list[Wait] = field(default_factory=list)
    is_helped: bool = False


class Week:
    """`run` fills `faults` with the first example of each rule that was broken."""

    def __init__(self, site: DeskSite, seed: int) -> None:
        self.faults: dict[str, str] = {}
        self.story: list[str] = []
        self.counts = Counter[str]()
        self._site = site
        self._chance = Random(seed)
        self._domain = f"site{seed}.example"
        self._window = self._chance.choice([8 * HOUR, 48 * HOUR]) * 1000
        self._histories: dict[tuple[str, str], EnvelopeHistory] = {}
        self._answers: tuple[list[Any], ...] = ([], [])
        self._events: list[tuple[int, int, Callable[[], object]]] = []
        self._order = count()
        self._second = 0
        self._walkers = Walkers(site, Random(f"walkers {seed}"), self._plan, self._record_session)

    def run(self) -> None:
        chance = self._chance
        settings = {name: chance.choice(values) for name, values in SETTINGS.items() if chance.random() < 0.15}
        settings.setdefault("auto_allow", chance.choice([1, 5]))  # A week has too few mails to reach the default.
        self._site.reset(window=self._window // 1000, **settings)
        self.story.append(f"{settings}, window {self._window}")
        for number, name in enumerate(("anna", "bert", "cleo")):
            sender = draw_sender(chance, number, name)
            sender.retries = sender.kind != "bot" and chance.random() < 0.75
            for _ in range(3):
                self._plan(chance.randrange(7 * DAY), partial(self._write, sender))
        self._plan(chance.randrange(7 * DAY), partial(self._configure, "training", False))
        self._walkers.start(self._domain)
        while self._events:
            second, _, event = heapq.heappop(self._events)
            self._site.advance(max(5, second - self._second))
            self._second = second
            event()
        self._judge_desk()
        self._judge_logs()
        judge_report(self._site, self._walkers.mails, self._expect)

    def _plan(self, after: int, event: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self._second + after, next(self._order), event))

    def _note(self, text: str) -> None:
        self.story.append(f"{self._second:>7} {text}")

    def _expect(self, is_kept: object, rule: str, example: object) -> None:
        if not is_kept:
            self._note(f"BROKEN: {rule}")
            self.faults.setdefault(rule, str(example))

    # --- Events

    def _address_of(self, sender: Sender) -> str:
        return f"a{self._chance.getrandbits(64):016x}-{sender.address}" if sender.kind == "changing" else sender.address

    def _write(self, sender: Sender) -> None:
        user = self._chance.choices(["ann", "bob", "postmaster"], [12, 7, 1])[0]
        envelope = (self._address_of(sender), f"{user}@{self._domain}")
        self._histories.setdefault(envelope, EnvelopeHistory(sender))
        if self._chance.random() < 0.1:
            self._intervene(envelope)
        self._attempt(envelope)

    def _attempt(self, envelope: tuple[str, str]) -> None:
        chance = self._chance
        history = self._histories[envelope]
        attempt = Attempt(*chance.choice(history.sender.hosts), *envelope)
        at = chance.randrange(2)
        before = self._site.now(at)
        explanation = self._site.explain(attempt, at)
        wait = history.waits[-1] if history.waits and not history.waits[-1].passed else None
        changes = [explanation["seconds_left"] * 1000, (explanation["expires_ms"] or 0) - before]
        if wait:
            changes.append(abs(wait.deferred + SAME_MAIL_MS - before))
        if any(0 < left < MARGIN_MS for left in changes):
            self._plan(61, partial(self._attempt, envelope))
            return
        answer = self._site.send(attempt, at)
        self._note(f"{history.sender.kind} {tuple(attempt)} at {at}: {answer}, {explanation['rule']}")
        self.counts[f"{answer} {explanation['rule']}"] += 1
        self._answers[at].append((*envelope, answer, explanation["rule"]))
        self._expect(explanation["action"] == answer, "explain says what Postfix is told", attempt)
        session = Session(before, at, attempt.client, attempt.name, answer, explanation["rule"])
        if wait and before > wait.deferred + SAME_MAIL_MS:
            wait = None
        if answer == "pass":
            if wait:
                wait.passed = before
                wait.sessions.append(session)
                is_linked = history.sender.kind != "spf pool" or explanation["rule"] == "waited"
                wait.is_retry_plain = is_linked or attempt.client == wait.client
            if chance.random() < 0.3:
                self._judge_desk()
            return
        self._expect(not history.is_helped, "a helped sender does not wait again", attempt)
        if wait:
            history.waits.pop()
        history.waits.append(Wait(before, attempt.client, [*wait.sessions, session] if wait else [session]))
        if chance.random() < 0.3:
            self._plan(chance.choice([3 * HOUR, 5 * HOUR, 29 * HOUR, 3 * DAY]), self._judge_desk)
        if chance.random() < 0.3:
            self._plan(chance.choice([10, 10, 5 * HOUR, 3 * DAY]), partial(self._click, envelope))
        if chance.random() < 0.4:
            self._plan(chance.choice([5, 15]), partial(self._intervene, envelope))
        if history.sender.retries:
            self._plan(chance.choice([40, 40, 400, 400, HOUR, 30 * HOUR]), partial(self._attempt, envelope))

    def _record_session(self, mail: TrueMail, session: Session) -> None:
        kind = "forger" if mail.is_forged else "walker"
        self._note(f"{kind} {mail.sender} to {mail.recipient}: {session}")
        self.counts[f"{kind} {session.answer} {session.rule}"] += 1
        self._answers[session.at].append((mail.sender, mail.recipient, session.answer, session.rule))

    def _configure(self, name: str, value: object) -> None:
        self._note(f"{name}={value}")
        self._site.greylist.configure({name: value})
        self._site.advance(1)

    def _intervene(self, envelope: tuple[str, str]) -> None:
        """Have the administrator or the recipient do something that bears on this mail."""
        chance = self._chance
        sender, recipient = envelope
        client, _ = chance.choice(self._histories[envelope].sender.hosts)
        draw = chance.random()
        if draw < 0.4:
            name = chance.choice(["training", "training", *SETTINGS])
            self._configure(name, chance.choice(SETTINGS[name]))
        elif draw < 0.5:
            self._note(f"{recipient} writes to {sender}")
            self._site.greylist.correspondents.add([(recipient, sender)])
        else:
            parts = [("client", client), ("sender", sender), ("sender-domain", sender.partition("@")[2])]
            entries = [(effect, *part) for effect in ("allow", "greylist") for part in parts]
            entry = chance.choice([*entries, ("opt-out", "recipient", recipient)])
            self._note(" ".join(entry))
            self._site.greylist.lists.add(*entry, replace=True)

    def _click(self, envelope: tuple[str, str]) -> None:
        row = next(iter(self._judge_desk()[envelope]), None)
        if row is None or row["passed"] or row["state"]:
            return
        history = self._histories[envelope]
        # Only SPF can tell a forger of the very same address from another host of the sender.
        is_protected = history.sender.spf in ("pass", "fail", "softfail") or history.sender.kind == "changing"
        forged = Attempt("203.0.113.9", "unknown", self._address_of(history.sender), envelope[1])
        before = self._site.explain(forged)["action"]
        try:
            text = self._site.desk("let-through", key=row["key"])["text"]
        except Rejected as error:
            self._expect(False, "a button that is offered works", error)
            return
        self._note(f"click on {envelope}")
        self.counts["click"] += 1
        history.is_helped = True
        if self._site.now() > row["time"] + NO_RETRY_MS + MARGIN_MS:
            self._expect("sent again" in text, "a click promises no mail that never came back", text)
        if is_protected:
            self._expect(self._site.explain(forged)["action"] == before, "a forger gains nothing", forged)

    # --- Checks

    def _judge_desk(self) -> dict[tuple[str, str], list[Any]]:
        at = self._chance.randrange(2)
        rows = defaultdict[tuple[str, str], list[Any]](list)
        for row in self._site.search(f"@{self._domain}", at):
            rows[row["sender"], row["recipient"]].append(row)
        now = self._site.now(at)
        self.counts["search"] += 1
        hosts = [node.name for node in self._site.cluster]
        waits = self._true_waits()
        for envelope in sorted(rows.keys() | waits.keys()):
            expect = partial(self._expect, example=(rows[envelope], waits[envelope], now))
            history = self._histories.get(envelope)
            if history is None or all(wait.is_retry_plain for wait in history.waits):
                self.counts["row"] += len(rows[envelope])
                judge_rows(rows[envelope], waits[envelope], hosts, now, expect)
            else:
                self.counts["row with an unlinked retry"] += len(rows[envelope])
                judge_deferrals(rows[envelope], waits[envelope], expect)
        return rows

    def _true_waits(self) -> defaultdict[tuple[str, str], list[TrueWait]]:
        waits = defaultdict[tuple[str, str], list[TrueWait]](list)
        for envelope, history in self._histories.items():
            waits[envelope] = [TrueWait(wait.sessions, history.sender.kind in NAMED_KINDS) for wait in history.waits]
        for mail in self._walkers.mails:
            if mail.sessions[0].answer == "defer":
                # A real server may have used only its nameless IPv6 address. The rule for bots goes by the name.
                has_server_name = not mail.is_forged and any(each.name != "unknown" for each in mail.sessions)
                waits[mail.sender, mail.recipient].append(TrueWait(mail.sessions, has_server_name))
        return waits

    def _judge_logs(self) -> None:
        for node, answers in zip(self._site.cluster, self._answers, strict=True):
            assert node.maillog.flush(60)
            logged = [
                (entry.sender, entry.recipient, "defer" if "Rejected" in entry.action else "pass", entry.reason)
                for entry in node.maillog.read()
                if entry.recipient.endswith(self._domain)
            ]
            self._expect(
                logged == answers, "the log has each answer, with the reason of explain", {*logged} ^ {*answers}
            )
