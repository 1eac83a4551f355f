"""Seeded mail, and the commands for it, printed line by line: `python -m tests.native.mails SEED ROUNDS`.

The output must be that of release 1.0, under which this module runs, too.
"""

import sys
from random import Random
from types import SimpleNamespace

from raftcluster import Rejected
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.request import Findings
from raftcluster.mail.greylist.stages.batch import MailBatch
from raftcluster.mail.greylist.stages.stage1_screen import valid_recipient
from raftcluster.mail.greylist.stages.stage2_pack import Packer
from tests.native.settings import SETTINGS

WORDS = ["a", "F", "z", "beef", "mailer", "notification", "xyzzt", "srs0", "prvs", "1", "234", "56789"]
USUAL = {
    "client_name": [
        None,
        "",
        "unknown",
        "mx1.example.com",
        "Out2.Example.com.",
        "dsl-1-2.example.net",
        "h7-9.example.net",
        # These differ only in their digits. Some have a pool, a list entry, or the client's address in them.
        *("host-1-2-3.example.net", "host-7-0-9.example.net", "host-7-0-9.example.com", "mail-1-2-3.example.net"),
        *("mail-7-0-9.example.net", "a1b7-9.example.net", "a1b2-3.example.net", "1-2-3.net", "7-0-9.net"),
        *("mail-a.google.com", "MAIL-B.Google.Com", "google.com", ".google.com", "example.", "mx1.exampleXcom", "a..b"),
        *("2000.hu", "1234.hu", "xn--1234a5b6.example.net"),
    ],
    "recipient": ["box@example.org", "Eve+shop@example.org.", "b@bücher.example", b"prvs=1234abcdef=b@xn--a.example"],
    "instance": [None, "", "1a2b.3c.0"],
    "helo": ["", "MX.example.com", b"[192.0.2.7]"],
}
SENDERS = [
    *("", "<>", "anna@example.com", "root", "@", "+a@b", "a@b@c.", "a+b@c=d", "a+b=c@d=e@f", "a@xn--bcher-kva.example"),
    *("prvs=0123456789=anna@example.com", "PRVS=anna=0812cafe34@example.com", "SRS0+h=t=d.example=u@f.example"),
    *("srs1+h=f==h=t=d=u@g", "b-0100018f-2a7b-3c4d-1a2b-3c4d1a2b3c4d@a1b2c3d4e5.mail.example.com", "a=b.example__x1@c"),
    *("Anna+x@Example.COM.", b"anna@example.com", "a@bücher.example", "b-4711@mx.helped.example", "a@example.com\1"),
    *("a\n@b", "\udcff@b", "\ud800", "𝕒" * 255, "\1" * 255, "a@" + "\ufdfa\ufdfa\ufdfa." * 62, "a" * 253 + "@b"),
]
ODD = {
    "client": [
        "",
        "192.0.2.07",
        "1.2.3",
        "1.2.3.256",
        "1.2.3.4.5",
        "1.2.3.4\0",
        "٣.2.3.4",
        "::" * 200,
        None,
        b"1.2.3.4",
    ],
    "client_name": ["mail-a.google.com", "ü.example", "x" * 300, 5, [], b"mx.example.com"],
    "sender": ["a" * 7_000, None, 1, bytearray(b"a@b")],
    "recipient": [
        "",
        "postmaster@example.org",
        "𝕒" * 255,
        "\1" * 255,
        "a@" + "\ufdfa\ufdfa\ufdfa." * 62,
        "b" * 256,
        1,
        [],
    ],
    "instance": ["\ud800", "i" * 300, 7],
    "authenticated": [True, 0],
    "spf_pass": [True, None],
    "pool": ["example.com"],
}


def draw_sender(chance: Random) -> str | bytes:
    def part(signs: list[str]) -> str:
        ends = [*chance.choices(signs, k=chance.choice([0, 1, 1, 2, 5])), ""]
        return "".join("".join(chance.choices(WORDS, k=chance.randrange(5))) + end for end in ends)

    if chance.random() < 0.2:
        return chance.choice(SENDERS)
    sender = f"{part([*'---..__++#===@ ', '-#-'])}@{part([*'......--='])}"[:255]
    return sender.encode() if chance.random() < 0.1 else sender


def draw_mail(chance: Random) -> Mail:
    four = ".".join([chance.choice(["192.0", "100.10", "0.255"]), *chance.choices(["0", "7", "9", "19", "255"], k=2)])
    six = ":".join(chance.choices(["0", "0", "10", "2a01", "00fF"], k=8))
    client = chance.choice(
        [four] * 5 + [six, six, f"::ffff:{four}", f"2001:DB8::{chance.randrange(2)}:7", "fe80::1%lo"]
    )
    return Mail(client, sender=draw_sender(chance), **{name: chance.choice(each) for name, each in USUAL.items()})


def draw_settings(chance: Random) -> SettingsRevision:
    changes = {name: chance.choice(values) for name, values in SETTINGS.items() if chance.random() < 0.2}
    current = SettingsRevision(chance.getrandbits(40), changes)
    current.has_aliases = chance.random() < 0.9
    widths = [(four, six) for four in (1, 16, 24, 32) for six in (48, 64, 128)]
    current.former_widths = tuple(chance.sample(widths, chance.choice([0, 0, 1, 2, 5])))
    return current


def draw_odd_mails(chance: Random) -> list[Mail]:
    return [draw_mail(chance)._replace(**{name: each}) for name, values in ODD.items() for each in values]


def draw_findings(chance: Random) -> Findings:
    return Findings(
        pool=chance.choice(["", "", "example.com"]),
        must_wait=chance.random() < 0.2,
        request_id=chance.choice([None, None, chance.randbytes(16)]),
        is_repetition=chance.random() < 0.2,
        is_vouched=chance.random() < 0.2,
        is_authentic=chance.random() < 0.2,
        is_spf_open=chance.random() < 0.5,
    )


def is_valid(mail: Mail) -> bool:
    try:
        valid_recipient(mail)
    except Rejected:
        return False
    return True


def print_commands(chance: Random) -> None:
    mails = [*(draw_mail(chance) for _ in range(250)), *filter(is_valid, draw_odd_mails(chance))]
    batch = MailBatch(draw_settings(chance), range(len(mails)), mails, [draw_findings(chance) for _ in mails])
    has_allowed = chance.random() < 0.5
    allowed = SimpleNamespace(keys=has_allowed, allow=lambda network: has_allowed and b"7" in network)
    packer = Packer("node-1", allowed, SimpleNamespace(keys=lambda *_: []))
    packer.pack(batch)
    for at, packed in enumerate(zip(batch.commands, batch.request_ids, strict=True)):
        request = packer.request_at(batch, at)
        assert (request.command, request.request_id) == packed
        parts = request.key, request.aliases, request.triplet, request.network, request.hinted, request.is_access_line
        print(ascii((mails[at], *packed, *parts, request.networks(), request.name)))


if __name__ == "__main__":
    seed, rounds = map(int, sys.argv[1:])
    chance = Random(seed)
    for _ in range(rounds):
        print_commands(chance)
