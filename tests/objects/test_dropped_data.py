"""After the switch, the tables and fields in `dropped=` are gone from the stored data, and all else is kept."""

from dataclasses import dataclass
from pathlib import Path

import pytest

from raftcluster import Migration, Node, Rejected
from raftcluster.objects import Dict, Queue, Replicated, Table, command
from raftcluster.objects.definition import SWEEP
from raftcluster.objects.row_format import CHANGES, EXPIRY, ROWS
from raftcluster.objects.rows import OBJECT_SWEEP_ROWS
from raftcluster.testing import Cluster
from tests.support.features import older_version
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


def with_upper_name(old: Login) -> Login2:
    if old.name == "broken":
        raise ValueError(old.name)
    return Login2(old.name.upper())


class Logins(Dict[str, Login], name="users"): ...


class Logins2(Dict[str, Login2], name="users", version=2, upgrade={1: with_upper_name}, dropped=["items.password"]): ...


def test_converted_rows_lose_the_field_and_keep_their_expiry_unless_the_function_raises() -> None:
    with Cluster(1, Logins(), mail=False, replay=False) as cluster:
        logins = Logins(cluster[0])
        logins.set("a", Login("broken", "secret"))
        with logins.table.watch():
            logins.set("b", Login("ben", "secret"), ttl=3600)
        cluster.stop(0)
        node = cluster.start(0, Migration(old=Logins(), new=Logins2()))
        eventually(lambda: secrets(node) == 1)
        assert Logins2(node)["b"] == Login2("BEN")
        with Logins2(node).table.watch(since=0) as changes:
            assert next(changes).value == Login2("BEN")
        cluster.advance(3601)
        assert list(Logins2(node).keys()) == ["a"]


def test_field_that_3_0_has_left_is_deleted_once_the_last_member_is_upgraded() -> None:
    with older_version("raftcluster.strict-guarantees"):
        cluster = Cluster(2, Logins(), mail=False, replay=False)
        Logins(cluster[0]).set("b", Login("ben", "secret"))
        for number in range(2):
            cluster.stop(number)
            cluster.start(number, Migration(old=Logins(), new=Logins2()))
    with cluster:
        eventually(lambda: cluster[0].schemas()["users"] == 2)
        cluster.stop(0)
        cluster.start(0)
        while cluster[0].propose("users", [SWEEP, "items.password"]):  # As a leader of 3.0 does.
            pass
        assert secrets(cluster[0]) == secrets(cluster[1]) == 1
        cluster.stop(1)
        cluster.start(1)
        eventually(lambda: secrets(cluster[0]) == secrets(cluster[1]) == 0)
        assert Logins2(cluster[1])["b"] == Login2("BEN")


type Tree = tuple[Login, list[Tree]]
type Tree2 = tuple[Login2, list[Tree2]]


class Trees(Queue[Tree], name="users"): ...


class Trees2(Queue[Tree2], name="users", version=2, dropped=["items.password"]): ...


def test_field_is_deleted_at_every_depth_of_a_recursive_type() -> None:
    with Cluster(1, Trees(), mail=False, replay=False) as cluster:
        Trees(cluster[0]).put((Login("ann", "secret"), [(Login("ben", "secret"), [])]))
        cluster.stop(0)
        node = cluster.start(0, Migration(old=Trees(), new=Trees2()))
        eventually(lambda: secrets(node) == 0)
        assert Trees2(node).take().item == (Login2("ann"), [(Login2("ben"), [])])


def test_idle_cluster_deletes_the_rows_of_a_removed_object(tmp_path: Path) -> None:
    def is_in_backup() -> bool:
        path = tmp_path / "backup"
        path.unlink(missing_ok=True)
        cluster[0].backup(path)
        return b"hunter2" in path.read_bytes()

    with Cluster(1, Logins(), mail=False, replay=False) as cluster:
        with Logins(cluster[0]).table.watch():
            Logins(cluster[0]).update({str(number): Login("ann", "hunter2") for number in range(COUNT)})
        assert is_in_backup()
        cluster.stop(0)
        cluster.start(0, Migration(old=Logins()))
        eventually(lambda: not is_in_backup())
