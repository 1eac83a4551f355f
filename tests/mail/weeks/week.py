"""Generates a week of mail, and judges it by a book of what Postfix was told.

All attempts of one mail come from one network or one pool. A retry from an unrelated host is another mail to the
greylist; `test_cases.py` has such senders.
"""

from __future__ import annotations

import heapq
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random
from typing import Any

from raftcluster.errors import Rejected
from tests.mail.weeks.desk_site import DAY, HOUR, MEMBER, SPF_RESULTS, Attempt, DeskSite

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
MARGIN_MS = 60_000
"""Real time passes, too. So nothing is judged that changes within this time."""


@dataclass
class Sender:
    kind: str
    spf: str
    address: str
    hosts: list[tuple[str, str]]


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
class Page:
    """What the book has about the mail of one sender address to one recipient."""

    sender: Sender
    began: int = 0
    """The time of the deferral that began the last wait."""
    deferred: int = 0
    """The time of the last deferral."""
    passes: list[tuple[int, int]] = field(default_factory=list)
    """For each pass since then, the times just before and just after it."""
    began_in_training: bool = False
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
        self._book: dict[tuple[str, str], Page] = {}
        self._told: tuple[list[Any], ...] = ([], [])
        self._events: list[tuple[int, int, Callable[[], object]]] = []
        self._order = count()
        self._second = 0

    def run(self) -> None:
        chance = self._chance
        began = time.time()
        settings = {name: chance.choice(values) for name, values in SETTINGS.items() if chance.random() < 0.15}
        settings.setdefault("auto_allow", chance.choice([1, 5]))  # A week has too few mails to reach the default.
        self._site.reset(window=self._window // 1000, **settings)
        self.story.append(f"{settings}, window {self._window}")
        for number, name in enumerate(("anna", "bert", "cleo")):
            sender = draw_sender(chance, number, name)
            for _ in range(3):
                self._plan(chance.randrange(7 * DAY), partial(self._write, sender))
        self._plan(chance.randrange(7 * DAY), partial(self._configure, "training", False))
        while self._events:
            second, _, event = heapq.heappop(self._events)
            self._site.advance(max(5, second - self._second))
            self._second = second
            event()
        self._judge_desk()
        self._judge_logs(began)

    def _plan(self, after: int, event: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self._second + after, next(self._order), event))

    def _note(self, text: str) -> None:
        self.story.append(f"{self._second:>7} {text}")

    def _expect(self, is_kept: object, rule: str, example: object) -> None:
        if not is_kept:
            self._note(f"BROKEN: {rule}")
            self.faults.setdefault(rule, str(example))

    # --- What happens

    def _address_of(self, sender: Sender) -> str:
        return f"a{self._chance.getrandbits(64):016x}-{sender.address}" if sender.kind == "changing" else sender.address

    def _write(self, sender: Sender) -> None:
        user = self._chance.choices(["ann", "bob", "postmaster"], [12, 7, 1])[0]
        envelope = (self._address_of(sender), f"{user}@{self._domain}")
        self._book.setdefault(envelope, Page(sender))
        if self._chance.random() < 0.1:
            self._intervene(envelope)
        self._attempt(envelope)

    def _attempt(self, envelope: tuple[str, str]) -> None:
        chance = self._chance
        page = self._book[envelope]
        attempt = Attempt(*chance.choice(page.sender.hosts), *envelope)
        at = chance.randrange(2)
        before = self._site.now(at)
        said = self._site.explain(attempt, at)
        if 0 < said["seconds_left"] * 1000 < MARGIN_MS or 0 < (said["expires_ms"] or 0) - before < MARGIN_MS:
            self._plan(61, partial(self._attempt, envelope))
            return
        told = self._site.send(attempt, at)
        self._note(f"{page.sender.kind} {tuple(attempt)} at {at}: {told}, {said['rule']}")
        self.counts[f"{told} {said['rule']}"] += 1
        self._told[at].append((*envelope, told, said["rule"]))
        self._expect(said["action"] == told, "explain says what Postfix is told", attempt)
        if said["rule"] == "new":  # The mail log must confirm this reason in the end.
            page.began = before
            page.began_in_training = told == "pass"
        if told == "pass":
            page.passes.append((before, self._site.now(at)))
            if len(page.passes) == 1 and chance.random() < 0.3:
                self._judge_desk()
            return
        rule = "a helped sender does not wait again" if page.passes else "the next try after a click passes"
        self._expect(not page.is_helped, rule, attempt)
        page.deferred = before
        page.passes = []
        if chance.random() < 0.3:
            self._plan(10, partial(self._click, envelope))
        if chance.random() < 0.4:
            self._plan(chance.choice([5, 15]), partial(self._intervene, envelope))
        if page.sender.kind != "bot":
            self._plan(chance.choice([40, 40, 400, 400, HOUR, 30 * HOUR]), partial(self._attempt, envelope))

    def _configure(self, name: str, value: object) -> None:
        self._note(f"{name}={value}")
        self._site.greylist.configure({name: value})
        self._site.advance(1)

    def _intervene(self, envelope: tuple[str, str]) -> None:
        """Have the administrator or the recipient do something that bears on this mail."""
        chance = self._chance
        sender, recipient = envelope
        client, _ = chance.choice(self._book[envelope].sender.hosts)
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
        row = self._judge_desk().get(envelope)
        if row is None or row["passed"] or row["state"]:
            return
        page = self._book[envelope]
        # Only SPF can tell a forger of the very same address from another host of the sender.
        is_protected = page.sender.spf in ("pass", "fail", "softfail") or page.sender.kind == "changing"
        forged = Attempt("203.0.113.9", "unknown", self._address_of(page.sender), envelope[1])
        before = self._site.explain(forged)["action"]
        try:
            self._site.desk("let-through", key=row["key"])
        except Rejected as error:
            self._expect(False, "a button that is offered works", error)
            return
        self._note(f"click on {envelope}")
        self.counts["click"] += 1
        page.is_helped = True
        if is_protected:
            self._expect(self._site.explain(forged)["action"] == before, "a forger gains nothing", forged)

    # --- The judge

    def _judge_desk(self) -> dict[tuple[str, str], Any]:
        at = self._chance.randrange(2)
        rows = {(row["sender"], row["recipient"]): row for row in self._site.search(f"@{self._domain}", at)}
        now = self._site.now(at)
        self.counts["search"] += 1
        for envelope, page in self._book.items():
            row = rows.get(envelope)
            example = (envelope, row, page, now)
            is_shown_waiting = row is not None and not row["passed"]
            # Mail that was let through no longer expires with its window, but the desk drops it after as long a time.
            left = (page.deferred if page.is_helped else page.began) + self._window - now
            if not page.deferred or now > page.deferred + 2 * self._window + MARGIN_MS:
                self._expect(row is None, "only mail that has lately waited is shown", example)
            elif not page.passes:
                if abs(left) > MARGIN_MS:
                    self._expect(is_shown_waiting == (left > 0), "deferred mail is shown until it expires", example)
            else:
                self._expect(not is_shown_waiting, "delivered mail is not shown as waiting", example)
                if page.began + self._window - now > MARGIN_MS and not page.began_in_training:
                    self._expect(row, "mail that has waited is shown as passed", example)
                if row and row["passed"]:
                    is_true = any(start - 2000 <= row["passed"] <= end + 2000 for start, end in page.passes)
                    self._expect(is_true, "the time shown is that of a pass", example)
        return rows

    def _judge_logs(self, since: float) -> None:
        for node, told in zip(self._site.cluster, self._told, strict=True):
            assert node.maillog.flush(60)
            logged = [
                (entry.sender, entry.recipient, "defer" if "Rejected" in entry.action else "pass", entry.reason)
                for entry in node.maillog.read(since)
                if entry.recipient.endswith(self._domain)
            ]
            self._expect(logged == told, "the log has each answer, with the reason of explain", {*logged} ^ {*told})
