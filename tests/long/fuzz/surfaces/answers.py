"""The DNS answers of a sender's domain: any bytes, and SPF records with all that they lead to.

No answer may cost much work.
"""

import asyncio
import struct
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final

from raftcluster.mail.greylist.dns import spf, wire
from raftcluster.mail.greylist.dns.nameservers import Nameservers
from raftcluster.mail.greylist.dns.resolver import CachingResolver
from raftcluster.mail.greylist.dns.spf_compiler import Compiler
from tests.long.fuzz import bounds
from tests.long.fuzz.source import Source

TERMS: Final = (
    *(
        "a:N.x.example mx:N.x.example mx/N ptr exists:%{p}.N.example include:N.x.example redirect=N.x.example "
        "exp=x.example"
    ).split(),
    *"ip4:10.0.0.N ip6:2001:db9::N/127 ip4:192.0.2.7/N -ip4:N x=N ?all a:%{H}%{h}%{S}%{lr-}.example".split(),
    "a:" + "%{H}" * spf.SPF_MACROS,
    "a:x." + "a" * 240 + "-N",
    "a:" + "a." * 120 + "xN",
)
LONG_NAME: Final = b"\1a" * 110 + b"\1x\7example\0"
RESULTS: Final = ("pass", "fail", "softfail", "neutral", "none", "permerror", "temperror")


def seeds() -> Iterable[bytes]:
    for number in range(len(TERMS)):
        for times, records in (1, 255), (9, 9), (255, 1):
            yield bytes([number % 2, records, number % 3, 0, 0, number, times])
    yield b"\0\0\0\1" + b"\xc0\x0c" * 9
    yield bytes.fromhex("0132ff0200003101")  # Many terms `a:`, each with 51 addresses.
    yield bytes.fromhex("a4fefffefff900ff00")  # Long macros, and answers of 255 records.


class Domain(CachingResolver):
    """A name server that has the same records for every name."""

    def __init__(self, source: Source) -> None:
        super().__init__(Nameservers(()), on_failure=lambda: None)
        count, name = source.byte() + 1, source.choice((b"\1x\7example\0", LONG_NAME, b"\xc0\x0c"))
        self._damage = source.take(40) if source.flag() else b""
        terms = ["v=spf1"]
        for _ in range(1 + source.below(4)):
            term = source.choice(TERMS)
            terms += [term.replace("N", str(each + 1)) for each in range(source.byte() + 1)]
        record = " ".join(terms).encode()[:60_000]
        strings = [record[at : at + 255] for at in range(0, len(record), 255)]
        names = [b"\2%02x" % each + name for each in range(count)]
        records = {
            "TXT": [b"".join(len(each).to_bytes() + each for each in strings), *[b"\1a"] * (count - 1)],
            "A": [(2**24 + each).to_bytes(4) for each in range(count)],
            "AAAA": [(2**125 + each).to_bytes(16) for each in range(count)],
            "MX": [b"\0\0" + each for each in names],
            "PTR": names,
        }
        self._answers = {kind: (len(each), _section(kind, each)) for kind, each in records.items()}

    async def ask(self, name: str, kind: str) -> wire.DnsAnswer | None:
        try:
            question = wire.to_question(b"id", name, kind)
        except ValueError:
            return wire.DnsAnswer([], 60)
        count, section = self._answers[kind]
        head = b"id" + struct.pack(">HHHHH", 0x8180, 1, count, 0, 0) + question[12:-11]
        return wire.to_answer(question, head + self._damage + section)


def _section(kind: str, records: list[bytes]) -> bytes:
    head = struct.pack(">HHHI", 0xC00C, wire.KINDS[kind], 1, 60)
    return b"".join([head + len(data).to_bytes(2) + data for data in records])[:65_000]


def run(data: bytes) -> None:
    source = Source(data)
    client = ip_address(source.choice(("192.0.2.7", "2001:db8::7")))
    domain = Domain(source)

    def evaluate(_: bytes) -> None:
        compiler = Compiler(domain, client)
        compiled = runner.run(compiler.compile("x.example"))
        found = runner.run(spf.evaluate(compiler, client, "a-" * 31 + "a@x.example", "+." * 126 + "a", 60))
        assert found.result in RESULTS
        assert compiled.result(client.packed) in (found, None)

    with asyncio.Runner() as runner:
        bounds.counted(evaluate, data, bounds.SPF_CALLS)
