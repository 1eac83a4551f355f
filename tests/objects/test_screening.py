"""The commands that a node keeps out of the log, because the classes of the callers or of the members differ."""

import asyncio
import os
from dataclasses import dataclass
from queue import SimpleQueue

import pytest

from raftcluster import Migration, Unavailable, once
from raftcluster.errors import TryAgain
from raftcluster.lifecycle import machine_record
from raftcluster.objects import Dict, Replicated, Table, command, read
from raftcluster.testing import Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

PATIENT = 30.0


@dataclass
class User:
    name: str


@dataclass
class User2:
    name: str
    blocked: bool = False


class Users(Dict[str, User], name="users"):
    @read
    def has(self, user: User) -> bool:
        return user in self.table.values()


class Users2(Dict[str, User2], name="users", version=2):
    @read
    def has(self, user: User2) -> bool:
        return user in self.table.values()


class First(Replicated, name="rows"):
    rows = Table(int)


class Less(First, name="rows", version=2): ...


class More(First, name="rows", version=2):
    @command
    def put(self, number: int) -> None:
        self.rows["last"] = number


def refusal(call, *arguments):
    with pytest.raises(TryAgain) as caught:
        call(*arguments)
    assert caught.value.code == "not-enabled"
    return caught.value


def submitted(method, *arguments):
    """Return a queue that gets the error of the command, or None if it succeeds."""
    outcome = SimpleQueue()
    method.submit(lambda result, error: outcome.put(error), *arguments)
    return outcome


def upgrade(cluster, number):
    cluster.stop(number)
    cluster.start(number, Migration(old=Users(), new=Users2()))


def test_writing_a_new_field_is_rejected_during_a_rolling_upgrade():
    blocked = User2("Anna", blocked=True)
    with Cluster(3, Users, mail=False, replay=False) as cluster:
        upgrade(cluster, 0)
        # The node of this worker does not have the new class at all.
        for host in (cluster[0], cluster.worker(1)):
            users = Users2(host, deadline=PATIENT)
            users["anna"] = User2("Anna")
            error = refusal(users.set, "anna", blocked)
            assert "value: blocked" in error.message
            assert error.subject == "mx1, mx2"
            refusal(asyncio.run, users.aupdate({"anna": blocked}))
            assert submitted(users.set, "anna", blocked).get(timeout=PATIENT).code == "not-enabled"
        assert users.has(User2("Anna"))
        refusal(users.has, blocked)

        # Release 0.2 sends the fields, and nothing about their defaults.
        cluster[0].propose("users", ["set", {"key": "ben", "value": {"name": "Ben", "blocked": False}}])
        refusal(cluster[0].propose, "users", ["set", {"key": "ben", "value": {"name": "Ben", "blocked": True}}])

        older = Users(cluster.worker(1), deadline=PATIENT)
        request = os.urandom(16)
        with once(request):
            older["carl"] = User("Carl")
        upgrade(cluster, 1)
        upgrade(cluster, 2)
        users["anna"] = blocked
        error = refusal(older.set, "anna", older["anna"])
        assert "value: blocked" in error.message
        refusal(cluster[0].propose, "users", ["set", {"key": "anna", "value": {"name": "Anna"}}])
        with once(request):  # This was applied before the migration, so its repetition must not be called refused.
            older["carl"] = User("Carl")
        assert older.delete("ben")
        assert dict(users.items()) == {"anna": blocked, "carl": User2("Carl")}


def stopped_cluster():
    """Return a cluster that accepts the next version without a migration, because its schemas are not recorded."""
    cluster = Cluster(3, First, mail=False, replay=False)
    for number in range(3):
        cluster.stop(number)
        (cluster.path(number) / machine_record.FILE).unlink()
    return cluster


def test_command_missing_on_one_node_is_rejected_without_crashing_that_node():
    with stopped_cluster() as cluster:
        cluster.start(0, More)
        cluster.start(1, More)
        assert refusal(More(cluster[0], deadline=0.5).put, 1).subject == "mx2"
        cluster.start(2, Less)
        assert refusal(More(cluster[0], deadline=PATIENT).put, 1).subject == "mx2"
        assert [len(Less(node, deadline=PATIENT).rows) for node in cluster] == [0, 0, 0]


def test_command_submitted_without_a_quorum_is_rejected_if_peers_do_not_support_it():
    with stopped_cluster() as cluster:
        cluster.start(0, More)
        with pytest.raises(Unavailable):
            More(cluster[0], deadline=0.05).put(1)
        outcome = submitted(More(cluster[0], deadline=PATIENT).put, 1)
        cluster.start(1, Less)
        cluster.start(2, Less)
        assert outcome.get(timeout=PATIENT).code == "not-enabled"
        assert [len(Less(node, deadline=PATIENT).rows) for node in cluster] == [0, 0, 0]


def test_queued_commands_are_applied_in_order_once_a_quorum_forms(default_call_deadlines):
    with stopped_cluster() as cluster:
        outcome = submitted(More(cluster.start(0, More), deadline=PATIENT).put, 1)
        cluster.stop(0)
        assert outcome.get(timeout=PATIENT).message == "the node is closed"
        more = More(cluster.start(0, More), deadline=PATIENT)
        outcomes = [submitted(more.put, number) for number in range(50)]
        cluster.start(1, More)
        cluster.start(2, More)
        assert [each.get(timeout=PATIENT) for each in outcomes] == [None] * 50
        assert more.rows["last"] == 49


def test_migration_waits_until_all_nodes_announce_the_new_version(monkeypatch):
    with Cluster(1, Users, mail=False, replay=False) as cluster:
        cluster.stop(0)
        objects = "raftcluster.objects.upkeep.ObjectUpkeep"
        monkeypatch.setattr(f"{objects}.announce", lambda self: True)  # The usual announcement comes too late.
        node = cluster.start(0, Migration(old=Users(), new=Users2()))
        eventually(lambda: node.schemas()["users"] == 2)
        Users2(node, deadline=PATIENT)["anna"] = User2("Anna", blocked=True)
        assert Users2(node, deadline=PATIENT)["anna"].blocked
