"""A sender's HELO and addresses, as a mail server hands them on: each mail is deferred at first, for little work."""

from collections.abc import Iterable
from typing import Final

from raftcluster.mail.greylist.envelope.client_names import pool_of
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.policy import protocol
from raftcluster.mail.policy.protocol import Parser, response, to_action, to_mail
from tests.long.fuzz import bounds
from tests.long.fuzz.source import Source
from tests.support.builders import make_greylist
from tests.support.local_host import LocalHost

VALUE_BYTES: Final = protocol.POLICY_LINE_BYTES - len("helo_name=")
CLIENTS: Final = (b"192.0.2.7", b"2001:db8::7", b"::ffff:192.0.2.7", b"fe80::1%eth0", b"unknown")
NAMES: Final = (b"mx.example.net", b"", b"unknown", b"dsl-7.isp.example", b"1." * 120 + b"example", b"a" * 250 + b".b")
IDEOGRAPHS: Final = ".".join("".join(chr(0x4E00 + 99 * label + each) for each in range(31)) for label in range(2))
PIECES: Final = (
    *b'a 1 1. a. @ . = + - # " % \\ \x01 \x00 \r \xff prvs=a= prvs= srs0= =a_ xn--a. 1a2b3c4d- bounce-'.split(b" "),
    *(each.encode() for each in ("\ufdfa\ufdfa\ufdfa.", "\u0301", "ü.", IDEOGRAPHS, IDEOGRAPHS.replace(".", "") + ".")),
)
SETTINGS: Final = (
    {"text": "ask %r in %s s"},
    {"privacy": True},
    {"inherited": "postgrey/24/64/9999999999 sqlgrey/24/64/9999999999 rspamd/19/64/9999999999"},
)

pool_of("firm.co.uk", "")  # Loads the lists of suffixes, which is no cost of an input.


def seeds() -> Iterable[bytes]:
    """Each piece in both addresses: as often as fits in the local part, and 4 times in the domain."""
    for number in range(len(PIECES)):
        address = bytes([2, number, 255, PIECES.index(b"@"), 0, number, 1])
        yield bytes([number % 3, number % 5, 0]) + address * 2 + bytes([0, number, 255])


def text(source: Source) -> bytes:
    """A few pieces, each repeated."""
    value = b""
    for _ in range(1 + source.below(6)):
        number = source.byte()
        piece = PIECES[number % len(PIECES)] if number < 200 else source.take(number - 199).replace(b"\n", b"")
        value += (piece * (1 + source.byte()) ** 2)[: VALUE_BYTES * 3 // 8]
    return value[:VALUE_BYTES]


def run(data: bytes) -> None:
    source = Source(data)
    settings, client, name = source.choice(SETTINGS), source.choice(CLIENTS), source.choice(NAMES)
    greylisted(settings, client, name, text(source), text(source), text(source))


def greylisted(settings: dict, client: bytes, name: bytes, sender: bytes, recipient: bytes, helo: bytes) -> None:
    """Raise unless the mail is deferred, within `MAIL_CALLS`."""
    greylist = make_greylist(LocalHost([GreylistMachine(), ListsMachine()]))
    greylist.configure({"exempt_roles": False, **settings})
    greylist.lists.add("allow", "sender", r"/^nobody\d+@partner\.example$/")
    greylist.check(client="198.51.100.1", sender="a@b", recipient="c@d")
    verdicts: list[Verdict | None] = []

    def answer(request: bytes) -> None:
        parser = Parser()
        parser.feed(request)
        mail = to_mail(parser.next() or {})
        assert mail is not None
        fields = {each: getattr(mail, each) for each in ("client", "client_name", "sender", "recipient", "helo")}
        greylist.submit(lambda verdict, _: verdicts.append(verdict), **fields)

    lines = b"client_address=%s\nclient_name=%s\nsender=%s\nrecipient=%s\nhelo_name=%s\n\n"
    values = client, name, sender, recipient if recipient.strip(b"\r") else b"a", helo
    bounds.counted(answer, b"request=smtpd_access_policy\nprotocol_state=RCPT\n" + lines % values, bounds.MAIL_CALLS)
    (verdict,) = verdicts
    assert verdict is not None
    assert verdict.reason == "new"
    assert response(to_action(verdict)).startswith(b"action=DEFER_IF_PERMIT 4.2.0 ")
