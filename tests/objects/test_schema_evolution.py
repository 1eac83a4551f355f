"""A new class version must keep the stored data or declare what it drops. Compatible changes need no declaration."""

import enum
import random
import time
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID, uuid4

import pytest

from raftcluster import Migration, Rejected
from raftcluster.objects import Dict, Queue, Replicated, Set, StoredAs, Table, command
from raftcluster.objects.encoding import Scope, encoding_of
from raftcluster.objects.succession import check_lossless
from raftcluster.testing import Cluster
from tests.objects.hosts import ObjectHost, reopened
from tests.support.helpers import eventually

PATIENT = 30.0
Color = enum.Enum("Color", "RED GREEN")
MoreColors = enum.Enum("Color", "BLUE RED GREEN")
Right = enum.Flag("Right", "READ WRITE")
MoreRights = enum.Flag("Right", "READ WRITE OWN")
OtherRights = enum.Flag("Right", "OWN READ WRITE")


def record(*fields):
    """Return a dataclass called Row. All have one name, because a union stores it."""
    return make_dataclass("Row", fields, frozen=True)


Row = record(("quota", int, 100))
Noted = record(("quota", int, 100), ("note", str, ""))
Renamed = record(("limit", int, 100))
Kept = record(("limit", Annotated[int, StoredAs("quota")], 100))

NESTINGS = [
    pytest.param(lambda kind: kind, "rows", id="alone"),
    pytest.param(lambda kind: list[kind], "rows", id="list"),
    pytest.param(lambda kind: dict[str, tuple[int, kind]], "rows", id="dict"),
    pytest.param(lambda kind: dict[kind, int], "rows", id="key of a dict"),
    pytest.param(lambda kind: kind | None, "rows", id="optional"),
    pytest.param(lambda kind: kind | UUID | str, "rows", id="union"),
    pytest.param(lambda kind: record(("inner", frozenset[kind])), "rows.inner", id="record"),
]


def version(number, value, *, key=str, upgrade=None, **words):
    """Return a version of a class with one table."""

    class Rows(Replicated, name="rows", version=number, **words):
        rows = Table(value, key=key, upgrade=upgrade)

        @command
        def put(self, name: key, row: value) -> None:
            self.rows[name] = row

    return Rows


def migrate(old, new):
    check_lossless(old._definition, new._definition)


@pytest.mark.parametrize(
    ("old", "new", "stored", "read"),
    [
        (Color, MoreColors, Color.GREEN, MoreColors.GREEN),
        (Right, MoreRights, Right.READ | Right.WRITE, MoreRights.READ | MoreRights.WRITE),
        (int, int | None, 5, 5),
        (int, int | float | Row, 5, 5),
        (str | None, Any, "a", "a"),
        (Row, Noted | None, Row(5), Noted(5)),
        (list[Row], list[Noted], [Row(5)], [Noted(5)]),
        (Row | UUID, Noted | UUID | date, Row(5), Noted(5)),
        (Literal["a | b", "c]'"], Literal["a | b", "c]'", "d"], "c]'", "c]'"),
        (Literal["a", 1], str | int, 1, 1),
        (set[int], list[int | None], {1}, [1]),
        (tuple[int, str], tuple[int | str, ...], (1, "a"), (1, "a")),
        (dict[Color, Row], dict[MoreColors, Kept], {Color.RED: Row(5)}, {MoreColors.RED: Kept(5)}),
    ],
)
def test_compatible_type_change_needs_no_upgrade_function(old, new, stored, read):
    host = ObjectHost(version(1, old))
    version(1, old)(host).put("k", stored)
    reopened(host, version(1, old), version(2, new))
    assert version(2, new)(reopened(host, version(2, new))).rows["k"] == read


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (MoreColors, Color),
        (Right, OtherRights),
        (int | None, int),
        (int, float),  # A large number would be rounded.
        (Any, int),
        (UUID, Any),
        (str, Literal["a"]),
        (Literal[1], bool),
        (Row, Row | int),  # This union stores the name of the class with the value.
        (Row | int, Row | None),
        (list[int], set[int]),
        (tuple[int, ...], tuple[int, int]),
        (tuple[int, int], tuple[int, int, int]),
        (dict[str, int], list[int]),
        (list[Row], list[record(("name", str), ("quota", int))]),
    ],
)
def test_incompatible_type_change_requires_an_upgrade_function(old, new):
    def convert(value: old): ...

    with pytest.raises(Rejected, match=r"the rows of rows are .*give the table upgrade=\{1: function\}"):
        migrate(version(1, old), version(2, new))
    migrate(version(1, old), version(2, new, upgrade={1: convert}))


@pytest.mark.parametrize(("nest", "path"), NESTINGS)
def test_dropping_or_renaming_a_field_must_be_declared(nest, path):
    old = version(1, nest(Row))
    with pytest.raises(Rejected, match=rf'field {path}.quota .*StoredAs\("quota"\).*dropped=\["{path}.quota"\]'):
        migrate(old, version(2, nest(Renamed)))
    migrate(old, version(2, nest(Renamed), dropped=[f"{path}.quota"]))
    assert version(1, nest(Kept))._definition.signatures == old._definition.signatures


def test_upgrade_function_cannot_silently_drop_a_field():
    def convert(old: Row) -> int:
        return old.quota

    with pytest.raises(Rejected, match=r"lacks the field rows\.note"):
        migrate(version(1, Noted), version(2, int, upgrade={1: convert}))


def test_field_can_be_stored_under_a_different_name():
    class Pair(NamedTuple):
        a: Annotated[int, StoredAs("z")]
        z: Annotated[int, StoredAs("a")]

    class Options(TypedDict):
        a: NotRequired[Annotated[int, StoredAs("z")]]

    for kind, value, plain in ((Pair, Pair(1, 2), [("a", 2), ("z", 1)]), (Options, {"a": 1}, [("z", 1)])):
        encoding = encoding_of(kind, Scope())
        assert list(encoding.encode(value).items()) == plain
        assert encoding.decode(dict(plain)) == value


def test_key_types_can_only_be_widened():
    migrate(version(1, int, key=str), version(2, int, key=Any))
    migrate(version(1, int, key=tuple[str, int]), version(2, int, key=tuple[str, int | str]))
    for old, new in ((str, int), (Any, str), (tuple[str, int], tuple[str, int, int])):
        with pytest.raises(Rejected, match=r'keys of rows\.rows .*stored_as="rows2".*dropped=\["rows"\]'):
            migrate(version(1, int, key=old), version(2, int, key=new))


def test_enum_used_as_a_key_can_be_extended_but_not_renumbered():
    old = version(1, int, key=tuple[enum.IntEnum("Level", {"LOW": 1, "HIGH": 2}), bytes])
    migrate(old, version(2, int, key=tuple[enum.IntEnum("Level", {"LOW": 1, "HIGH": 2, "NONE": 0}), bytes]))
    renumbered = enum.IntEnum("Level", {"LOW": 2, "HIGH": 1})
    by_name = enum.Enum("Level", {"LOW": 1, "HIGH": 2})
    for key in (tuple[renumbered, bytes], tuple[by_name, bytes], Any):
        with pytest.raises(Rejected, match=r"keys of rows\.rows are tuple\[enum\(HIGH=2, LOW=1\), bytes\]"):
            migrate(old, version(2, int, key=key))


def test_bytes_key_type_cannot_be_changed_to_any():
    with pytest.raises(Rejected, match=r"keys of rows\.rows are bytes in version 1, and would be Any"):
        migrate(version(1, int, key=bytes), version(2, int, key=Any))


def test_changing_the_item_type_of_a_set_requires_dropping_its_table():
    class Names(Set[str], name="seen"): ...

    class Numbers(Set[int], name="seen", version=2): ...

    class EmptyNumbers(Set[int], name="seen", version=2, dropped=["table"]):
        table: Table[int, None] = Table(stored_as="table2")

    host = ObjectHost(Names)
    Names(host).add("anna")
    with pytest.raises(Rejected, match=r'stored_as="table2".*dropped=\["table"\]'):
        reopened(host, Names, Numbers)
    seen = EmptyNumbers(reopened(host, EmptyNumbers))
    seen.add(1)
    assert list(seen) == [1]


def test_built_in_collections_can_migrate_to_a_new_item_type():
    def to_noted(quota: int) -> Noted:
        return Noted(quota, "old")

    class Jobs(Queue[int], name="jobs"): ...

    class UndeclaredChange(Queue[Noted], name="jobs", version=2): ...

    class Jobs2(Queue[Noted], name="jobs", version=2, upgrade={1: to_noted}): ...

    class Users(Dict[str, Noted], name="users"): ...

    class Users2(Dict[str, Row], name="users", version=2): ...

    class UsersWithoutNote(Dict[str, Row], name="users", version=2, dropped=["items.note"]): ...

    host = ObjectHost(Jobs)
    Jobs(host).put(5)
    with pytest.raises(Rejected, match=r"the rows of items are int .*give the class upgrade=\{1: function\}"):
        reopened(host, Jobs, UndeclaredChange)
    assert Jobs2(reopened(host, Jobs2)).take().item == Noted(5, "old")
    with pytest.raises(Rejected, match=r'dropped=\["items.note"\]'):
        migrate(Users, Users2)
    migrate(Users, UsersWithoutNote)


@dataclass
class Stamped:
    id: UUID = field(default_factory=uuid4)


def a_list():
    return [Row(5)]


@pytest.mark.parametrize(
    "factory",
    [
        uuid4,
        date.today,
        time.time,
        random.random,
        Stamped,
        lambda: datetime.now(UTC),
        lambda: int(time.time()),
        lambda: [Stamped()],
        lambda: [uuid4() for _ in range(2)],
        lambda: hash("a"),
    ],
)
def test_migration_rejects_a_new_field_with_a_nondeterministic_default(factory):
    def convert(old: list[Row]): ...

    new = list[record(("quota", int, 100), ("id", Any, field(default_factory=factory)))]
    with pytest.raises(Rejected, match=r"default_factory of the new field rows\.id .*upgrade=\{1: function\}"):
        migrate(version(1, list[Row]), version(2, new))
    migrate(version(1, list[Row]), version(2, new, upgrade={1: convert}))
    migrate(version(1, new), version(2, new | None))


@pytest.mark.parametrize(
    "factory", [list, dict[str, int], Row, a_list, lambda: ["a"], lambda: {Color.RED}, lambda: date(2020, 1, 1)]
)
def test_new_field_with_a_constant_default_needs_no_upgrade_function(factory):
    new = version(2, record(("quota", int, 100), ("more", Any, field(default_factory=factory))))
    old = version(1, Row)
    host = ObjectHost(old)
    old(host).put("k", Row(5))
    assert new(reopened(host, old, new)).rows["k"].more == factory()


def test_schema_that_cannot_read_existing_rows_is_rejected():
    def to_noted(quota: int) -> Noted:
        return Noted(quota)

    second = version(2, Noted, upgrade={1: to_noted})
    host = ObjectHost(version(1, int))
    version(1, int)(host).put("k", 5)
    host = reopened(host, second)
    with pytest.raises(Rejected, match=r"are int in version 1.*upgrade=\{1: function\}"):
        reopened(host, second, version(3, Noted))
    second(host).put("k", Noted(6))
    host = reopened(host, version(3, Row, dropped=["rows.note"]))
    assert version(4, Row)(reopened(host, version(4, Row))).rows["k"] == Row(6)


def test_rows_stay_readable_after_a_finished_migration_is_removed():
    old = version(1, Noted)
    host = ObjectHost(old)
    old(host).put("k", Noted(5, "lost"))
    reopened(host, old, version(2, Row, dropped=["rows.note"]))  # Release 0.2 stored this without `dropped=`.
    assert version(2, Row)(reopened(host, old, version(2, Row))).rows["k"] == Row(5)
    assert version(2, Row)(reopened(host, version(2, Row))).rows["k"] == Row(5)


@pytest.mark.parametrize(
    ("words", "body", "text"),
    [
        ("", "a = Table(int); b = Table(int, stored_as='a')", "a and b are both called a"),
        ("", "b = Table(int, stored_as='a')\n @command\n def a(self) -> None: ...", "a and b are both called a"),
        ("", "a = Table(int, stored_as='')", "stored_as='' is invalid"),
        ("dropped='a'", "pass", "dropped='a' is invalid"),
        ("dropped=['a']", "a = Table(int)", "a is dropped, but a still has its rows"),
        ("upgrade={1: abs}", "a = Table(int)", "give it to the Table"),
        ("", "a = Table(record(('x', int), ('y', Annotated[int, StoredAs('x')])))", "x and y of Row are both stored"),
        ("", "a = Table(record(('x', Annotated[int, StoredAs('y')] | None)))", "x: StoredAs is inside the type"),
        ("", "a = Table(record(('x', Annotated[int, StoredAs(5)])))", r"StoredAs\(5\) is invalid"),
    ],
)
def test_invalid_migration_declaration_is_rejected_at_class_definition(words, body, text):
    with pytest.raises(Rejected, match=text):
        exec(f"class Mine(Replicated, name='mine', version=2, {words}):\n {body}", dict(globals()))  # noqa: S102


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_node_refuses_to_start_if_a_migration_would_lose_data():
    class UndeclaredChange(Replicated, name="rows", version=2):
        users = Table(Row, key=str)

    class Users(Replicated, name="rows", version=2):
        users = Table(Kept, key=str, stored_as="rows")

        @command
        def raise_limit(self, name: str) -> None:
            self.users[name] = Kept(self.users[name].limit + 1)

    old = version(1, Row)
    with Cluster(1, old, replay=False) as cluster:
        old(cluster[0], deadline=PATIENT).put("k", Row(5))
        cluster.stop(0)
        for new, text in (
            (UndeclaredChange, r'lacks the table rows .*stored_as="rows".*dropped=\["rows"\]'),
            (version(2, Renamed), r"lacks the field rows\.quota"),
            (version(2, Row, key=int), "the keys of rows.rows are str"),
        ):
            for machine in (Migration(old=old(), new=new()), new):
                with pytest.raises(Rejected, match=text):
                    cluster.start(0, machine)
        assert old(cluster.start(0, old), deadline=PATIENT).rows["k"] == Row(5)

        cluster.stop(0)
        node = cluster.start(0, Migration(old=old(), new=Users()))
        eventually(lambda: node.schemas()["rows"] == 2)
        users = Users(node, deadline=PATIENT)
        with users.users.watch() as changes:
            users.raise_limit("k")
            assert next(changes).value == Kept(6)
        assert list(users.users.items()) == [("k", Kept(6))]
