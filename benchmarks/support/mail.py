"""The mail of a new site, and its DNS records. `go/stream` makes the same mail from the same file.

The mix is an assumption, not a measurement. Sender domains follow a power law, and two thirds of them have SPF. Of the
clients, 40 % are the domain's own servers, 10 % have IPv6, 30 % have no name and 20 % the name of an access line. Every
other attempt repeats an earlier mail.

The random part is drawn beforehand. Mail number n takes origin n modulo the number of origins, and has n in its sender,
so new triplets never run out. Clients recur, but no greylist allows them for that within an hour.

`throughput/moved_site.py` draws other origins for the same streams.
"""

from array import array
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from random import Random
from string import ascii_lowercase
from sys import intern
from typing import Final, NamedTuple

DELAY: Final = 5
"""The wait of every greylist, in seconds. A mail returns at a random later time, so at any steady rate the same share
of the mail has waited long enough.
"""
DOMAINS: Final = 3_000
RECIPIENTS: Final = 2_000
ORIGINS: Final = 2**17
_TAILS: Final = 1_000
_LETTERS: Final = str.maketrans("0123456789", "ghjklmnpqr")
"""A greylist takes digits for a variable part of one sender."""

Fields = tuple[str, str | None, str, str, None, bool, bool, str]
"""The first fields of a `raftcluster.Mail`, up to `helo`."""


class Origin(NamedTuple):
    """Describes where mail comes from and goes to. Its fields are a line of the file that the streams read."""

    client: str
    name: str
    """The client's host name, or `unknown`."""
    sender: str
    """A `*` in this address stands for a word that each new mail has for itself. Without one, it is always the same."""
    recipient: str
    back: float
    """The place of a returning mail among the earlier ones, from 0 to 1."""


def spell(number: int) -> str:
    """Return a word of letters that stands for this number alone."""
    return str(number).translate(_LETTERS)


def name_of(domain: int) -> str:
    """Return the name of a sender domain."""
    return f"{spell(domain)}-mail.com"


def network_of(domain: int) -> str:
    """Return the first three numbers of the addresses of a domain's own servers."""
    return f"45.{domain // 250}.{domain % 250}"


def draw_origins(seed: int, count: int = ORIGINS) -> Iterator[Origin]:
    """Yield `count` random origins of mail."""
    draw, words = Random(seed), [*map(spell, range(DOMAINS))]
    for _ in range(count):
        domain, kind = int(DOMAINS ** draw.random()) - 1, draw.random()
        a, b, c = draw.choices(range(1, 250), k=3)
        if kind < 0.4:
            client = f"{network_of(domain)}.{c} mail{c % 4}.{words[domain]}-mail.com"
        elif kind < 0.5:
            client = f"2a01:{a:x}:{b:x}::{c:x} mx.{words[domain]}-mail.com"
        else:
            client = f"91.{a}.{b}.{c} " + ("unknown" if kind < 0.8 else f"host-{a}-{b}-{c}.{words[a]}-isp.net")
        recipient = f"{words[draw.randrange(RECIPIENTS)]}@example.test"
        address, name = client.split()
        yield Origin(address, name, f"*@{words[domain]}-mail.com", recipient, draw.random())


def write_origins(file: Path, origins: Iterable[Origin]) -> None:
    """Write the file that the streams read."""
    file.write_text("".join(" ".join(map(str, origin)) + "\n" for origin in origins))


def txt_records() -> Iterator[tuple[str, str]]:
    """Generate the name and the text of each TXT record."""
    yield "spf.bulk-mail.com", "v=spf1 ip4:46.1.0.0/20 ip4:46.2.0.0/20 ip4:46.3.0.0/22 ~all"
    for domain in range(DOMAINS):
        spf = f"v=spf1 ip4:{network_of(domain)}.0/24 include:spf.bulk-mail.com ~all"
        yield name_of(domain), spf if domain % 3 < 2 else "no record"


def sender_word(name: str) -> str:
    """Return the prefix of a caller's sender addresses."""
    return "".join(Random(name).choices(ascii_lowercase, k=4))


class Stream:
    """The endless mail of one caller. If there are many `callers`, each takes its own share of the origins."""

    def __init__(self, file: Path, word: str, caller: int = 0, callers: int = 1) -> None:
        self._origins: list[tuple[str, str | None, str, str, str, str]] = []
        self._backs = array("d")
        with file.open() as lines:
            for client, name, sender, recipient, back in map(str.split, islice(lines, caller, None, callers)):
                helo = intern(name)
                before, _, after = sender.partition("*")
                self._origins.append(
                    (client, None if name == "unknown" else helo, helo, before, intern(after), intern(recipient))
                )
                self._backs.append(float(back))
        self._word = word
        # A number is spelt from two tables, which is faster than to translate it.
        self._heads: list[str] = []
        self._tails = [spell(_TAILS + number)[1:] for number in range(_TAILS)]
        self.sent = 0

    def take(self, count: int) -> list[Fields]:
        """The next attempts. Not thread-safe."""
        origins, backs, size, word = self._origins, self._backs, len(self._backs), self._word
        first, self.sent = self.sent, self.sent + count
        heads, tails = self._heads, self._tails
        heads += map(spell, range(len(heads), self.sent // _TAILS + 1))
        return [
            (
                client,
                name,
                f"{before}{word}{heads[number // _TAILS]}{tails[number % _TAILS]}{after}" if after else before,
                recipient,
                None,
                False,
                False,
                helo,
            )
            for position in range(first, self.sent)
            for new in [position >> 1]
            for number in [int(new * backs[new % size]) if position & 1 else new]
            for client, name, helo, before, after, recipient in [origins[number % size]]
        ]
