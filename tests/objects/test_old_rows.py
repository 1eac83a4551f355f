"""What a stored row means does not change with the text of the program."""

from dataclasses import field, make_dataclass
from typing import Annotated
from uuid import UUID

import pytest

from raftcluster import Migration, Rejected
from raftcluster.objects import Replicated, StoredAs, Table, command, read
from raftcluster.testing import Cluster
from tests.objects.hosts import ObjectHost, reopened
from tests.support.features import older_version
from tests.support.helpers import PATIENCE_SECONDS, eventually


def record(*fields):
    return make_dataclass("Row", fields, frozen=True)


def version(number, value, *, upgrade=None, **words):
    class Rows(Replicated, name="rows", version=number, **words):
        rows: Table[str, value] = Table(upgrade=upgrade)

        @command
        def put(self, name: str, row: value) -> None:
            self.rows[name] = row

        @command
        def in_command(self, name: str) -> value:
            return self.rows[name]

        @read
        def in_read(self, name: str) -> value:
            return next(self.rows.values(name))

    return Rows


Name = record(("name", str))
Quota100 = record(("name", str), ("quota", int, 100))
Quota20 = record(("name", str), ("quota", int, 20))
NESTINGS = {
    "alone": (lambda kind: kind, lambda row: row),
    "list": (lambda kind: list[kind], lambda row: [row, row]),
    "set": (lambda kind: frozenset[kind], lambda row: frozenset({row})),
    "dict": (lambda kind: dict[str, tuple[int, kind]], lambda row: {"k": (1, row)}),
    "key of a dict": (lambda kind: dict[kind, int], lambda row: {row: 1}),
    "optional": (lambda kind: list[kind | None], lambda row: [None, row]),
    "union": (lambda kind: list[kind | UUID | str], lambda row: ["a", row, UUID(int=1)]),
}


def host_with_anna(kind=Name, row=None):
    host = ObjectHost(version(1, kind))
    version(1, kind)(host).put("anna", row or Name("Anna"))
    return host


def all_readings(rows):
    local = type(rows)(rows._context._host, consistency="local")
    tables = [rows.rows["anna"], local.rows["anna"], next(rows.rows.values()), next(rows.rows.values(reverse=True))]
    return [*tables, rows.in_command("anna"), rows.in_read("anna")]


@pytest.mark.parametrize("nesting", NESTINGS)
@pytest.mark.parametrize("number", [2, 3], ids=["same version", "next version"])
def test_old_row_keeps_the_default_that_its_field_was_added_with(nesting, number):
    nest, wrap = NESTINGS[nesting]
    host = reopened(host_with_anna(nest(Name), wrap(Name("Anna"))), version(2, nest(Quota100)))
    edited = version(number, nest(Quota20))
    rows = edited(reopened(host, edited))
    assert all_readings(rows) == [wrap(Quota20("Anna", 100))] * 6
    rows.put("ben", wrap(Quota20("Ben")))
    assert rows.rows["ben"] == wrap(Quota20("Ben", 20))


def test_field_within_an_added_field_keeps_its_default():
    def with_limits(limits):
        return record(("name", str), ("limits", limits, field(default=limits())))

    host = reopened(host_with_anna(), version(2, with_limits(record(("day", int, 1)))))
    host = reopened(host, version(3, with_limits(record(("day", int, 2), ("week", int, 7)))))
    edited = version(3, with_limits(record(("day", int, 3), ("week", int, 8))))
    assert vars(edited(reopened(host, edited)).rows["anna"].limits) == {"day": 1, "week": 7}


def test_upgrade_function_gets_the_recorded_default():
    def to_quota(row: Quota20) -> int:
        return row.quota

    host = reopened(host_with_anna(), version(2, Quota100))
    third = version(3, int, upgrade={2: to_quota})
    assert all_readings(third(reopened(host, third))) == [100] * 6


def test_watch_gets_the_recorded_default():
    host = host_with_anna()
    first = version(1, Name)(host)
    with first.rows.watch():
        first.put("ben", Name("Ben"))
    edited = version(2, Quota20)
    with edited(reopened(reopened(host, version(2, Quota100)), edited)).rows.watch(since=0) as changes:
        assert next(changes).value == Quota20("Ben", 100)


def test_defaults_are_announced_only_once():
    host = reopened(host_with_anna(), version(2, Quota100))
    proposals = host.proposals
    assert host._objects.announce()
    assert host.proposals == proposals


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_version_that_was_withdrawn_leaves_no_default():
    first, withdrawn, second, edited = version(1, Name), version(2, Quota20), version(2, Quota100), version(2, Quota20)
    with Cluster(2, first, mail=False, replay=False) as cluster:
        first(cluster[0], deadline=PATIENCE_SECONDS).put("anna", Name("Anna"))
        for number, kind in [(0, withdrawn), (0, second), (1, second), (0, edited)]:
            cluster.stop(number)
            cluster.start(number, Migration(old=first(), new=kind()))
        eventually(lambda: cluster[0].schemas()["rows"] == 2)
        assert all_readings(edited(cluster[0], deadline=PATIENCE_SECONDS)) == [Quota20("Anna", 100)] * 6


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_field_that_was_added_before_the_feature_keeps_the_default_that_it_has_then():
    first, second, edited = version(1, Name), version(2, Quota100), version(2, Quota20)
    with older_version("raftcluster.safe-defaults"):
        cluster = Cluster(1, first, mail=False, replay=False)
        first(cluster[0], deadline=PATIENCE_SECONDS).put("anna", Name("Anna"))
        cluster.stop(0)
        cluster.start(0, Migration(old=first(), new=edited()))
    with cluster:
        for kind in (second, edited):
            cluster.stop(0)
            cluster.start(0, Migration(old=first(), new=kind()))
        assert edited(cluster[0], deadline=PATIENCE_SECONDS).rows["anna"].quota == 100


class Dropping(Replicated, name="rows", version=2, dropped=["rows"]): ...


@pytest.mark.parametrize("number", [2, 3], ids=["same version", "next version"])
def test_name_of_a_dropped_table_is_refused_while_it_has_rows(number):
    class Reusing(Replicated, name="rows", version=number):
        rows = Table(Name, key=str)

    class Renamed(Replicated, name="rows", version=number):
        rows = Table(Name, key=str, stored_as=f"rows{number}")

    host = reopened(host_with_anna(), Dropping)
    with pytest.raises(Rejected, match="the table rows, whose name still holds data") as caught:
        reopened(host, Reusing)
    assert f'stored_as="rows{number}"' in caught.value.remedy
    assert len(Renamed(reopened(host, Renamed)).rows) == 0
    assert len(Reusing(reopened(reopened(ObjectHost(version(1, Name)), Dropping), Reusing)).rows) == 0


@pytest.mark.parametrize("nesting", NESTINGS)
def test_name_of_a_dropped_field_is_refused_while_old_rows_have_it(nesting):
    nest, wrap = NESTINGS[nesting]
    dropping = version(2, nest(Name), dropped=["rows.quota"])
    host = reopened(host_with_anna(nest(Quota100), wrap(Quota100("Anna", 5))), dropping)
    with pytest.raises(Rejected, match=r"the field rows\.quota, whose name still holds data"):
        reopened(host, version(3, nest(Quota20)))
    renamed = record(("name", str), ("quota", Annotated[int, StoredAs("quota3")], 20))
    third = version(3, nest(renamed))
    assert third(reopened(host, third)).rows["anna"] == wrap(renamed("Anna", 20))


def test_name_of_a_dropped_field_is_free_once_the_rows_are_rewritten():
    dropping = version(2, Name, dropped=["rows.quota"])
    host = reopened(host_with_anna(Quota100, Quota100("Anna", 5)), dropping)
    dropping(host).put("anna", Name("Anna"))
    third = version(3, Quota20)
    assert third(reopened(host, third)).rows["anna"].quota == 20


def test_member_that_already_reuses_a_name_still_starts(monkeypatch):
    third = version(3, Name)
    with monkeypatch.context() as patch:
        patch.setattr("raftcluster.objects.api.check_first_start", lambda *_: None)
        host = reopened(reopened(host_with_anna(), Dropping), third)
    assert third(reopened(host, third)).rows["anna"] == Name("Anna")
