"""A retry inside `once` returns the original result, even if validation would now reject the call."""

import asyncio
import os
from collections.abc import Iterator

import pytest

from raftcluster import Node, Rejected, RevisionMismatch, Worker, once
from raftcluster.config.rules import InvalidValue
from raftcluster.testing import Cluster
from tests.support.settings_types import define

pytestmark = pytest.mark.usefixtures("real_nodes")

Range = define("msgspec", {"low": (int, 2), "high": (int, 8)})


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(2, replay=False) as running:
        yield running


@pytest.fixture(params=["node", "worker"])
def host(request: pytest.FixtureRequest, cluster: Cluster) -> Node | Worker:
    return cluster[0] if request.param == "node" else cluster.worker(0)


@pytest.fixture
def name() -> str:
    return os.urandom(8).hex()


def attempt(request, call, *arguments, **named):
    with once(request):
        return call(*arguments, **named)


@pytest.mark.slow
def test_retried_transaction_on_a_large_value_returns_the_original_result(cluster, host, name):
    large = "x" * 70_000
    host.config.set(name, large)
    transaction = ([(name, "value", large)], [("set", name, large + "y")])
    first = attempt(name, host.config.transact, *transaction)
    for other in (cluster[1], host):
        assert attempt(name, other.config.transact, *transaction) == first
    with pytest.raises(RevisionMismatch):
        attempt(f"another {name}", host.config.transact, *transaction)
    assert host.config.revision() == first


@pytest.mark.slow
def test_retried_set_succeeds_even_if_a_validator_now_rejects_the_value(host, name):
    host.config.register(name, Range)
    first = attempt(name, host.config.set, f"{name}/low", 7)
    host.config.transact([], [("set", f"{name}/low", 1), ("set", f"{name}/high", 3)])
    assert attempt(name, host.config.set, f"{name}/low", 7) == first
    assert attempt(name, asyncio.run, host.config.aset(f"{name}/low", 7)) == first
    assert host.config.load(name) == Range(1, 3)


def test_retried_set_succeeds_even_if_the_schema_now_rejects_the_value(host, name):
    first = attempt(name, host.config.set, f"{name}/low", "text")
    host.config.delete(f"{name}/low")
    host.config.register(name, Range)
    assert attempt(name, host.config.set, f"{name}/low", "text") == first


def test_validation_failure_does_not_consume_the_request_id(host, name):
    host.config.register(name, Range)
    with pytest.raises(InvalidValue):
        attempt(name, host.config.set, f"{name}/low", 9)
    host.config.set(f"{name}/high", 10)
    attempt(name, host.config.set, f"{name}/low", 9)
    assert host.config.load(name) == Range(9, 10)


def test_retried_file_operations_return_their_original_results(cluster, name):
    files = cluster[0].files
    put = attempt(name, files.put, "a.txt", "example.org\n", expect_revision=0)
    assert attempt(name, files.put, "a.txt", "example.org\n", expect_revision=0) == put
    removed = attempt(f"remove {name}", files.remove, "a.txt")
    assert attempt(f"remove {name}", files.remove, "a.txt") == removed
    restored = attempt(f"restore {name}", files.rollback, put.revision, "a.txt")
    assert attempt(f"restore {name}", files.rollback, put.revision, "a.txt") == restored


@pytest.mark.slow
def test_retried_removal_of_an_imported_list_returns_the_original_result(host, name, tmp_path):
    lists = host.greylist.lists
    (tmp_path / "clients").write_text("192.0.2.1\n")
    lists.load(tmp_path / "clients")
    first = attempt(name, lists.drop, "clients")
    assert attempt(name, lists.drop, "clients") == first
    with pytest.raises(Rejected, match="no file was imported"):
        attempt(f"another {name}", lists.drop, "clients")


@pytest.mark.slow
def test_renaming_and_removing_a_member_are_idempotent():
    with Cluster(3, mail=False, replay=False) as cluster:
        members = cluster[0].members
        renamed = attempt("rename", members.rename, "mx2", "spare")
        assert attempt("rename", members.rename, "mx2", "spare").node_id == renamed.node_id
        for _ in range(2):
            assert attempt("remove", members.remove, "spare").node_id == renamed.node_id
        assert attempt("another", members.remove, "spare").role == "removed"
        cluster.stop(2)
