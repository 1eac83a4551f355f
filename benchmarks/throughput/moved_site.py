"""A site that has moved in from postgrey: the database that postgrey has left, and the mail that arrives now.

The mix is an assumption, not a measurement. `_KINDS` has the shares of the kinds of mail. The origins have the form of
those in `benchmarks.support.mail`, so every other attempt repeats an earlier mail here, too.
"""

import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from benchmarks.support import mail
from benchmarks.support.mail import DOMAINS, RECIPIENTS, spell

PASSED_TRIPLETS: Final = 30_000
WAITING_TRIPLETS: Final = 10_000
"""Their senders have not come back, and never do."""
ALLOWED_CLIENTS: Final = 500
_DAY_SECONDS: Final = 86_400
_PROVIDERS: Final = (
    "209.85.128.{host} mail-wm1-f{host}.google.com *@gmail.com",
    "40.107.20.{host} mail-db8eur05on{host}.outbound.protection.outlook.com *@outlook.com",
    "54.240.8.{host} a8-{host}.smtp-out.amazonses.com 0100{token}-*-000000@amazonses.com",
)
"""Both Debian's whitelist for postgrey and raftcluster's built-in exemptions have these clients."""
_WHITELISTED: Final = (
    "82.195.75.{host} bendel.debian.org bounce-*@lists.debian.org",
    "193.252.22.{host} smtp{host}.orange.fr *@orange.fr",
    "205.201.128.{host} mail{host}.atl11.rsgsv.net bounce-mc.us1_{number}-*@mail.rsgsv.net",
)
"""Only the whitelist has these clients: by a domain, by a regular expression, and by a network."""


class _SenderForm(NamedTuple):
    """The local part of a sender's addresses. `{name}` stays the same, and the other fields change with each mail."""

    sent: str
    stored: str
    """The form in postgrey's key."""


_PLAIN: Final = _SenderForm("{name}", "{name}")
_CHANGING: Final = (
    _SenderForm("bounce-{number}-{name}=example.test", "bounce-#-{name}=example.test"),  # VERP of a mailing list
    _SenderForm("{name}+{number}-{token}", "{name}"),  # bulk mail
    _SenderForm("prvs={token}={name}", "{name}"),  # BATV
    _SenderForm("SRS0={token:.4}=T7=far.example={name}", "srs0=hq2x=t2=far.example={name}"),  # a forwarder
)
_NUMBERED: Final = _SenderForm("{number}", "#")
"""raftcluster takes such a number for a mailbox, so it finds postgrey's record only as an inherited one."""
_NEW_FORMS: Final = (*[_PLAIN] * 4, *_CHANGING)
_KNOWN_FORMS: Final = (*[_PLAIN] * 5, *_CHANGING, _NUMBERED)

_FILL: Final = """
use BerkeleyDB;
my $flags = DB_CREATE | DB_INIT_TXN | DB_INIT_MPOOL | DB_INIT_LOG;
my $environment = BerkeleyDB::Env->new(-Home => ".", -Flags => $flags, -SetFlags => DB_AUTO_COMMIT | DB_TXN_NOSYNC)
    or die $BerkeleyDB::Error;
my %files;
while (<STDIN>) {
    my ($name, $key, $value) = split;
    $files{$name} //= BerkeleyDB::Btree->new(-Filename => $name, -Flags => DB_CREATE, -Env => $environment)
        or die $BerkeleyDB::Error;
    $files{$name}->db_put($key, $value) == 0 or die $BerkeleyDB::Error;
}
$environment->txn_checkpoint(0, 0) == 0 or die $BerkeleyDB::Error;
"""
"""This Perl program stores lines of file, key and value, with the module and the flags that postgrey uses."""


class _Triplet(NamedTuple):
    """A triplet in postgrey's database."""

    network: str
    """The first three numbers of the client's address."""
    domain: str
    form: _SenderForm
    name: str
    recipient: str


def _triplet(number: int) -> _Triplet:
    domain = number % DOMAINS
    return _Triplet(
        network=mail.network_of(domain),
        domain=f"{spell(domain)}-mail.com",
        form=_KNOWN_FORMS[number // DOMAINS % len(_KNOWN_FORMS)],
        name=f"user.{spell(number)}",
        recipient=f"{spell(number % RECIPIENTS)}@example.test",
    )


def _allowed_client(number: int) -> str:
    return f"47.{number // 250}.{number % 250}.25"


def database_rows() -> Iterator[tuple[str, str, str]]:
    """Yield the file, the key and the value of each row that postgrey has after a month. They are always the same."""
    draw = Random(1)
    now = int(time.time())
    for number in range(PASSED_TRIPLETS + WAITING_TRIPLETS):
        network, domain, form, name, recipient = _triplet(number)
        has_passed = number < PASSED_TRIPLETS
        last = now - draw.randrange(30 * _DAY_SECONDS if has_passed else _DAY_SECONDS)
        first = last - 600 if has_passed else last
        yield "postgrey.db", f"{network}.0/{form.stored.format(name=name)}@{domain}/{recipient}", f"{first},{last}"
    for number in range(ALLOWED_CLIENTS):
        last = now - draw.randrange(_DAY_SECONDS)
        yield "postgrey_clients.db", _allowed_client(number), f"{draw.randint(5, 100)},{last}"


def write_database(directory: Path) -> None:
    """Make postgrey's Berkeley DB in a directory. This needs the Perl module that Debian's postgrey brings."""
    rows = "".join(f"{file} {key} {value}\n" for file, key, value in database_rows())
    subprocess.run(["perl", "-e", _FILL], input=rows, text=True, cwd=directory, check=True)


def _filled(pattern: str, draw: Random, name: str = "*") -> str:
    """Return a pattern with the parts that change with each mail. The name `*` makes the sender a new one."""
    token = f"{draw.getrandbits(40):010x}"
    return pattern.format(name=name, host=draw.randrange(1, 250), number=draw.randrange(10**6), token=token)


def _from_provider(draw: Random, new: mail.Origin) -> mail.Origin:
    client, name, sender = _filled(draw.choice(_PROVIDERS), draw).split()
    return new._replace(client=client, name=name, sender=sender)


def _from_whitelisted_client(draw: Random, new: mail.Origin) -> mail.Origin:
    client, name, sender = _filled(draw.choice(_WHITELISTED), draw).split()
    return new._replace(client=client, name=name, sender=sender)


def _from_allowed_client(draw: Random, new: mail.Origin) -> mail.Origin:
    number = draw.randrange(ALLOWED_CLIENTS)
    origin = _from_stranger(draw, new)
    return origin._replace(client=_allowed_client(number), name=f"out.{spell(number)}-hosting.net")


def _from_known_sender(draw: Random, new: mail.Origin) -> mail.Origin:
    network, domain, form, name, recipient = _triplet(draw.randrange(PASSED_TRIPLETS))
    host = draw.randrange(1, 250)
    sender = f"{_filled(form.sent, draw, name)}@{domain}"
    return mail.Origin(f"{network}.{host}", f"mail{host % 4}.{domain}", sender, recipient, new.back)


def _from_stranger(draw: Random, new: mail.Origin) -> mail.Origin:
    return new._replace(sender=new.sender.replace("*", _filled(draw.choice(_NEW_FORMS).sent, draw)))


_KINDS: Final[dict[Callable[[Random, mail.Origin], mail.Origin], int]] = {
    _from_provider: 15,
    _from_whitelisted_client: 5,
    _from_allowed_client: 10,
    _from_known_sender: 20,
    _from_stranger: 50,
}
"""Each function turns an origin of a new site into one of its kind. The numbers are percentages of the mail."""


def draw_origins(seed: int, count: int = mail.ORIGINS) -> Iterator[mail.Origin]:
    """Yield `count` random origins of the site's mail."""
    draw = Random(f"moved {seed}")
    kinds = draw.choices(list(_KINDS), list(_KINDS.values()), k=count)
    for kind, new in zip(kinds, mail.draw_origins(seed, count), strict=True):
        yield kind(draw, new)


def origins_file(of_new_site: Path) -> Path:
    """Return the file for this site's origins, which lies beside that of a new site."""
    return of_new_site.with_suffix(".moved")
