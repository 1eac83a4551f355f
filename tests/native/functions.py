"""Results of pure functions for seeded arguments: `python -m tests.native.functions SEED CALLS`. They must not depend on the extension."""

import sys
from random import Random

from raftcluster.errors import RaftclusterError
from raftcluster.greylist import addresses
from raftcluster.machines.greylist import rules

chance = Random()


def joined(parts, most):
    return parts[0][:0].join(chance.choices(parts, k=chance.randrange(most)))


def sender():
    words = [
        joined(["a", "F", "z", "beef", "mailer"], 6) + joined(["1", "234", "x", ""], 5)
        for _ in range(chance.randint(1, 3))
    ]
    return [
        "".join(word + chance.choice("-._@..@@+ü") for word in words)
        + chance.choice(["org", "org", "a", "", "a1", "a" * 240])
    ]


def client():
    octets = ["0", "7", "19", "128", "255"] * 8 + ["256", "00", "01", "", "1000", " 1", "٣", "1\0", "::1"]
    return ".".join(chance.choices(octets, k=chance.choice([3, 4, 4, 4, 5]))), chance.randint(0, 32), 64


ARGUMENTS = {
    addresses.simple_sender: sender,
    rules.network_of: client,
    rules.key_of: lambda: [chance.randbytes(chance.randrange(400))],
}

if __name__ == "__main__":
    seed, calls = map(int, sys.argv[1:])
    chance.seed(seed)
    for function, draw in ARGUMENTS.items():
        for _ in range(calls):
            arguments = draw()
            try:
                result = function(*arguments)
            except RaftclusterError as error:
                result = error
            print(function.__name__, ascii(arguments), ascii(result))
