"""The catalog enables commands correctly in any order of announcements, and checks the types of a class."""

from dataclasses import dataclass

import pytest

from raftcluster import DataVersion, Rejected
from raftcluster.objects import Queue, Replicated, Table
from raftcluster.objects.catalog import Announcement, Catalog
from raftcluster.objects.row_format import TABLES
from tests.objects.hosts import ObjectHost, handle
from tests.support.local_host import LocalTables

OLD, NEW = {"take": "() -> int"}, {"take": "() -> int", "reset": "() -> None"}


def enabled(*announcements):
    """Each is (node, its signatures, the members that it has read, their revision)."""
    tables = LocalTables(TABLES)
    for node, signatures, members, revision in announcements:
        Catalog.read(tables).add(
            Announcement(node, {1: signatures}, {each: each for each in members}, revision), tables
        )
    return Catalog.read(tables).enabled[1]


def test_unsupported_command_stays_disabled_even_with_a_stale_member_list():
    assert enabled(("a", OLD, "a", 1), ("b", OLD, "ab", 2), ("a", NEW, "a", 1)) == OLD


def test_new_command_is_enabled_once_the_last_outdated_host_is_removed():
    before = ("a", OLD, "a", 1), ("b", OLD, "ab", 2), ("a", NEW, "ab", 2)
    assert enabled(*before, ("a", NEW, "a", 3), ("b", OLD, "ab", 2)) == NEW


def test_new_commands_stay_disabled_if_method_signatures_differ_between_members():
    wrong = {**NEW, "take": "() -> str"}
    assert enabled(("a", OLD, "a", 1), ("b", NEW, "ab", 2), ("a", wrong, "ab", 2)) == OLD


def test_adding_a_row_migration_requires_a_version_bump():
    def doubled(old: int) -> int:
        return 2 * old

    class Before(Replicated, name="sizes", version=2):
        sizes = Table(int)

    class After(Replicated, name="sizes", version=2):
        sizes = Table(int, upgrade={1: doubled})

    with pytest.raises(DataVersion, match="after version 1 from int"):
        After._definition.check(handle(Before)[1].tables["sizes"])


def test_undecorated_override_can_call_the_inherited_command():
    class Jobs(Queue[str], name="jobs"):
        def put(self, item):
            return super().put(item.lower())

    jobs, _ = handle(Jobs)
    jobs.put("SCAN")
    assert jobs.take().item == "scan"


def test_inspect_accepts_valid_rows_and_detects_corruption():
    class Jobs(Queue[str], name="jobs"): ...

    jobs, host = handle(Jobs)
    with jobs._items.watch():
        jobs.put("scan")
    host.tables["jobs"].put("expiry", bytes(7) + b"\x01_items\0n", b"")
    for table in TABLES:
        rows = host.stored("jobs", table)
        for key, value in rows:
            Jobs().inspect(table, key, value)
        key, value = rows[-1]
        with pytest.raises(Exception):  # noqa: B017 - `Inspectable` allows any
            Jobs().inspect(table, key, value + b"\xc1")


@dataclass
class Alias:
    target: str


@dataclass
class Noted(Alias):
    note: str = ""


@dataclass
class Several:
    targets: list[str]


def to_several(old: Alias) -> Several:
    return Several([old.target])


def from_text(old: str) -> Several:
    return Several([old])


def test_migration_is_rejected_if_the_new_version_cannot_read_existing_rows():
    def migrate(table):
        class Old(Replicated, name="aliases"):
            rows = Table(Alias)

        class New(Replicated, name="aliases", version=2):
            rows = table

        return ObjectHost(Old, New)

    migrate(Table(Noted))
    migrate(Table(Several, upgrade={1: to_several}))
    for table in (Table(Several), Table(int), Table(Several, upgrade={1: from_text})):
        with pytest.raises(Rejected, match=r"are \{target: str\} in version 1.*upgrade=\{1: function\}"):
            migrate(table)
