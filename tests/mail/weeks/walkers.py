"""Senders that try the MX hosts in turn (a "walk") as Postfix does, bots that forge them, and their actual outcomes.

After a 450, Postfix connects to the next MX address at once, for up to `smtp_mx_session_limit` sessions (2 by default).
It shuffles addresses of equal preference, IPv4 and IPv6 alike, so it may reach the same host twice. The mail then stays
in its queue for `minimal_backoff_time` (300 s by default) or longer. See postconf(5).
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import NamedTuple

from tests.mail.weeks.desk_site import DAY, HOUR, SPF_RESULTS, Attempt, DeskSite

PAUSES = (0.3, 0.3, 0.3, 6, 20, 36)
"""Seconds between the sessions of a walk. postscreen delays a greeting by 6 s, and a dead address costs 30 s."""


class Session(NamedTuple):
    """One policy request from Postfix, and its answer."""

    time: int
    """Cluster time in milliseconds."""
    at: int
    client: str
    name: str
    answer: str
    rule: str


class Machine(NamedTuple):
    """A sending host."""

    helo: str
    addresses: list[tuple[str, str]]
    """Its IP addresses, each with its verified name."""
    session_limit: int
    backoff: int | None
    """Seconds between its attempts, or None if it never retries."""


@dataclass
class TrueMail:
    """What really happened to one mail."""

    sender: str
    recipient: str
    machine: Machine
    is_forged: bool = False
    attempts: list[list[Session]] = field(default_factory=list)
    """The sessions of each walk."""

    @property
    def sessions(self) -> list[Session]:
        return [session for walk in self.attempts for session in walk]

    @property
    def has_passed(self) -> bool:
        return self.sessions[-1].answer == "pass"


class Walkers:
    """Adds these senders to a week. `mails` has each mail that has been attempted so far."""

    def __init__(
        self,
        site: DeskSite,
        chance: Random,
        plan: Callable[[int, Callable[[], object]], None],
        record: Callable[[TrueMail, Session], None],
    ) -> None:
        self.mails: list[TrueMail] = []
        self._site = site
        self._chance = chance
        self._plan = plan
        self._record = record

    def start(self, domain: str) -> None:
        for number, name in enumerate(("dora", "emil")):
            sender = f"{name}@spf-{self._chance.choice(SPF_RESULTS)}.example"
            machine = self._draw_server(number, f"mail.{name}-post.com")
            for user in ("ann", "bob"):
                mail = TrueMail(sender, f"{user}@{domain}", machine)
                self._plan(self._chance.randrange(7 * DAY), partial(self._walk, mail))

    def _draw_server(self, number: int, name: str) -> Machine:
        chance = self._chance
        addresses = [(f"198.18.{200 + number}.7", name)]
        if chance.random() < 0.5:
            addresses.append((f"2001:db8:{200 + number}::25", chance.choice([name, name, "unknown"])))
        # Nothing links a nameless IPv6 address to its host unless one walk uses both addresses.
        session_limit = 5 if addresses[-1][1] == "unknown" else chance.choice([1, 2, 2, 2, 5])
        return Machine(name, addresses, session_limit, chance.choice([60, 60, 300, 300, 600, 4_000, None]))

    def _walk(self, mail: TrueMail) -> None:
        chance = self._chance
        machine = mail.machine
        routes = [(at, *address) for at in (0, 1) for address in machine.addresses]
        chance.shuffle(routes)
        walk: list[Session] = []
        for at, client, name in routes[: machine.session_limit]:
            if walk:
                self._site.advance(chance.choice(PAUSES))
            walk.append(self._connect(mail, at, client, name))
            if walk[-1].answer == "pass":
                break
        mail.attempts.append(walk)
        if not mail.has_passed and machine.backoff:
            self._plan(machine.backoff, partial(self._walk, mail))
        if len(mail.attempts) == 1:
            self.mails.append(mail)
            if not mail.is_forged and chance.random() < 0.6:
                self._plan(chance.choice([10, HOUR, DAY]), partial(self._forge, mail))

    def _connect(self, mail: TrueMail, at: int, client: str, name: str) -> Session:
        answer = self._site.send(Attempt(client, name, mail.sender, mail.recipient), at, helo=mail.machine.helo)
        # `explain` cannot supply the rule, because the delay may end between that call and this session.
        log = self._site.cluster[at].maillog
        assert log.flush(60)
        *_, entry = log.read()
        session = Session(self._site.now(at), at, client, name, answer, entry.reason)
        self._record(mail, session)
        return session

    def _forge(self, real: TrueMail) -> None:
        chance = self._chance
        address = (f"100.64.{len(self.mails)}.9", chance.choice(["unknown", "dsl-9-11-13.dynamic.carrier.com"]))
        bot = Machine("desktop", [address], chance.choice([1, 2]), backoff=None)
        self._walk(TrueMail(real.sender, real.recipient, bot, is_forged=True))
