"""A request that arrives in one read is parsed as the `Parser` would parse it."""

from collections import Counter
from random import Random

import pytest

from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.policy import protocol
from raftcluster.mail.policy.protocol import Parser, WholeRequestParser, to_mail
from tests.support.helpers import SEED

REQUEST = {
    "request": "smtpd_access_policy",
    "protocol_state": "RCPT",
    "client_address": "192.0.2.7",
    "client_name": "mx.example.com",
    "reverse_client_name": "other.example.com",
    "helo_name": "mx",
    "sender": "a=b@example.com",
    "recipient": "b@bücher.example",
    "recipient_count": "0",
    "instance": "1.2",
    "sasl_username": "",
    "policy_context": "",
}
VALUES = ["", "DATA", "outgoing", "unknown", "2001:db8::1", "\\xff", "\udcff", "\udcc3", "ü", "\0"]
SCRAPS = [b"a", b"=", b"\n", b"\r", b"\0", b"\xc3", b"\xbc", b"x=y\n", b"sender", b"sender=\n"]


def request(chance, is_in_order):
    """Return a request with some changes. Most of those that are in order have the same layout."""
    pairs = [(name, value if chance.random() < 0.9 else chance.choice(VALUES)) for name, value in REQUEST.items()]
    if not is_in_order or chance.random() < 0.1:
        pairs = [each for each in pairs if chance.random() < 0.95]
        pairs.append((chance.choice([*REQUEST, *"abcdefgh.*(["]), "again"))
    lines = [f"{name}={value}\n".encode("utf-8", "surrogateescape") for name, value in pairs]
    if not is_in_order:
        chance.shuffle(lines)
    lot, beyond = chance.random(), chance.randint(-1, 1)
    if lot < 0.02:
        lines += [b"a=b\n"] * (protocol.POLICY_ATTRIBUTES - len(lines) + beyond)
    elif lot < 0.04:
        lines.append(b"=\n".rjust(protocol.POLICY_LINE_BYTES - 1 - sum(map(len, lines)) + beyond, b"a"))
    elif lot < 0.2:
        lines[chance.choice([0, 5]) :] = chance.choices(SCRAPS, k=chance.randrange(7))
    data = bytearray(b"".join(lines) + b"\n")
    if chance.random() < 0.3:
        at = chance.randrange(len(data))
        data[at : at + chance.choice([0, 1, len(data)])] = chance.choice([b"", *SCRAPS])
    return bytes(data)


@pytest.mark.slow
@pytest.mark.parametrize("is_in_order", [False, True])
def test_whole_requests_are_parsed_as_by_the_incremental_parser(is_in_order):
    print("seed", SEED)
    chance, kinds = Random(SEED), Counter()
    for _ in range(50):
        received = [request(chance, is_in_order) for _ in range(100)]
        requests = list(map(WholeRequestParser().parse, received))
        kinds.update(map(type, requests))
        for data, found in zip(received, requests, strict=True):
            if found is not None:
                parser = Parser()
                parser.feed(data)
                attributes = parser.next()
                assert parser.next() is None
                assert not parser.is_unfinished
                assert found == (to_mail(attributes) or attributes)
    assert min(kinds[Mail], kinds[dict], kinds[type(None)]) > 500
