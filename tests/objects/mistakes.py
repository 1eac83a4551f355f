"""Mistakes that mypy and pyright must find when `check_types` has them read this file, which is never run.

Each mistake has a comment that ignores it, and a comment that ignores nothing is an error.
"""

from dataclasses import dataclass
from typing import Any, assert_type

import raftcluster
from raftcluster import (
    Client,
    Config,
    Greylist,
    Leases,
    Mail,
    Node,
    Notifications,
    Quarantine,
    RaftclusterError,
    Worker,
    types,
)
from raftcluster.objects import Dict, Queue, Replicated, Table, command, read
from raftcluster.testing import Cluster


@dataclass
class User:
    name: str


class Limits(Replicated, name="limits"):
    sent = Table(int)
    users = Table(User, key=tuple[str, int])

    @command
    def take(self, user: str, count: int, limit: int = 100) -> int:
        self.sent.set(user, "one")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
        return self.used(count)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]

    @read
    def used(self, user: str) -> int:
        return self.sent.get(user, 0)


class Users(Dict[str, User], name="users"): ...


class Jobs(Queue[str], name="jobs"): ...


def without_mistakes() -> None:
    with Cluster(3, Limits) as cluster:
        assert Limits(cluster[0]).take("anna", 60) == 40
        cluster.stop(0)
        assert Limits(cluster[1]).sent.get("anna", 0) == 60


def commands(node: Node, worker: Worker) -> None:
    assert_type(Limits(node).take("anna", 1), int)
    Limits(node).take("anna", "one")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    Limits(worker).take("anna")  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    Limits(node).take("anna", 1, limt=5)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    Limits(node).take("anna", 1).upper()  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    Limits(node).tkae("anna", 1)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    Limits("node")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]


async def from_asyncio(limits: Limits) -> None:
    assert_type(await limits.take.acall("anna", 1), int)
    await limits.take.acall("anna", "one")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    len(await limits.used.acall("anna"))  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    await limits.tkae.acall("anna", 1)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]


async def batches(limits: Limits) -> None:
    batch = limits.take.batch()
    batch.add("anna", count=1)
    batch.add("anna", "one")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    batch.add("anna")  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    assert_type(batch.call(), list[int])
    assert_type(await batch.acall(), list[int])
    assert_type(batch.outcomes, list[int | RaftclusterError])
    print(batch.outcomes[0] + 1)  # type: ignore[operator]  # pyright: ignore[reportOperatorIssue]


def tables(limits: Limits) -> None:
    assert_type(next(limits.users.items()), tuple[tuple[str, int], User])
    assert_type(next(limits.users.watch()).value, User | None)
    limits.users.expires("anna")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    print(limits.sent.get("anna") + 1)  # type: ignore[operator]  # pyright: ignore[reportOptionalOperand]
    limits.snet.get("anna")  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]


def ready_made(users: Users, jobs: Jobs) -> None:
    assert_type(users.setdefault("anna", User("Anna")), User)
    users.set("anna", "Anna")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    users[1] = User("Anna")  # type: ignore[index]  # pyright: ignore[reportArgumentType]
    print(users["anna"].nmae)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    users.delte("anna")  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    jobs.put(1)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    print(jobs.take().id)  # type: ignore[union-attr]  # pyright: ignore[reportOptionalMemberAccess]
    jobs.ack(1)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    if delivery := jobs.take():
        assert_type(delivery.item, str)


async def with_wrong_fields(worker: Worker, client: Client) -> None:
    assert_type(worker.config.set("a/b", 1), int)
    assert_type((await worker.notifications.alist())[0].position, int)
    print(worker.quarantine.settings().retension)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(client.members.get("mx1").adress)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]


async def typed_settings(node: Node, worker: Worker) -> None:
    assert_type(node.config.load("user", User), User)
    assert_type(worker.config.load("user", User), User)
    assert_type(await node.config.aload("user", User), User)
    assert_type(await worker.config.aload("user", User, consistency="linearizable"), User)
    assert_type(worker.config.load("user"), Any)
    assert_type(await worker.config.aload("user"), Any)


def with_incomplete_mail() -> None:
    assert_type(Mail(client="192.0.2.7", sender="", recipient="b@example.org")._replace(helo="mx"), Mail)
    assert_type(Mail("192.0.2.7", None, "", "b@example.org").client, str)
    Mail(client="192.0.2.7", sender="")  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue]
    Mail("192.0.2.7", "", "b@example.org")  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue]


def with_returned_types(node: Node, client: Client) -> None:
    assert_type(node.members.list(), list[types.Member])
    assert_type(client.members.get("mx1"), types.Member)
    print(types.Membre)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]


def with_misspelled_words(node: Node, worker: Worker) -> None:
    node.notifications.publish("error", "text")
    node.notifications.publish("fatal", "text")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    worker.notifications.publish("fatal", "text")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    node.config.transact([("a", "revision", 0)], [("set", "a", {"b": [1]}), ("delete", "c")])
    node.config.transact([], [("sett", "a", 1)])  # type: ignore[list-item]  # pyright: ignore[reportArgumentType]
    worker.config.transact([("a", "revison", 0)], [])  # type: ignore[list-item]  # pyright: ignore[reportArgumentType]
    node.config.set("a", object())  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    node.greylist.configure({"replicate": False, "delay": "5m"})
    node.greylist.configure({"replicat": "maybe"})  # type: ignore[dict-item]  # pyright: ignore[reportArgumentType]
    worker.greylist.configure({"replicat": "maybe"})  # type: ignore[dict-item]  # pyright: ignore[reportArgumentType]
    worker.quarantine.configure({"retension": "9d"})  # type: ignore[dict-item]  # pyright: ignore[reportArgumentType]


def misspelled_names() -> None:
    print(raftcluster.Wroker)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(raftcluster.objects.Dcit)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(raftcluster.testing.Clutser)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(raftcluster.types.Mebmer)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(raftcluster.backup.svae)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    assert_type(raftcluster.Worker("workers.sock"), Worker)
    assert_type(raftcluster.testing.Cluster(1), Cluster)


@dataclass
class Parts:
    config: Config
    local: types.LocalConfig
    lease: Leases
    notifications: Notifications
    leaders: types.Leaders
    members: types.Members
    tokens: types.Tokens
    certs: types.Certs
    backups: types.ScheduledBackups
    teardown: types.Teardown
    greylist: Greylist
    lists: types.GreylistLists
    records: types.Records
    correspondents: types.Correspondents
    quarantine: Quarantine
    maillog: types.MailLog
    files: types.SharedFiles


def parts_of(handle: Node | Worker | Client) -> Parts:
    """The parts of a worker and of a client are accepted in place of a node's."""
    return Parts(
        handle.config,
        handle.config.local,
        handle.lease,
        handle.notifications,
        handle.leaders,
        handle.members,
        handle.tokens,
        handle.certs,
        handle.backups,
        handle.teardown,
        handle.greylist,
        handle.greylist.lists,
        handle.greylist.records,
        handle.greylist.correspondents,
        handle.quarantine,
        handle.maillog,
        handle.files,
    )


async def where_the_handles_differ(node: Node, worker: Worker, client: Client) -> None:
    assert_type(await client.files.aremove("a.txt"), int)
    await client.files.aremove("a.txt", nod="mx1")  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    node.greylist.preload()
    worker.greylist.preload()  # type: ignore[operator]  # pyright: ignore[reportCallIssue]
    client.backups.close()  # type: ignore[operator]  # pyright: ignore[reportCallIssue]
