"""The policy server's components in the extension against their Python versions, and those against the `Parser`."""

import socket
from collections import Counter
from contextlib import ExitStack, suppress
from random import Random

import pytest

from raftcluster import native
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.policy import protocol
from raftcluster.mail.policy.batch_io import receive_from_each, send_to_each
from raftcluster.mail.policy.protocol import GRAMMAR, Parser, parse_requests, to_mail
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


def request(chance):
    pairs = [(name, value if chance.random() < 0.9 else chance.choice(VALUES)) for name, value in REQUEST.items()]
    pairs = [each for each in pairs if chance.random() < 0.95] + [(chance.choice([*REQUEST, *"abcdefghijkl"]), "again")]
    lines = [f"{name}={value}\n".encode("utf-8", "surrogateescape") for name, value in pairs]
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
def test_c_and_python_parse_policy_requests_identically():
    print("seed", SEED)
    chance, kinds = Random(SEED), Counter()
    for _ in range(500):
        received = [request(chance) if chance.random() < 0.98 else OSError() for _ in range(chance.randrange(24))]
        requests = parse_requests(received, GRAMMAR)
        assert ascii(requests) == ascii(native.PLAIN["parse_requests"](received, GRAMMAR))
        kinds.update(map(type, requests))
        for data, found in zip(received, requests, strict=True):
            if found is not None:
                parser = Parser()
                parser.feed(data)
                attributes = parser.next()
                assert parser.next() is None
                assert not parser.is_unfinished
                assert found == (to_mail(attributes) or {k: v for k, v in attributes.items() if k in GRAMMAR.names})
    assert min(kinds[Mail], kinds[dict], kinds[type(None)]) > 500


def exchange(send, receive, states, messages):
    """Send and receive on sockets in these states."""
    with ExitStack() as stack:
        pairs = [[stack.enter_context(each) for each in socket.socketpair()] for _ in states]
        for (near, far), state in zip(pairs, states, strict=True):
            near.setblocking(False)
            far.setblocking(False)
            near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
            with suppress(BlockingIOError):
                while state == "full":
                    near.send(bytes(4_096))
            if state in ("closed", "left"):
                (near if state == "closed" else far).close()
        return ascii((send([near for near, _ in pairs], messages), receive([far for _, far in pairs], 2_048)))


def test_c_and_python_socket_calls_give_equal_results_and_errors():
    print("seed", SEED)
    chance, plain = Random(SEED), (native.PLAIN["send_to_each"], native.PLAIN["receive_from_each"])
    for _ in range(300):
        states = chance.choices(["open", "open", "full", "closed", "left"], k=chance.randrange(5))
        messages = [chance.randbytes(chance.choice([0, 1, 9, 2_048, 20_000])) for _ in states]
        assert exchange(send_to_each, receive_from_each, states, messages) == exchange(*plain, states, messages)
