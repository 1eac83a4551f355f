"""An upgraded host calls the old class until the switch, and gets its results through `upgrade=`."""

import asyncio
from concurrent.futures import Future
from dataclasses import dataclass

import pytest

from raftcluster import Migration, OutcomeUnknown, TryAgain, once
from raftcluster.objects import Dict, Queue, Replicated, Table, command, read
from raftcluster.testing import Cluster
from tests.support.helpers import PATIENCE_SECONDS, eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@dataclass
class Price:
    amount: int


@dataclass
class Cents:
    amount: int


def to_cents(old: Price) -> Cents:
    if old.amount < 0:
        raise ValueError("a debt")
    return Cents(old.amount * 100)


def doubled(old: Cents) -> Cents:
    return Cents(old.amount * 2)


def to_bytes(kib: int) -> int:
    return kib * 1024


class Prices(Replicated, name="prices"):
    rows = Table(Price)
    sizes = Table(int, key=str)

    @command
    def add(self, key: str, units: float = 1) -> dict[str, Price | str]:
        self.rows[key] = Price(self.rows.get(key, Price(0)).amount + int(units))
        return {key: self.rows[key], "note": "text"}

    @command
    def count(self) -> int:
        return len(self.rows)

    @read
    def one(self, key: str) -> Price:
        return self.rows[key]


class Prices2(Replicated, name="prices", version=2):
    rows = Table(Cents, upgrade={1: to_cents})
    sizes = Table(int, key=str, upgrade={1: to_bytes})

    @command
    def add(self, key: str, units: float = 1) -> dict[str, Cents | str]:
        self.rows[key] = Cents(self.rows.get(key, Cents(0)).amount + 100 * int(units))
        return {key: self.rows[key], "note": "text"}

    @command
    def count(self) -> int:
        return len(self.rows)

    @read
    def one(self, key: str) -> Cents:
        return self.rows[key]


class Prices3(Prices2, name="prices", version=3):
    rows = Table(Cents, upgrade={1: to_cents, 2: doubled})


class Sizes(Dict[str, int], name="sizes"): ...


class Sizes2(Dict[str, int], name="sizes", version=2, upgrade={1: to_bytes}): ...


def to_note(old: str | None) -> str | None:
    return old or "none"


class Notes(Dict[str, str | None], name="notes"): ...


class Notes2(Dict[str, str | None], name="notes", version=2, upgrade={1: to_note}): ...


class Jobs(Queue[int], name="jobs"): ...


class Jobs2(Queue[int], name="jobs", version=2, upgrade={1: to_bytes}): ...


def upgrade(cluster, number):
    cluster.stop(number)
    pairs = [(Prices, Prices2), (Sizes, Sizes2), (Notes, Notes2), (Jobs, Jobs2)]
    cluster.start(number, *(Migration(old=old(), new=new()) for old, new in pairs))


def submitted(method, *arguments):
    future = Future()
    method.submit(lambda result, error: future.set_result(error or result), *arguments)
    return future


@pytest.fixture(scope="module")
def deploying():
    """A cluster in which only node 0 has the next versions."""
    with Cluster(2, Prices, Sizes, Notes, Jobs, mail=False, replay=False) as cluster:
        upgrade(cluster, 0)
        yield cluster


@pytest.fixture(params=["node", "worker", "worker of an old node"])
def host(request, deploying):
    return deploying[0] if request.param == "node" else deploying.worker(int("old" in request.param))


def test_every_kind_of_call_gets_its_result_converted_once(host, request):
    key = request.node.name
    prices = Prices2(host)
    batch = prices.add.batch()
    batch.add(key)
    batch.add(key)
    results = [
        prices.add(key),
        asyncio.run(prices.add.acall(key)),
        submitted(prices.add, key).result(PATIENCE_SECONDS),
        *batch.call(),
    ]
    assert results == [{key: Cents(100 * count), "note": "text"} for count in range(1, 6)]
    assert prices.one(key) == Cents(500)
    assert Prices3(host).add(key)[key] == Cents(1200)


def test_ready_made_object_converts_its_values_but_no_other_number(host):
    Sizes(host).set("key", 5)
    number = Jobs(host).put(5)
    with pytest.raises(TryAgain, match="convert twice"):
        Sizes2(host).pop("key", 7)
    assert [Sizes2(host).pop("key"), Sizes2(host).pop("key")] == [5120, None]
    delivery = Jobs2(host).get(wait=PATIENCE_SECONDS)
    assert (delivery.item, delivery.id, delivery.attempt) == (5120, number, 1)
    assert Jobs2(host).acknowledge(number)


def test_number_that_may_or_may_not_be_a_row_is_not_converted(deploying):
    with pytest.raises(TryAgain, match="convert twice"):
        Prices2(deploying[0]).count()


def test_none_that_may_be_a_value_does_not_escape_its_conversion(deploying):
    notes = Notes2(deploying[0])
    for call in (lambda: notes.set("key", None), lambda: notes.pop("key")):
        with pytest.raises(TryAgain, match="convert twice"):
            call()


def test_caller_learns_that_its_command_was_applied_if_the_upgrade_fails(deploying):
    with pytest.raises(OutcomeUnknown, match=r"another version of prices\.add has run"):
        Prices2(deploying[0]).add("debt", -1)
    assert Prices(deploying[0]).one("debt") == Price(-1)


def test_call_that_the_switch_overtakes_is_not_converted_but_an_earlier_attempt_is():
    with Cluster(3, Prices, Sizes, Notes, Jobs, mail=False, replay=False) as cluster:
        upgrade(cluster, 0)
        upgrade(cluster, 1)
        prices = Prices2(cluster[0])
        with once("early"):
            assert prices.add("key")["key"] == Cents(100)
        cluster.partition([0])
        overtaken = submitted(prices.add, "key")
        upgrade(cluster, 2)
        eventually(lambda: cluster[1].schemas()["prices"] == 2)
        cluster.heal()
        assert overtaken.result(PATIENCE_SECONDS)["key"] == Cents(200)
        with once("early"):
            assert prices.add("key")["key"] == Cents(100)
