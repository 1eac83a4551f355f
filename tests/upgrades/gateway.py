"""Three releases of a mail gateway that keeps the standing of each sender domain. The module passes `mypy --strict`."""

from dataclasses import dataclass, field
from enum import Enum
from typing import Final, Literal, NotRequired, TypedDict

from raftcluster import Migration, OutcomeUnknown, Refusal, Rejected, TryAgain, Unavailable, Worker
from raftcluster.objects import Replicated, Table, command, read

type Domain = str
type Action = Literal["accept", "hold"]


class Signal(Enum):
    HAM = "ham"
    SPAM = "spam"


class Envelope(TypedDict):
    recipients: list[str]
    helo: NotRequired[str]


@dataclass
class Stamped[T = str]:
    last: T


class Senders(Replicated, name="senders"):
    standings: Table[Domain, Standing] = Table()
    passwords: Table[Domain, str] = Table()
    arrivals: Table[str, int] = Table()

    @command
    def observe(self, domain: Domain, signal: Signal, envelope: Envelope) -> Standing:
        self.passwords[domain] = "confidential"
        for place, recipient in places(envelope):
            self.arrivals[recipient] = place
        self.standings[domain] = Standing(signal, self.standings.get(domain, Standing(signal, 0)).mails + 1)
        return self.standings[domain]


@dataclass
class Standing(Stamped[Signal]):
    mails: int


def places(envelope: Envelope) -> list[tuple[int, str]]:
    """Number the recipients in the order of a set, which must therefore be the same on all nodes."""
    return list(enumerate(set(envelope["recipients"])))


@dataclass
class Standing2(Stamped[Signal]):
    mails: int
    action: Action | None


def to_standing2(old: Standing) -> Standing2:
    return Standing2(old.last, old.mails, "hold" if old.last is Signal.SPAM else None)


class Senders2(Replicated, name="senders", version=2, dropped=["passwords"]):
    standings: Table[Domain, Standing2] = Table(upgrade={1: to_standing2})
    arrivals: Table[str, int] = Table()

    @command
    def observe(self, domain: Domain, signal: Signal, envelope: Envelope) -> Standing2:
        for place, recipient in places(envelope):
            self.arrivals[recipient] = place
        old = self.standings.get(domain, Standing2(signal, 0, None))
        self.standings[domain] = Standing2(signal, old.mails + 1, old.action)
        return self.standings[domain]


type Note = str | list[Note]


@dataclass
class Standing3(Stamped[Signal]):
    total: Final[int]
    action: Action | None
    notes: list[Note] = field(default_factory=list)


def to_standing3(old: Standing2) -> Standing3:
    return Standing3(old.last, old.mails, old.action, [["migrated"]])


class Senders3(Replicated, name="senders", version=3):
    standings: Table[Domain, Standing3] = Table(upgrade={1: to_standing2, 2: to_standing3})
    arrivals: Table[str, int] = Table()

    @command
    def observe(self, domain: Domain, signal: Signal, envelope: Envelope) -> Standing3:
        for place, recipient in places(envelope):
            self.arrivals[recipient] = place
        old = self.standings.get(domain, Standing3(signal, 0, None))
        self.standings[domain] = Standing3(signal, old.total + 1, old.action, old.notes)
        return self.standings[domain]

    @read
    def list(self) -> Domains:
        return sorted(self.standings)


type Domains = list[Domain]

release1 = [Senders()]
release3 = [Migration(old=Senders(), new=Senders2()), Migration(old=Senders2(), new=Senders3())]


def on_data(worker: Worker, release: int, domain: Domain, recipients: list[str]) -> str:
    """Return the SMTP reply of a release to a message. It ends with the number of the domain's messages so far."""
    envelope = Envelope(recipients=recipients)
    try:
        if release == 1:
            return f"250 {Senders(worker).observe(domain, Signal.HAM, envelope).mails}"
        return f"250 {Senders3(worker).observe(domain, Signal.HAM, envelope).total}"
    except (OutcomeUnknown, Refusal, Rejected, TryAgain, Unavailable) as error:
        return f"451 {error}"
