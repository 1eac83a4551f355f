"""The traffic model: organisations, bots, their SPF records and their messages. It knows nothing of any greylister.

Every number here is an assumption unless a comment names its source. Addresses and names only appear inside requests.
"""

from collections.abc import Iterator, Sequence
from ipaddress import IPv4Network
from itertools import chain, count, takewhile
from random import Random
from string import ascii_lowercase
from typing import NamedTuple

from benchmarks.replay import schedules
from benchmarks.replay.schedules import DAY, HOUR, MINUTE, Schedule

SITE = "site.example"
NO_NAME = "unknown"
SPAM_SHARE = 0.46  # Kaspersky, for 2021
REPLY_SHARE = 0.15  # of the mail that persons write
QUEUE_LIFETIME = 4 * DAY  # RFC 5321, 4.5.4.1
POOL_SIZES = (2, 2, 3, 7, 7)  # the addresses that Pagani et al. saw for one message, at five providers

OUTGOING = "outgoing"
SINGLE = "one server"
PROVIDER = "large provider"
NAME_AND_SPF = "unlisted pool: common name, SPF"
NAME_ONLY = "unlisted pool: common name, no SPF"
SPF_ONLY = "unlisted pool: unrelated names, SPF"
GENERIC = "unlisted pool: generic or no names, SPF"
UNRELATED = "unlisted pool: unrelated names, no SPF"
UNLISTED = {NAME_AND_SPF: 11, NAME_ONLY: 3, SPF_ONLY: 3, GENERIC: 2, UNRELATED: 1}
LEGITIMATE = {SINGLE: 30, PROVIDER: 50, **UNLISTED}
"""Percent of legitimate mail."""

ONCE = "never retries"
SAME_HOST = "retries from the same host"
OTHER_HOSTS = "retries from other hosts"
FORGED_SENDER = "forges a known sender"
FORGED_PAIR = "forges a known sender to its recipient"
SPF_ONCE = "own SPF, never retries"
SPF_BOTNET = "own SPF, retries from other bots"
SPF_SERVERS = "own SPF and names, retries from other servers"
BOTS = {
    ONCE: 65,
    SAME_HOST: 10,
    OTHER_HOSTS: 10,
    FORGED_SENDER: 5,
    FORGED_PAIR: 2,
    SPF_ONCE: 4,
    SPF_BOTNET: 2,
    SPF_SERVERS: 2,
}
"""Percent of spam."""


class SmtpClient(NamedTuple):
    """A sending host, and its name as Postfix has verified it."""

    address: str
    name: str


class Fleet(NamedTuple):
    """The hosts that share a queue."""

    hosts: Sequence[SmtpClient]
    schedule: Schedule


class Envelope(NamedTuple):
    """One message to one recipient."""

    time: int
    """Seconds since the measured day began; negative during the warm-up."""
    kind: str
    sender: str
    recipient: str
    fleet: Fleet
    author: str = ""
    """The sender without the tags that change from message to message."""
    is_reply: bool = False

    def attempts(self) -> Iterator[tuple[int, SmtpClient]]:
        """The time and the host of each attempt; the same at every call."""
        random = Random(f"{self.time} {self.sender} {self.recipient}")
        for age in takewhile(lambda age: age < QUEUE_LIFETIME, chain([0], self.fleet.schedule(random))):
            yield self.time + age, random.choice(self.fleet.hosts)


class _Provider(NamedTuple):
    share: int
    network: str
    host: str
    spf: str
    schedule: Schedule


class _Organisation(NamedTuple):
    domain: str
    fleet: Fleet
    local_part: str


_PROVIDERS = (
    _Provider(36, "209.85.208.0/20", "mail-ed{c}-f{d}.google.com", "_spf.google.com", schedules.GOOGLE),
    _Provider(
        34,
        "40.107.0.0/19",
        "mail-eopbgr{c}0{d}.outbound.protection.outlook.com",
        "spf.protection.outlook.com",
        schedules.MICROSOFT,
    ),
    _Provider(20, "54.240.8.0/21", "a{c}-{d}.smtp-out.amazonses.com", "amazonses.com", schedules.AMAZON),
    _Provider(6, "74.6.128.0/21", "sonic{c}-{d}.consmr.mail.bf2.yahoo.com", "_spf.mail.yahoo.com", schedules.YAHOO),
    _Provider(4, "212.227.16.0/23", "mout.gmx.net", "gmx.net", schedules.GMX),
)
# In a host's name, a to d are the parts of its address.
_SERVER_NAMES = ("mail{n}", "o{n}.sg", "smtp-out{n}", "mx{n}.{word}", "a{c}-{d}.smtp-out", "mta-{b}-{c}-{d}")
_GENERIC_NAMES = (NO_NAME, "vm-{a}-{b}-{c}-{d}.compute.cloud.example", "static.{d}.{c}.{b}.{a}.clients.hoster.example")
_BOT_NAMES = (
    "{a}-{b}-{c}-{d}.dynamic",
    "host{d}-{c}-{b}-{a}",
    "p{a:02x}{b:02x}{c:02x}{d:02x}.dip0",
    "cpe-{word}",
    "c{c}{d}.{word}",
    "vps{c}{d}",
)
_PERSON, _BATV, _VERP, _TOKEN = "{name}", "prvs={tag:010x}={name}", "{name}-{tag}", "{token:032x}-000000"


class MailDay:
    """About `size` messages on the measured day, and as many on each day of the warm-up before it."""

    def __init__(self, seed: int, size: int, warm_up_days: int) -> None:
        self._random = Random(seed)
        self._blocks = count(self._random.randrange(1000))
        self.spf: dict[str, str] = {each.spf: f"ip4:{each.network} ~all" for each in _PROVIDERS}
        """The terms of each domain's SPF record."""
        self._users = [f"{self._word()}@{SITE}" for _ in range(size // 25 + 3)]
        self._names = [self._word() for _ in range(5)]
        self._organisations = {
            kind: [self._organisation(kind) for _ in range(size * share // 500 + 1)]
            for kind, share in LEGITIMATE.items()
        }
        carriers = [f"{name}.{self._domain()}" for name in _BOT_NAMES * 3]
        self._bots = [
            self._host(self._network(), self._random.choice([NO_NAME, self._random.choice(carriers)]))
            for _ in range(size // 2 + 10)
        ]
        self.envelopes: list[Envelope] = []
        for day in range(-warm_up_days, 1):
            # An occasion makes 1.3 legitimate messages on average, or 2 of a bot.
            for time, kind in self._occasions(day, LEGITIMATE, size * (1 - SPAM_SHARE) / 1.3):
                self.envelopes.extend(self._legitimate(time, kind))
            known = [each for each in self.envelopes if each.kind in LEGITIMATE]
            for time, kind in self._occasions(day, BOTS, size * SPAM_SHARE / 2):
                self.envelopes.extend(self._spam(time, kind, known))
        self.envelopes.sort(key=lambda each: each.time)

    def _occasions(self, day: int, shares: dict[str, int], total: float) -> Iterator[tuple[int, str]]:
        for kind, share in shares.items():
            for _ in range(max(1, round(total * share / 100))):
                yield day * DAY + int(self._random.triangular(0, DAY)), kind

    def _legitimate(self, time: int, kind: str) -> Iterator[Envelope]:
        random = self._random
        domain, fleet, local_part = self._popular(self._organisations[kind])
        name = self._popular(self._names)
        author = f"{name}@{domain}"
        sender = local_part.format(name=name, tag=random.getrandbits(40), token=random.getrandbits(128)) + f"@{domain}"
        contacts = Random(author).sample(self._users, 3)
        for number, user in enumerate(random.sample(contacts, random.choices((1, 2, 3), (8, 1, 1))[0])):
            is_reply = number == 0 and local_part in (_PERSON, _BATV) and random.random() < REPLY_SHARE
            if is_reply:
                laptop = Fleet([self._host(self._network(), NO_NAME)], schedules.never)
                yield Envelope(time - random.randint(2 * MINUTE, 8 * HOUR), OUTGOING, user, author, laptop)
            yield Envelope(time, kind, sender, user, fleet, author, is_reply)

    def _spam(self, time: int, kind: str, known: Sequence[Envelope]) -> Iterator[Envelope]:
        """One sender's messages to one to three recipients, within an hour."""
        random, domain = self._random, self._domain()
        sender = f"{self._word()}@{domain}"
        hosts = random.sample(self._bots, 10 if kind in (OTHER_HOSTS, SPF_BOTNET) else 1)
        if kind in (SPF_ONCE, SPF_SERVERS):
            hosts = [self._host(self._network(), f"mail{n}.{domain}") for n in range(random.choice(POOL_SIZES))]
        if kind in (SPF_ONCE, SPF_SERVERS, SPF_BOTNET):
            listed = " ".join(f"ip4:{host.address}" for host in hosts)
            self.spf[domain] = "+all" if kind == SPF_BOTNET and random.random() < 0.5 else f"{listed} -all"
        retries = kind in (SAME_HOST, OTHER_HOSTS, SPF_BOTNET, SPF_SERVERS)
        fleet = Fleet(hosts, schedules.briefly if retries else schedules.never)
        for user in random.sample(self._users, random.randint(1, 3)):
            recipient = f"{random.choice(['postmaster', 'abuse'])}@{SITE}" if random.random() < 0.01 else user
            if kind in (FORGED_SENDER, FORGED_PAIR):
                model = random.choice([each for each in known if each.time < time] or known)
                sender, recipient = model.author, model.recipient if kind == FORGED_PAIR else recipient
            yield Envelope(time + random.randrange(HOUR), kind, sender, recipient, fleet)

    def _organisation(self, kind: str) -> _Organisation:
        random, domain = self._random, self._domain()
        local_part = random.choices((_PERSON, _BATV, _VERP, _TOKEN), (70, 5, 15, 10))[0]
        if kind == PROVIDER:
            provider = random.choices(_PROVIDERS, [each.share for each in _PROVIDERS])[0]
            hosts = [self._host(IPv4Network(provider.network), provider.host) for _ in range(30)]
            self.spf[domain] = f"include:{provider.spf} ~all"
            return _Organisation(
                domain, Fleet(hosts, provider.schedule), _TOKEN if provider.schedule is schedules.AMAZON else local_part
            )
        networks = [self._network() for _ in range(1 if kind == SINGLE else random.choice(POOL_SIZES))]
        if kind == GENERIC:
            name = random.choice(_GENERIC_NAMES)
        elif kind in (SPF_ONLY, UNRELATED):
            name = "mail.{word}.example"
        else:  # Half of the domains send through a service with another name.
            name = f"{random.choice(_SERVER_NAMES)}.{random.choice([domain, self._domain()])}"
        hosts = [self._host(network, name, number) for number, network in enumerate(networks, 1)]
        if kind in (NAME_AND_SPF, SPF_ONLY, GENERIC) or (kind == SINGLE and random.random() < 0.8):
            ranges = random.choice([[str(each) for each in networks], [host.address for host in hosts]])
            self.spf[domain] = " ".join([*(f"ip4:{each}" for each in ranges), random.choice(["-all", "~all"])])
        schedule = random.choices(list(schedules.SOFTWARE), list(schedules.SOFTWARE.values()))[0]
        return _Organisation(domain, Fleet(hosts, schedule), local_part)

    def _network(self) -> IPv4Network:
        """A /24 that no other host has. An odd step visits all of 24.0.0.0/6."""
        return IPv4Network((24 << 24 | next(self._blocks) * 40_503 % 2**18 << 8, 24))

    def _host(self, network: IPv4Network, name: str, number: int = 1) -> SmtpClient:
        address = network[self._random.randrange(1, network.num_addresses - 1)]
        a, b, c, d = address.packed
        return SmtpClient(str(address), name.format(a=a, b=b, c=c, d=d, n=number, word=self._word()))

    def _popular[T](self, items: Sequence[T]) -> T:
        """Choose a random item. Half of the choices fall in the first quarter."""
        return items[int(len(items) * self._random.random() ** 2)]

    def _domain(self) -> str:
        return f"{self._word()}.example"

    def _word(self) -> str:
        return "".join(self._random.choices(ascii_lowercase, k=7))
