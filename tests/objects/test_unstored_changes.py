"""A command that succeeds has stored what it changed in a table's values. Nothing survives in a parameter's default."""

import copy
from contextlib import suppress
from dataclasses import dataclass, field, is_dataclass, replace
from random import Random

import pytest

from raftcluster import Refusal, Rejected
from raftcluster.objects import Dict, Queue, Replicated, Table, command, copies, read
from tests.objects.hosts import handle
from tests.objects.nested_values import parts_of, random_kind

NOT_STORED = "has changed a value of the table"


@dataclass
class User:
    quota: int = 0
    tags: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Entry:
    before: User


class Users(Replicated, name="users"):
    lists = Table(list[str])
    users = Table(User)
    history = Table(Entry)

    @command
    def fill(self) -> None:
        self.lists["anna"] = ["b", "a"]
        self.users["anna"] = User(1)

    @command
    def run(self, name: str) -> None:
        (LOSING | STORING)[name](self)

    @command
    def charge(self, amount: int) -> None:
        user = self.users["anna"]
        user.quota -= amount
        if user.quota < 0:
            raise Rejected("over the quota")
        self.users["anna"] = user

    @command
    def tag(self, user: User) -> None:
        user.tags.append("x")

    @read
    def in_order(self) -> list[str]:
        items = self.lists["anna"]
        items.sort()
        return items


def after_storing(self):
    items = self.lists["ben"] = []
    items.append("x")


def within_a_stored_value(self):
    tags = []
    self.users["ben"] = User(1, tags)
    tags.append("x")


def before_reading_again(self):
    self.lists["anna"].append("x")
    self.lists["anna"] = [*self.lists["anna"], "y"]


def in_one_of_two_copies(self):
    first, second = self.users["anna"], self.users["anna"]
    first.quota = 5
    self.users["anna"] = second


def read_change_store(self):
    items = self.lists.setdefault("anna", [])
    items.append("x")
    self.lists["anna"] = items


def derived_value(self):
    items = self.lists["anna"]
    items.append("x")
    self.lists["anna"] = sorted(items)[-2:]


def compared_with_the_row(self):
    user = self.users["anna"]
    user.quota = 5
    if user != self.users["anna"]:
        self.users["anna"] = user


def deleted_when_empty(self):
    items = self.lists["anna"]
    items.clear()
    del self.lists["anna"]


def as_a_template(self):
    user = self.users["anna"]
    for user.quota in (2, 3):
        self.users[str(user.quota)] = user


def recorded_before_the_change(self):
    user = self.users["anna"]
    self.history["1"] = Entry(user)
    user.quota = 5
    self.users["anna"] = user


def changed_back(self):
    items = self.lists["anna"]
    items.append("x")
    items.pop()


def in_a_failed_command(self):
    with suppress(Rejected):
        self.charge(5)


def by_a_called_command(self):
    user = self.users["anna"]
    self.tag(user)
    self.users["anna"] = user


LOSING = {
    "setdefault of a new row": lambda self: self.lists.setdefault("ben", []).append("x"),
    "setdefault of an old row": lambda self: self.lists.setdefault("anna", []).append("x"),
    "get": lambda self: self.lists.get("anna").append("x"),
    "default of get": lambda self: self.lists.get("ben", []).append("x"),
    "values": lambda self: [setattr(each, "quota", 5) for each in self.users.values()],
    "items": lambda self: [each.tags.append("x") for _, each in self.users.items()],
    "wrong type": lambda self: setattr(self.users["anna"], "tags", None),
    "result of a read": lambda self: self.in_order().append("x"),
    "argument of a command": lambda self: self.tag(self.users["anna"]),
    **{
        each.__name__: each
        for each in (after_storing, within_a_stored_value, before_reading_again, in_one_of_two_copies)
    },
}
STORING = {
    "pop": lambda self: self.lists.pop("anna").append("x"),
    "deepcopy": lambda self: copy.deepcopy(self.users["anna"]).tags.append("x"),
    "replace": lambda self: self.users.set("anna", replace(self.users["anna"], quota=5)),
    "scratch of a read": lambda self: self.in_order(),
    "default of another type": lambda self: self.users.get("ben", ()),
    **{each.__name__: each for each in (read_change_store, derived_value, compared_with_the_row, deleted_when_empty)},
    **{each.__name__: each for each in (as_a_template, recorded_before_the_change, changed_back)},
    **{each.__name__: each for each in (in_a_failed_command, by_a_called_command)},
}


@pytest.mark.parametrize("name", LOSING)
def test_command_fails_if_it_would_lose_a_change(name):
    users, _ = handle(Users)
    users.fill()
    with pytest.raises(RuntimeError, match=f"users.run {NOT_STORED}"):
        users.run(name)


@pytest.mark.parametrize("name", STORING)
def test_command_that_loses_nothing_writes_the_same_rows_as_without_the_check(name, monkeypatch):
    def rows_after_the_command():
        users, host = handle(Users)
        users.fill()
        users.run(name)
        return host.tables["users"].rows

    checked = rows_after_the_command()
    monkeypatch.setattr("raftcluster.objects.definition.has_safe_defaults", lambda: False)
    assert checked == rows_after_the_command()


def test_command_may_change_a_value_and_then_refuse_the_call():
    users, _ = handle(Users)
    users.fill()
    with pytest.raises(Rejected, match="over the quota"):
        users.charge(5)
    users.charge(1)
    assert users.users["anna"].quota == 0


@pytest.mark.slow
def test_caller_learns_of_the_failure_and_nothing_is_stored(raft_cluster):
    users = Users(raft_cluster(1, Users, mail=False)[0], deadline=30)
    with pytest.raises(Refusal, match=f"{NOT_STORED} lists without storing it") as caught:
        users.run("setdefault of a new row")
    assert caught.value.code == "machine-failed"
    assert "ben" not in users.lists


def test_batch_stops_at_a_call_that_would_lose_a_change():
    users, host = handle(Users)
    users.fill()
    calls = [3, {"name": ["derived_value", "setdefault of a new row", "pop"]}]
    assert host.propose("users", ["run.batch", [calls], b""]) == [[None], {}]
    assert dict(users.lists.items()) == {"anna": ["b", "x"]}


def test_commands_of_a_ready_made_objects_subclass_are_checked():
    class Accounts(Dict[str, User], name="accounts"):
        @command
        def tag(self, name: str) -> None:
            self.setdefault(name, User()).tags.append("x")

    class Jobs(Queue[User], name="jobs"):
        @command
        def add(self, user: User) -> None:
            self.put(user)
            user.quota = 5

    with pytest.raises(RuntimeError, match=NOT_STORED):
        handle(Accounts)[0].tag("anna")
    with pytest.raises(RuntimeError, match=NOT_STORED):
        handle(Jobs)[0].add(User())


def change(part):
    """Change a container or a record in place, and return False if that is not possible."""
    if isinstance(part, list | set | dict) and part:
        part.clear()
    elif is_dataclass(part) and not part.__dataclass_params__.frozen:
        part.right = "other"
    else:
        return False
    return True


@pytest.mark.slow
def test_change_is_noticed_at_any_depth_of_any_type():
    def outcomes(seed):
        random = Random(seed)
        kind, sample = random_kind(random, random.choice([1, 2, 3]))
        changed = []

        class Values(Replicated, name="values"):
            rows: Table[str, kind] = Table()

            @command
            def put(self, value: kind) -> int:
                self.rows["k"] = value
                return len(list(parts_of(self.rows["k"])))

            @command
            def touch(self, position: int) -> None:
                changed.append(change(list(parts_of(self.rows["k"]))[position]))

        values, _ = handle(Values)
        for position in range(min(values.put(sample()), 20)):
            try:
                values.touch(position)
            except RuntimeError:
                yield changed.pop(), "failed"
            else:
                yield changed.pop(), "succeeded"

    assert {each for seed in range(200) for each in outcomes(seed)} == {(True, "failed"), (False, "succeeded")}


def test_command_that_reads_many_rows_holds_few_and_still_notices_an_early_change(monkeypatch):
    monkeypatch.setattr(copies, "WATCHED_BYTES", 1000)
    held = []

    def read_often(self):
        self.lists["anna"].append("x")
        for _ in range(1000):
            self.users["anna"] = self.users["anna"]
        held.append(len(self._context.copies._watched))

    monkeypatch.setitem(LOSING, "often", read_often)
    users, _ = handle(Users)
    users.fill()
    with pytest.raises(RuntimeError, match=f"{NOT_STORED} lists"):
        users.run("often")
    assert held[0] < 50


def test_each_call_gets_its_own_default():
    class Defaults(Replicated, name="defaults"):
        @command
        def grow(self, user: User = User(), nested: tuple[list[int]] = ([],), items: list[int] = []) -> list[int]:  # noqa: B006, B008
            user.quota += 1
            nested[0].append(1)
            items.append(1)
            return [user.quota, len(nested[0]), len(items)]

        @command
        def twice(self) -> list[list[int]]:
            return [self.grow(), self.grow(User(5))]

    defaults, _ = handle(Defaults)
    assert [defaults.grow(), defaults.grow(), *defaults.twice()] == [[1, 1, 1], [1, 1, 1], [1, 1, 1], [6, 1, 1]]
