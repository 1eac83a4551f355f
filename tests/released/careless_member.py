"""A member whose commands depend on `raftcluster.safe-defaults`: `python -P careless_member.py PATH VERSION`.

The version of raftcluster is given as PYTHONPATH, and VERSION is a key of `CLASSES`. If PATH does not exist, the
first line of input has the arguments of `create`. Each further line names an action, whose outcome is printed as JSON.
"""

import json
import sys
from dataclasses import dataclass
from pathlib import Path

import raftcluster
from raftcluster import Migration, Node, Rejected
from raftcluster.objects import Replicated, Table, command

TIMEOUT = 60.0


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


@dataclass
class User:
    name: str


@dataclass
class UserWithQuota:
    name: str
    quota: int = 100


@dataclass
class EditedUser:
    name: str
    quota: int = 20


class Commands(Replicated):
    lists = Table(list[int])
    prices = Table(Price)

    @command
    def order(self, numbers: set[int]) -> list[int]:
        self.lists["order"] = list(numbers)
        return self.lists["order"]

    @command
    def append(self) -> None:
        self.lists.setdefault("appended", []).append(1)

    @command
    def price(self) -> None:
        self.prices["one"] = Price(1)


class First(Commands, name="careless"):
    users = Table(User)

    @command
    def add_user(self) -> None:
        self.users["anna"] = User("Anna")


class Second(Commands, name="careless", version=2):
    users = Table(UserWithQuota)


class Edited(Commands, name="careless", version=2):
    users = Table(EditedUser)


CLASSES = {"first": First, "second": Second, "edited": Edited}


def create(path, port, founder_port=None, token=None):
    """Create the data directory, and join the founder if there is one."""
    place = {"node": Path(path).name, "listen": ("127.0.0.1", int(port))}
    if token is None:
        raftcluster.init(path, cluster="site", mail=False, **place)
    else:
        raftcluster.join(path, address=("127.0.0.1", int(founder_port)), token=token, machines=[First()], **place)


def main(path, version):
    if not Path(path).exists():
        create(path, *input().split())
    kind = CLASSES[version]
    machine = First() if kind is First else Migration(old=First(), new=kind())
    with Node.open(path, machines=[machine], ready_seconds=TIMEOUT) as node:
        careless = kind(node, deadline=TIMEOUT)
        actions = {
            "order": lambda: careless.order({1, 8, 16}),
            "append": careless.append,
            "price": careless.price,
            "add_user": lambda: careless.add_user(),
            "quota": lambda: careless.users["anna"].quota,
            "schema": lambda: node.schemas()["careless"],
            "invite": lambda: str(node.members.invite("mx2")),
            "voters": lambda: sum(each.role == "voter" for each in node.members.list()),
            "enabled": lambda: [each.name for each in node.members.features() if each.enabled],
            "verify": lambda: node.verify().verdict,
        }
        print(raftcluster.__file__, flush=True)
        for line in sys.stdin:
            try:
                outcome = actions[line.strip()]()
            except Rejected as error:
                outcome = error.code
            print(json.dumps(outcome), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
