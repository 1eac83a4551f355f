"""After the switch, the tables and fields in `dropped=` are gone from the stored data, and all else is kept."""

from dataclasses import dataclass

import pytest

from raftcluster import Migration, Node, Rejected
from raftcluster.objects import Replicated, Table, command
from raftcluster.objects.definition import SWEEP
from raftcluster.objects.row_format import CHANGES, EXPIRY, ROWS
from raftcluster.objects.rows import OBJECT_SWEEP_ROWS
from raftcluster.testing import Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

COUNT = OBJECT_SWEEP_ROWS + 10


@dataclass
class Login:
    name: str
    password: str


@dataclass
class User:
    password: str
    logins: list[Login | None]


@dataclass
class Login2:
    name: str


@dataclass
class User2:
    password: str
    logins: list[Login2 | None]


class Users(Replicated, name="users"):
    users = Table(User, key=int)
    cards = Table(str)

    @command
    def fill(self) -> None:
        for number in range(COUNT):
            self.users.set(number, User("kept", [None, Login("ann", "secret")]), ttl=3600 if number % 2 else None)
            self.cards.set(f"secret{number}", "secret", ttl=3600 if number % 2 else None)


class Users2(Replicated, name="users", version=2, dropped=["cards", "users.logins.password"]):
    users = Table(User2, key=int)


class Users3(Replicated, name="users", version=3):
    users = Table(User2, key=int)


def secrets(node: Node) -> int:
    """Return the number of stored rows that have dropped data."""
    found = 0
    for table in (ROWS, EXPIRY, CHANGES):
        start = b""
        while rows := node.query("users", lambda tables, _, table=table, start=start: tables.scan(table, start)):
            found += sum(b"secret" in key + row for key, row in rows)
            start = rows[-1][0] + b"\0"
    return found


def test_dropped_data_is_deleted_after_the_switch_even_if_its_version_is_skipped() -> None:
    chain = [Migration(old=Users(), new=Users2()), Migration(old=Users2(), new=Users3())]
    with Cluster(2, Users(), mail=False, replay=False) as cluster:
        for table in ("users", "cards"):
            cluster[0].propose("users", [".watch", table])
        Users(cluster[0]).fill()
        before = secrets(cluster[0])
        assert before == 4 * COUNT + COUNT // 2
        cluster.stop(0)
        cluster.start(0, *chain)
        for path in ("cards", "users", "users.password", "users.logins.password"):
            while cluster[0].propose("users", [SWEEP, path]):
                pass
        assert secrets(cluster[0]) == before
        cluster.stop(1)
        cluster.start(1, *chain)
        eventually(lambda: secrets(cluster[0]) == secrets(cluster[1]) == 0)
        users = Users3(cluster[1]).users
        assert list(users.values()) == [User2("kept", [None, Login2("ann")])] * COUNT
        cluster.advance(3601)
        assert len(users) == COUNT // 2


def without_logins(old: User) -> User2:
    return User2(old.password, [])


class Regretful(Replicated, name="users", version=3):
    """Reads the rows of version 1 with the field that version 2 has dropped."""

    users = Table(User2, key=int, upgrade={1: without_logins})


def test_upgrade_function_that_needs_a_deleted_field_is_refused_before_the_switch() -> None:
    with Cluster(1, Users(), mail=False, replay=False) as cluster:
        Users(cluster[0]).fill()
        cluster.stop(0)
        cluster.start(0, Migration(old=Users(), new=Users2()))
        eventually(lambda: secrets(cluster[0]) == 0)
        cluster.stop(0)
        with pytest.raises(Rejected, match=r"users\.logins\.password"):
            cluster.start(0, Migration(old=Users2(), new=Regretful()))
        assert Users2(cluster.start(0, Users2())).users[0].password == "kept"
