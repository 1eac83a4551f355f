"""A class that release 2.0 stored as it was spelled keeps that form in its cluster, and has the usual one in others."""

import asyncio
import enum
import threading
from dataclasses import dataclass
from datetime import date
from typing import Annotated, Literal, NotRequired, Optional, TypedDict

import pytest

from raftcluster import Migration, Rejected, Worker
from raftcluster.codec import unpack
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS
from raftcluster.objects import Dict, Replicated, StoredAs, Table, command, read
from raftcluster.objects.encoding import Scope, encoding_of
from raftcluster.objects.handle import TwoFormHandle
from raftcluster.objects.row_format import ROWS, VALUE_IN_ROW
from raftcluster.testing import Cluster
from tests.released import objects_of_3_0
from tests.support.features import older_version

pytestmark = pytest.mark.usefixtures("real_nodes")

type Action = Literal["hold", "reject"]
type Names = list[str]
type Numbers = list[int]
type Quota = Annotated[int, StoredAs("quota")]


class Signal(enum.StrEnum):
    SPAM = "spam"


@dataclass
class Stamped[T]:
    signal: T


@dataclass
class Rule(Stamped[Signal]):
    action: Action | int
    names: Names | str
    limit: Quota


class Rules(Replicated, name="rules"):
    rows = Table(Rule)

    @command
    def put(self, key: str, rule: Rule) -> Names | str:
        self.rows[key] = rule
        return self.rows[key].names

    @read
    def one(self, key: str) -> Rule:
        return self.rows[key]


class Rules2(Rules, name="rules", version=2): ...


class ReleasedRules(Rules, name="rules"):
    """The class as release 2.0 runs it."""


ReleasedRules._definition = ReleasedRules._definition.forms[1]
ReleasedRules._definition.forms = None

RULE = Rule(Signal.SPAM, "hold", ["anna"], 5)
RELEASED_TYPE = "{action: int | Action 'hold' | 'reject', limit: int, names: str | Names list[str], signal: Any}"
RELEASED_ROW = {"action": ["Action", "hold"], "limit": 5, "names": ["Names", ["anna"]], "signal": "spam"}
USUAL_ROW = {"action": "hold", "names": ["list", ["anna"]], "quota": 5, "signal": "SPAM"}


def rows_of(node):
    return [unpack(row[VALUE_IN_ROW]) for _, row in node.query("rules", lambda tables, _: tables.scan(ROWS))]


def use(kind, cluster, number):
    for key, host in (("node", cluster[number]), ("worker", cluster.worker(number))):
        rules = kind(host)
        assert rules.put(key, RULE) == ["anna"]
        assert rules.one(key) == rules.rows[key] == RULE


def test_signature_is_that_of_release_2_0():
    assert ReleasedRules._definition.signatures["rows"] == f"Table[Any, {RELEASED_TYPE}] of 262144 bytes"


@pytest.mark.slow
def test_class_keeps_its_released_form_through_an_upgrade_and_a_migration():
    with Cluster(2, ReleasedRules, mail=False, replay=False) as cluster:
        use(ReleasedRules, cluster, 0)
        for program, kind in ((Rules, Rules), (Migration(old=Rules(), new=Rules2()), Rules2)):
            for number in (0, 1):
                cluster.stop(number)
                cluster.start(number, program)
                use(kind, cluster, number)
                assert rows_of(cluster[0]) == rows_of(cluster[1]) == [RELEASED_ROW] * 2


@pytest.mark.slow
def test_new_cluster_has_the_usual_form():
    with Cluster(1, Rules, mail=False, replay=False) as cluster:
        use(Rules, cluster, 0)
        assert Rules(cluster[0]).one("node").signal is Signal.SPAM
        assert rows_of(cluster[0]) == [USUAL_ROW] * 2


@pytest.mark.slow
def test_worker_asks_for_the_form_outside_the_event_loop(monkeypatch, tmp_path):
    read_catalog = TwoFormHandle._read_catalog
    threads = []

    def recording(*arguments):
        threads.append(threading.current_thread())
        return read_catalog(*arguments)

    async def use_from_asyncio(worker):
        assert await Rules(worker).put.acall("anna", RULE) == ["anna"]
        assert await Rules(worker).rows.aget("anna") == RULE
        assert await Rules(worker).rows.alen() == 1
        assert [each async for each in Rules(worker).rows.avalues()] == [RULE]

    monkeypatch.setattr(TwoFormHandle, "_read_catalog", recording)
    with Worker(tmp_path / "absent.sock") as early:
        assert Rules(early).rows is not None  # A program may do this before its node has started.
    with Cluster(1, Rules, mail=False, replay=False) as cluster:
        asyncio.run(use_from_asyncio(cluster.worker(0)))
    assert threads
    assert threading.current_thread() not in threads


def test_two_aliases_of_a_list_are_told_apart_by_their_names():
    assert encoding_of(Names | Numbers, Scope()).encode([1]) == ["Numbers", [1]]


def test_field_whose_default_hid_its_type_keeps_its_released_signature():
    @dataclass
    class Entry:
        date: Optional[date] = None  # noqa: UP045 - Release 2.0 refuses `None | None`.

    class Entries(Dict[str, Entry], name="entries"): ...

    usual, as_spelled = (each.tables["table"].reader_of(1).text for each in Entries._definition.forms)
    assert (usual, as_spelled) == ("{date: None | date}", "{date: None}")


class Options(TypedDict):
    note: "NotRequired[str]"


@dataclass
class Sorted:
    names: list[str]

    def __post_init__(self):
        self.names = sorted(self.names)


class Relaxed(Dict[str, Options | Sorted], name="relaxed"):
    @command
    def leave_out(self) -> None:
        self.table["options"] = {}

    @command
    def append(self) -> None:
        value = Sorted(["sales"])
        value.names.append("billing")
        self.table["sorted"] = value


@pytest.mark.slow
def test_commands_accept_more_values_only_once_all_members_do():
    with older_version(CONSISTENT_RESULTS), Cluster(1, Relaxed, mail=False, replay=False) as cluster:
        relaxed = Relaxed(cluster[0])
        for call in (relaxed.leave_out, relaxed.append):
            with pytest.raises(Rejected, match="a value of table"):
                call()
    with Cluster(1, Relaxed, *objects_of_3_0.CLASSES, mail=False, replay=False) as cluster:
        objects_of_3_0.fill(cluster[0], "anna")
        objects_of_3_0.check(cluster[0], "anna")
        relaxed = Relaxed(cluster[0])
        relaxed.leave_out()
        relaxed.append()
        assert dict(relaxed.items()) == {"options": {}, "sorted": Sorted(["billing", "sales"])}
        stored = cluster[0].query("relaxed", lambda tables, _: tables.scan(ROWS))
        assert unpack(stored[1][1][VALUE_IN_ROW]) == ["Sorted", {"names": ["billing", "sales"]}]
