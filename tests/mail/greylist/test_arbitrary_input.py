"""Any input from a mail server gets a verdict, with bounded work for any address, HELO or DNS answer."""

import asyncio
from ipaddress import ip_address
from typing import Any

import dns.message
import dns.rrset
import pytest
import spftrace
from hypothesis import example, given
from hypothesis import strategies as st

from raftcluster.mail.greylist.dns import spf, wire
from tests.long.fuzz.surfaces import answers, envelope

pytestmark = pytest.mark.slow

VALUES = st.lists(
    st.tuples(st.sampled_from(envelope.PIECES) | st.binary(max_size=8), st.sampled_from([1, 2, 60, 9_000])), max_size=4
).map(lambda parts: b"".join(piece * times for piece, times in parts).replace(b"\n", b"")[: envelope.VALUE_BYTES])
NAMES = st.lists(st.sampled_from(["a.", "shop.", "example.", "x" * 60 + "."]), min_size=1, max_size=4).map("".join)
RECORDS = {
    "A": st.ip_addresses(v=4).map(str),
    "AAAA": st.ip_addresses(v=6).map(str),
    "MX": NAMES.map("10 {}".format),
    "PTR": NAMES,
    "TXT": st.lists(st.text("v=spf1 a", max_size=255).map('"{}"'.format), min_size=1, max_size=3).map(" ".join),
}
NETWORKS = st.builds(
    "{}{}{}".format,
    st.sampled_from(["", "-", "~"]),
    st.sampled_from(
        (
            "ip4:192.0.2.7 IP4:192.0.3.0 ip4:192.0.02.7 ip4:1.2.3 ip6:2001:DB8:: "
            "ip6:::ffff:192.0.2.7 ip6:1::2::3 ip6:192.0.2.7 a"
        ).split()
    ),
    st.sampled_from(["", "", "/0", "/16", "/24", "/024", "/32", "/33", "/128", "/129", "/", "//64"]),
)


@given(*map(st.sampled_from, (envelope.SETTINGS, envelope.CLIENTS, envelope.NAMES)), VALUES, VALUES, VALUES)
@example(envelope.SETTINGS[-1], b"192.0.2.7", b"", b"1." * 120 + b"@b", b"1." * 120 + b"@b", b"")
def test_fuzzed_envelopes_are_greylisted_within_resource_limits(
    settings: dict, client: bytes, name: bytes, sender: bytes, recipient: bytes, helo: bytes
) -> None:
    envelope.greylisted(settings, client, name, sender, recipient, helo)


@pytest.mark.parametrize(
    "domain", ["\ufdfa\ufdfa\ufdfa." * 62, ".".join([envelope.IDEOGRAPHS.replace(".", "")] * 4)], ids=len
)
def test_domain_that_expands_under_idna_is_greylisted(domain: str) -> None:
    address = f"a@{domain}".encode()
    envelope.greylisted({}, b"192.0.2.7", b"mx.example.net", address, address, b"")


@given(st.binary(min_size=7, max_size=60))
def test_fuzzed_dns_responses_cannot_cause_unbounded_work(data: bytes) -> None:
    answers.run(data)


@given(st.data(), st.sampled_from(sorted(RECORDS)), NAMES, st.integers(0, 3_600))
def test_dns_parser_reads_answers_encoded_by_dnspython(data: st.DataObject, kind: str, alias: str, ttl: int) -> None:
    question = wire.to_question(b"id", "shop.example", kind)
    response = dns.message.make_response(dns.message.from_wire(question))
    records = dns.rrset.from_text(alias, 3_600, "IN", kind, *data.draw(st.lists(RECORDS[kind], min_size=1, max_size=9)))
    response.answer += [dns.rrset.from_text("shop.example.", ttl, "IN", "CNAME", alias), records]
    texts = [
        b"".join(each.strings).decode() if kind == "TXT" else each.to_text().split()[-1].rstrip(".") for each in records
    ]
    response.use_edns(False)
    message = response.to_wire(want_shuffle=False)
    assert wire.to_answer(question, message) == (texts, ttl)
    assert wire.to_answer(question, message[: data.draw(st.integers(0, len(message) - 1))]) is None
    assert wire.to_answer(wire.to_question(b"no", "shop.example", kind), message) is None
    assert wire.to_answer(wire.to_question(b"id", "shop.elpmaxe", kind), message) is None


@given(
    st.lists(NETWORKS, max_size=5), st.sampled_from(["192.0.2.7", "192.0.3.9", "10.0.0.1", "2001:db8::", "2001:db8::7"])
)
def test_optimized_spf_check_agrees_with_a_full_evaluation(terms: list[str], client: str) -> None:
    zone = [("TXT", " ".join(["v=spf1", *terms])), ("AAAA", "3001::1"), ("AAAA", "2001:db8::1")]
    zone += [("A", each) for each in ("203.0.113.1", "192.0.2.1", "192.0.2.7")]

    class Resolver:
        async def query(self, name: str, kind: str) -> list[str]:
            return [text for each, text in zone if each == kind]

    resolver: Any = Resolver()
    whole = spftrace.Evaluator(spftrace.ZoneResolver({"x.example": zone})).evaluate(client, "a@x.example")
    assert (
        asyncio.run(spf.evaluate(resolver, ip_address(client), "a@x.example", "", 60)).result
        == asyncio.run(whole).result
    )
