"""Commands that are in flight or retried while the cluster switches to the next version of a class."""

from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from raftcluster import Migration, OutcomeUnknown, Rejected, Unavailable, once
from raftcluster.internal import limits
from raftcluster.objects import Counter, Dict, Queue
from raftcluster.testing import Cluster
from tests.support.helpers import PATIENCE_SECONDS, eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def to_bytes(kib: int) -> int:
    return kib * 1024


@dataclass
class User:
    name: str


@dataclass
class User2:
    name: str
    blocked: bool = False


class Sizes(Dict[str, int], name="sizes"): ...


class Sizes2(Dict[str, int], name="sizes", version=2, upgrade={1: to_bytes}): ...


class Jobs(Queue[int], name="jobs"): ...


class Jobs2(Queue[int], name="jobs", version=2, upgrade={1: to_bytes}): ...


class Users(Dict[str, User], name="users"): ...


class Users2(Dict[str, User2], name="users", version=2): ...


class Visits(Counter, name="visits"): ...


OLD = (Sizes, Jobs, Users)
NEW = (Sizes2, Jobs2, Users2)


def upgrade(cluster, number):
    cluster.stop(number)
    cluster.start(number, *(Migration(old=old(), new=new()) for old, new in zip(OLD, NEW, strict=True)))


@pytest.fixture
def cluster():
    """A cluster that switches when node 2 is upgraded."""
    with Cluster(3, *OLD, mail=False, replay=False) as cluster:
        upgrade(cluster, 0)
        upgrade(cluster, 1)
        yield cluster


@contextmanager
def overtaken_by_the_switch(cluster):
    """Have the commands that node 0 takes in the block reach the log after the switch."""
    cluster.partition([0])
    yield
    upgrade(cluster, 2)
    eventually(lambda: cluster[1].schemas()["sizes"] == 2)
    cluster.heal()


def submitted(method, *arguments):
    future = Future()
    method.submit(lambda result, error: future.set_result(error or result), *arguments)
    return future


def batch_of(method, *arguments):
    batch = method.batch()
    batch.add(*arguments)
    return batch


@pytest.mark.nightly
def test_upgrade_rejects_only_incompatible_in_flight_commands(cluster):
    node = cluster[0]
    sizes = Sizes(node)
    sizes.update({"kept": 5, "deleted": 5})
    batch_of(sizes.set, "kept", 5).call()
    Jobs(node).put(5)
    Users(node).set("anna", User("Anna"))
    with overtaken_by_the_switch(cluster):
        with once("retried"), pytest.raises((OutcomeUnknown, Unavailable)):
            Sizes(node, deadline=0.05).set("retried", 5)
        refused = [
            submitted(sizes.set, "node", 5),
            submitted(sizes.pop, "kept"),
            submitted(Sizes(cluster.worker(0)).set, "worker", 5),
            submitted(Jobs(node).put, 6),
            submitted(Jobs(node).take),
            submitted(Users(node).set, "anna", User("Other")),
        ]
        for _ in range(2):
            with once("retried"):
                refused.append(submitted(sizes.set, "retried", 5))
        batch = batch_of(sizes.set, "batch", 5)
        sent = submitted(batch)
        deleted = submitted(sizes.delete, "deleted")
        newer = submitted(Users2(node).set, "ben", User2("Ben"))
    assert sent.result(PATIENCE_SECONDS).code == "incomplete"
    errors = [future.result(PATIENCE_SECONDS) for future in refused] + batch.outcomes
    assert [getattr(error, "code", error) for error in errors] == ["not-enabled"] * len(errors)
    assert "values of version 1" in errors[0].message
    assert deleted.result(PATIENCE_SECONDS) is True
    assert newer.result(PATIENCE_SECONDS) is None
    assert dict(Sizes2(node).items()) == {"kept": 5120}
    assert dict(Users2(node).items()) == {"anna": User2("Anna"), "ben": User2("Ben")}
    assert Jobs2(node).take().item == 5120
    assert len(Jobs2(node)) == 1


@pytest.mark.nightly
def test_retry_gets_the_result_of_another_class_version_only_converted(cluster):
    def attempt(handle, key):
        with once(key):
            handle.set(key, 5)
            return handle.pop(key)

    def assert_withheld(handle, key):
        with pytest.raises(OutcomeUnknown, match="upgrade= does not convert its result"):
            attempt(handle, key)

    assert attempt(Sizes(cluster[2]), "early") == 5
    assert attempt(Sizes2(cluster[0]), "early") == 5120
    with once("batch"):
        assert batch_of(Sizes(cluster[0]).setdefault, "batch", 5).call() == [5]
    upgrade(cluster, 2)
    assert attempt(Sizes2(cluster[0]), "late") == 5
    cluster.stop(1)
    cluster.start(1, *NEW)
    for host in (cluster[0], cluster[1], cluster.worker(1)):
        assert attempt(Sizes(host), "early") == 5
        assert attempt(Sizes2(host), "late") == 5
        assert attempt(Sizes2(host), "early") == 5120
        assert_withheld(Sizes(host), "late")
        with once("batch"), pytest.raises(OutcomeUnknown, match="the class that first sent it"):
            batch_of(Sizes2(host).setdefault, "batch", 5).call()


def test_largest_allowed_batch_is_applied_in_order(cluster):
    jobs = Jobs(cluster[0])
    jobs.put(0)
    count = limits.OPERATION_COMMANDS
    # A query runs on the tick thread, so all these commands are sent in one turn.
    futures = cluster[0].query("jobs", lambda *_: [submitted(jobs.put, 1) for _ in range(count)], consistency="local")
    assert [future.result(PATIENCE_SECONDS) for future in futures] == list(range(2, count + 2))
    for places in (None, [None], [[0, 9, ["put", {"item": 1}]]], [[7, 9, None]]):
        with pytest.raises(Rejected, match="malformed command"):
            cluster[0].propose("jobs", [".pin", places])
