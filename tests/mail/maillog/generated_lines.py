"""Generates lines of the mail log with odd texts, addresses and damage, and exports them.

To see how two versions differ, run `python generated_lines.py SEED COUNT` with each on the PYTHONPATH, and compare.
"""

import json
import sys
from collections.abc import Iterator
from random import Random
from typing import Final

from raftcluster.mail.maillog.entry import parse
from raftcluster.mail.maillog.formats import KINDS, Device, syslog_message

_PIECES: Final = (
    *'=\\|\r\n\t\0\x1b\x7f "]%{}<>?\xa0\xfc\u2028\u4f60\U0001f600\ud800\udcff',
    *("anna", "@example.net", " act=Passed", "%s", "{0}", "\\n", "0"),
)
"""Each of these characters is printable in all versions of Unicode, or in none."""
_LENGTHS: Final = (15, 25, 62, 63, 64, 99, 100, 101, 249, 250, 251, 333, 500, 999, 1_000, 1_001)
"""The lengths are near the limits of values, in characters of one to four bytes."""
_TEXTS: Final = ("helo", "sender", "recipient", "reason", "source", "client_name", "instance", "message_id", "subject")
_NUMBERS: Final = (0, 1, 180, -5, 2**31 - 1, 2**31, 2**32 + 3, 10**20)
_TIMES: Final = (0, 1, 0.0005, 0.0015, 1.9999996, 1_790_000_000, 253_402_300_799.5, 253_402_300_800, -1.0)
_ANY_VALUES: Final = (None, True, 0, -1, 1.5, "", "text", [], {}, float("nan"), float("inf"))


def _text(draw: Random, long_share: float) -> str:
    if draw.random() < long_share:
        length = draw.choice(_LENGTHS)
        return ("".join(draw.choices(_PIECES, k=draw.randint(1, 3))) * length)[:length]
    if draw.random() < 0.5:
        return draw.choice(("", "new", "policy", "mx.example.net", "anna@example.net"))
    return "".join(draw.choices(_PIECES, k=draw.randint(1, 6)))


def _ipv4(draw: Random) -> str:
    octets = [draw.choice((0, 9, 10, 99, 100, 255, draw.randrange(256))) for _ in range(4)]
    return ".".join(map(str, octets))


def _ipv6(draw: Random) -> str:
    """Return an address with runs of zeros, in one of the spellings of RFC 4291."""
    numbers = [draw.choice((0, 0, 0, 1, 0xFFFF, draw.randrange(0x10000))) for _ in range(8)]
    if draw.random() < 0.3:
        numbers[:6] = [0, 0, 0, 0, 0, draw.choice((0, 0xFFFF))]
    groups = [format(number, draw.choice(("x", "X", "04x"))) for number in numbers]
    if draw.random() < 0.3:
        groups[6:] = [_ipv4(draw)]
    if draw.random() < 0.4:
        return ":".join(groups)
    start = draw.randint(0, len(groups))
    end = draw.randint(start, len(groups))
    return f"{':'.join(groups[:start])}::{':'.join(groups[end:])}"


def _client(draw: Random, long_share: float) -> str:
    client = draw.choice((_ipv4(draw), _ipv6(draw), _ipv6(draw), _text(draw, long_share)))
    if draw.random() < 0.3:
        place = draw.choice((0, len(client), draw.randint(0, len(client))))
        stray = draw.choice(("", "0", "6", ":", ".", " ", "\n", "\0", "%", "%eth0", "/24", "0x", "\u0663", "\ud800"))
        client = client[:place] + stray + client[place + draw.randint(0, 1) :]
    return client


def _line(draw: Random) -> bytes:
    long_share = draw.choice((0, 0, 0.1, 1))
    category, action = draw.choice([*KINDS, (_text(draw, long_share), _text(draw, long_share))])
    optional: dict[str, object] = {name: _text(draw, long_share) for name in _TEXTS}
    optional |= {name: draw.choice(_NUMBERS) for name in ("seconds_left", "lost", "delayed_seconds")}
    optional |= {"degraded": draw.random() < 0.5, "field_of_a_later_version": draw.choice(_ANY_VALUES)}
    present_share = draw.choice((0.1, 0.5, 1))
    record: dict[str, object] = {
        "sequence": draw.choice(_NUMBERS),
        "time": draw.choice(_TIMES) if draw.random() < 0.2 else 2e9 * draw.random(),
        "action": action,
        "category": category,
        "client": _client(draw, long_share),
        **{name: value for name, value in optional.items() if draw.random() < present_share},
    }
    if draw.random() < 0.05:
        record[draw.choice(list(record))] = draw.choice(_ANY_VALUES)
    if draw.random() < 0.05:
        del record[draw.choice(list(record))]
    line = json.dumps(record, separators=(",", ":"), ensure_ascii=draw.random() < 0.9).encode("utf-8", "surrogatepass")
    if draw.random() < 0.05:
        place = draw.choice((len(line), draw.randint(len('{"sequence":'), len(line))))
        line = line[:place] + draw.choice((b"", b" ", b"\r", b"\f", b"\0", b"\xff", b"}", line))
    return line + b"\n"


def exported(seed: int, count: int) -> Iterator[bytes]:
    """Yield the syslog message for each of `count` generated lines, or a mark if the line is malformed."""
    draw = Random(seed)
    devices = [Device(*(_text(draw, long_share=0.2) for _ in Device._fields)) for _ in range(20)]
    for _ in range(count):
        device = draw.choice(devices)
        as_postgrey = draw.random() < 0.1
        entry = parse(_line(draw))
        yield b"malformed" if entry is None else syslog_message(entry, device, 4711, as_postgrey=as_postgrey)


if __name__ == "__main__":
    for message in exported(int(sys.argv[1]), int(sys.argv[2])):
        print(message)
