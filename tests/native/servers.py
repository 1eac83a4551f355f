"""The servers' functions for seeded input: `python -m tests.native.servers SEED CALLS`. Results must not depend on the extension."""

import socket
import sys
from contextlib import ExitStack, suppress
from random import Random

from raftcluster import limits
from raftcluster.errors import RaftclusterError
from raftcluster.server.policy import batch_io, protocol
from tests.native.checks import damaged

chance = Random()

REQUEST = {
    "request": "smtpd_access_policy",
    "protocol_state": "RCPT",
    "client_address": "192.0.2.7",
    "client_name": "mx.example.com",
    "helo_name": "mx",
    "sender": "a=b@example.com",
    "recipient": "b@bücher.example",
    "instance": "1.2",
    "sasl_username": "",
    "policy_context": "",
}


def joined(parts, most):
    return b"".join(chance.choices(parts, k=chance.randrange(most)))


def attributes():
    return {
        name: value if chance.random() < 0.9 else chance.choice(["", "DATA", "outgoing", "\\xff", "ü"])
        for name, value in REQUEST.items()
        if chance.random() < 0.95
    }


def request():
    lines = [f"{name}={value}\n".encode() for name, value in attributes().items()]
    lot, beyond = chance.random(), chance.randint(-1, 1)
    if lot < 0.02:
        lines += [b"a=b\n"] * (limits.POLICY_ATTRIBUTES - len(lines) + beyond)
    elif lot < 0.04:
        lines.append(b"=\n".rjust(limits.POLICY_LINE_BYTES - 1 - sum(map(len, lines)) + beyond, b"a"))
    elif lot < 0.3:
        lines[chance.choice([0, 5]) :] = [joined([b"a", b"=", b"\n", b"\r", b"\0", b"\xc3", b"\xbc", b"x=y\n"], 7)]
    data = b"".join(lines) + b"\n"
    return damaged(data, chance) if chance.random() < 0.4 else data


def exchange(states):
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
        sizes = [0, 1, 9, 9, batch_io.READ_BYTES, 20_000]
        sent = batch_io.send_to_each([(near, chance.randbytes(chance.choice(sizes))) for near, _ in pairs])
        return sent, batch_io.receive_from_each([far for _, far in pairs])


ARGUMENT = {
    protocol.whole_request: request,
    protocol.to_mail: attributes,
    exchange: lambda: chance.choices(["open", "open", "full", "closed", "left"], k=chance.choice([0, 0, 0, 1, 3])),
}

if __name__ == "__main__":
    seed, count = map(int, sys.argv[1:])
    chance.seed(seed)
    for function, draw in ARGUMENT.items():
        for _ in range(count):
            argument = draw()
            try:
                result = function(argument)
            except RaftclusterError as error:
                result = error
            print(function.__name__, ascii(argument), ascii(result))
