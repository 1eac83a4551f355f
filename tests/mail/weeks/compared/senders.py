"""The senders of a compared week, the spellings of their addresses, and mail that is invalid."""

import re
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from raftcluster import Mail
from tests.mail.weeks.compared.zones import LATE, LISTED_HOST, SLOW_NETWORK
from tests.mail.weeks.week import draw_sender

NAMES = "anna bert cleo dirk emma finn gerd hedy ivan jane kurt lena".split()
RECIPIENTS = {
    "ann@site.example": 12,
    "bob@site.example": 6,
    "cy@sub.other.example": 3,
    "Ann+shop@Site.Example.": 1,
    "ann@bücher.example": 1,
    "ann@xn--bcher-kva.example": 1,
    "postmaster@site.example": 1,
    "Abuse@other.example": 0.5,
    "root": 0.3,
}
"""The recipients with their weights."""
STYLES = {
    "{name}@{domain}": 10,
    "{Name}@{DOMAIN}": 1,
    "{name}@{domain}.": 0.5,
    "{name}+{word}@{domain}": 1,
    "{number}@{domain}": 1,
    "{number}-{name}@{domain}": 1,
    "bounce-{number}-{name}=site.example@{domain}": 1,
    "a{hash}{hash}-{name}@{domain}": 1,
    "prvs={hash}={name}@{domain}": 1,
    "prvs={name}={hash}@{domain}": 0.5,
    "btv1=={hash}=={name}@{domain}": 0.5,
    "SRS0={word}=AB=origin.example={name}@{domain}": 1,
    "SRS1={word}=first.example=={word}=AB=origin.example={name}@{domain}": 0.5,
    "jürgen.{name}@{domain}": 1,
    "{name}@bücher.{domain}": 0.5,
    "{name}@xn--bcher-kva.{domain}": 0.5,
    "{name}\udcff\x01@{domain}": 0.3,
    "{long}@{domain}": 0.1,
    "{name}": 0.3,
    "": 1,
    "<>": 0.3,
}
"""The forms of a sender's address, with their weights. `number`, `word` and `hash` change with each message."""
FLAWS: tuple[dict[str, Any], ...] = (
    *({"client": each} for each in ("", "mx.example", "198.18.1", "198.18.1.07", "198.18.1.7/24", "::g", None, 7)),
    {"client": b"198.18.1.7"},
    {"client": "198.18.1.7\0"},
    *({"recipient": each} for each in ("", b"", None, 7, ["ann@site.example"])),
    *({"sender": each} for each in (None, 7, "\ud800@b.example")),
    *({"client_name": each} for each in (7, b"mail.google.com", "\ud800.example", "x" * 300)),
    *({"instance": each} for each in (7, b"7", "\ud800")),
    *({"helo": each} for each in (None, b"helo.example")),
    {"client": "", "recipient": ""},
    {"client": "nonsense", "authenticated": True},
    {"client": "nonsense", "recipient": "postmaster@site.example"},
    {"client": "nonsense", "client_name": "mail-a.google.com"},
    {"recipient": "", "spf_pass": True},
    {"sender": None, "client_name": "mail-a.google.com"},
    {"pool": "pool.example"},
)
"""Changes that make a mail invalid, or nearly so.

An address as a `bytearray` and a number as `helo` are not among them. `check_many` of release 0.5.2 takes or rejects
them depending on the settings, the lists and the C extension.
"""


@dataclass
class Sender:
    """The mail of two senders has nothing in common but its recipients and, at some widths, its network."""

    name: str
    domain: str
    hosts: list[tuple[str, str | None]]
    styles: list[str]
    recipients: list[str]
    is_recorded: bool = False
    """True if another greylister's database knows the sender. Its only style is then the address that has passed."""

    @property
    def is_slow(self) -> bool:
        return self.hosts[0][0].startswith(SLOW_NETWORK)

    def write(self, chance: Random) -> Mail:
        """Return a new mail, without an instance."""
        client, name = chance.choice(self.hosts)
        style = chance.choice(self.styles)
        address = _respelled(chance, style) if self.is_recorded else self._address(chance, style)
        helo = chance.choice(["", self.domain, "localhost"])
        recipient = chance.choice(self.recipients)
        if chance.random() < 0.3 and not self.is_recorded:
            recipient = f"user{chance.randrange(20)}@site.example"
        return Mail(client, name, address, recipient, helo=helo)

    def _address(self, chance: Random, style: str) -> str:
        return style.format(
            name=self.name,
            Name=self.name.title(),
            domain=self.domain,
            DOMAIN=self.domain.upper(),
            number=chance.choice([7, 4711, 20270101]),
            word=chance.choice(["news", "Shop", "12"]),
            hash=f"{chance.randrange(1000, 1003)}{chance.getrandbits(24):06x}",
            long=self.name * 1_600,
        )


def _some(chance: Random, weights: dict[str, float], most: int) -> list[str]:
    return chance.choices(list(weights), list(weights.values()), k=chance.randint(1, most))


def draw_senders(chance: Random) -> list[Sender]:
    """Return senders of the kinds that the other weeks have, with more kinds of hosts, domains and addresses."""
    senders = []
    for number, name in enumerate(NAMES[: chance.choice([6, 12, 12])]):
        usual = draw_sender(chance, number, name)
        spf = chance.choice([usual.spf, usual.spf, usual.spf, "pass", "fail", "provider", "hosts", "macro"])
        hosts: list[tuple[str, str | None]] = list(usual.hosts)
        if spf in ("pass", "macro", "hosts") and chance.random() < 0.5:  # Only SPF shows that these hosts are one pool.
            hosts = [(f"198.18.{10 * number + 5 * at}.7", chance.choice([hosts[0][1], "unknown"])) for at in (0, 1)]
        match chance.randrange(14):
            case 0 | 1:
                hosts = [(f"2001:DB8:{number + 16:x}:{at * 64:x}::25", host) for at, (_, host) in enumerate(hosts)]
            case 2:
                hosts += [(f"::ffff:{client}", host) for client, host in hosts]
            case 3 | 4:
                hosts += [(client.rpartition(".")[0] + f".{LISTED_HOST}", host) for client, host in hosts]
            case 5:
                hosts = [(client, chance.choice([None, "", host.upper()])) for client, host in hosts]
            case 6:
                hosts = [(client, f"ec2-{client.replace('.', '-')}.compute-1.amazonaws.com") for client, _ in hosts]
            case 7 | 8 if number % 2:
                spf = chance.choice(LATE)
                hosts = [(f"{SLOW_NETWORK}{end}", hosts[0][1]) for end in (7, LISTED_HOST, 200)]
        styles = _some(chance, STYLES, 2)
        if hosts[0][0].startswith(SLOW_NETWORK):  # DNS is asked only about addresses that have the sender's domain.
            styles = [each if "{domain}" in each else "{name}@{domain}" for each in styles]
        senders.append(Sender(name, f"{name}.spf-{spf}.example", hosts, styles, _some(chance, RECIPIENTS, 3)))
    # Only the block list makes this server suspicious. Chance would rarely bring that together with the settings.
    listed = [(f"198.18.200.{LISTED_HOST}", "mail.mona-post.com")]
    return [*senders, Sender("mona", "mona.spf-none.example", listed, ["{name}@{domain}"], ["ann@site.example"])]


def recorded_senders(chance: Random, passed: Path) -> list[Sender]:
    """Return some of the senders whose mail has passed another greylister, and one that was still waiting there."""
    lines = [*passed.read_text("utf-8").splitlines(), "203.0.113.7 waiting@example.net box@example.org"]
    senders = []
    for number, line in enumerate(chance.sample(lines, min(len(lines), 20))):
        client, address, recipient = line.split()
        name = chance.choice([f"mail.former{number}.com", "unknown", None])
        neighbour = re.sub(r"[0-9a-f]+$", "9", client)
        hosts = [(client, name), (client, name), (neighbour, name)]
        recipients = [recipient] * 5 + [recipient.upper(), "ann@site.example"]
        senders.append(Sender(f"former{number}", "former.example", hosts, [address], recipients, is_recorded=True))
    return senders


def _respelled(chance: Random, address: str) -> str:
    """Return the address, or a spelling that is the same sender to some greylisters and another one to others."""
    local, at, domain = address.rpartition("@")
    if not at or chance.random() < 0.5:
        return address
    spellings = (
        re.sub(r"\b[0-9]+\b", "815", local),
        local.upper(),
        f"{local}+news",
        f"{local}+a=b",
        f"prvs=1234abcdef={local}",
        f"PRVS=1234ABCDEF={local}",
        f"prvs={local}=1234abcdef",
        f"prvs=12ab={local}",
        f"btv1==1234abcdef=={local}",
        re.sub(r"(?i)^(srs[01])=\w+", r"\1=4711", local),
    )
    return chance.choice(spellings) + at + chance.choice([domain, domain, domain.upper()])
