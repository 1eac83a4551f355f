"""Compiled SPF records give the results of the evaluator, and need no other answers than it does."""

import asyncio
from collections import Counter
from ipaddress import ip_address
from random import Random

import pytest

from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.dns import spf
from raftcluster.mail.greylist.dns.nameservers import Nameservers
from raftcluster.mail.greylist.dns.resolver import CachingResolver
from raftcluster.mail.greylist.dns.spf_compiler import Compiler
from raftcluster.mail.greylist.dns.wire import DnsAnswer

pytestmark = pytest.mark.slow

NAMES = [f"{each}.example" for each in "abcdef"]
ADDRESSES = {
    4: ["0.0.0.0", "192.0.2.7", "192.0.2.8", "192.0.2.255", "192.0.3.0", "192.9.0.1", "255.255.255.255"],
    6: ["::", "2001:db8::7", "2001:db8::100", "2001:db9::1", ":".join(["ffff"] * 8)],
}
PREFIXES = {4: [0, 12, 13, 23, 24, 24, 29, 30, 32], 6: [0, 31, 32, 64, 120, 121, 128]}
ODD = (
    "ptr exists:N a:%{i}.N include:%{d} exp=N x=y ip4:1.2.3 ip4:1.2.3.4/33 ip4:192.0.02.7 a:x \n"
    " what redirect=N IP4:192.0.2.7"
)
LOW_LIMITS = {"SPF_QUESTIONS": 4, "SPF_NETWORKS": 12, "SPF_TERMS": 9, "SPF_TERM_BYTES": 160, "SPF_MACROS": 0}


class Zone(CachingResolver):
    """Random records in place of a name server."""

    def __init__(self, seed: int) -> None:
        super().__init__(Nameservers(()), on_failure=lambda: None)
        self._seed = seed
        self.asked: list[tuple[str, str]] = []

    async def ask(self, name: str, kind: str) -> DnsAnswer | None:
        self.asked.append((name, kind))
        draw = Random(f"{self._seed} {name} {kind}")
        if draw.random() < 0.03:
            return None
        if kind == "TXT":
            return DnsAnswer([*(record(draw) for _ in range(draw.choice([1] * 20 + [0, 2]))), "v=spf10"], 60)
        values = {"A": ADDRESSES[4], "AAAA": ADDRESSES[6]}.get(kind, [*NAMES, "", "A.Example"])
        return DnsAnswer(draw.choices(values, k=draw.choice([0, 1, 1, 2, 2, 3, 11])), 60)


def record(draw: Random) -> str:
    terms = [term(draw) for _ in range(draw.randrange(7))]
    end = draw.choice(["-all", "-all", "~all", "?all", "+all", "", f"redirect={draw.choice(NAMES)}"])
    return " ".join(["v=spf1", *terms, end])


def term(draw: Random) -> str:
    name, version = draw.choice([*NAMES, "B.example."]), draw.choice([4, 4, 6])
    prefix = draw.choice(["", f"/{draw.choice(PREFIXES[version])}"])
    widths = prefix and ("/" if version == 6 else "") + prefix
    terms = {
        f"ip{version}:{draw.choice(ADDRESSES[version])}{prefix}": 12,
        f"include:{name}": 5,
        f"{draw.choice(['a', 'mx'])}{draw.choice(['', f':{name}'])}{widths}": 5,
        draw.choice(ODD.split(" ")).replace("N", name): 1,
    }
    return draw.choice([""] * 12 + list("+-~?")) + draw.choices(list(terms), list(terms.values()))[0]


async def compare(seed: int, results: Counter[str]) -> None:
    version = (4, 6)[seed % 2]
    clients = [ip_address(each) for each in ADDRESSES[version]]
    client, zone, alone = Random(seed).choice(clients), Zone(seed), Zone(seed)
    first = await Compiler(zone, client).compile(NAMES[0])
    await spf.evaluate(alone, client, f"x@{NAMES[0]}", "", 60)
    assert zone.asked == alone.asked[: len(zone.asked)], f"seed {seed}"
    assert first.is_complete or first.result(client.packed), f"seed {seed}"
    for client in clients:
        expected = await spf.evaluate(zone, client, f"x@{NAMES[0]}", "", 60)
        own = (await Compiler(zone, client).compile(NAMES[0])).result(client.packed)
        assert {own, first.result(client.packed)} <= {expected, None}, f"seed {seed}, client {client}"
        results["evaluated" if own is None else own.named_as or own.result] += 1


@pytest.mark.parametrize("limit", ["", *LOW_LIMITS])
def test_compiled_and_interpreted_spf_records_give_the_same_results(
    limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if limit:
        monkeypatch.setattr(limits if hasattr(limits, limit) else spf, limit, LOW_LIMITS[limit])
    results: Counter[str] = Counter()
    with asyncio.Runner() as runner:
        for seed in range(60 if limit else 300):
            runner.run(compare(seed, results))
    assert 0 < results["evaluated"] < results.total() * (0.8 if limit else 0.4)
    assert limit or {"host", "range", "pass", "fail", "softfail", "neutral", "none"} < set(results)
