"""Every call of a node has the same signature, result and errors at a `Worker` and at a `Client`.

The calls are found on the node, so a new one fails here until the other handles have it too. test_worker_parity.py
compares the effects of long sequences of calls.
"""

import asyncio
import copy
import dataclasses
import inspect
import io
import os
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import count, islice
from operator import attrgetter
from types import SimpleNamespace

import msgspec
import pytest

from raftcluster import (
    Client,
    Envelope,
    Mail,
    MissingPrivilege,
    NotRunning,
    RaftclusterError,
    Rejected,
    Unavailable,
    Worker,
    once,
)
from raftcluster.internal.annotations import signature_of
from raftcluster.internal.retries.request_ids import is_drawing
from raftcluster.server.call_server import offered_calls
from raftcluster.server.control_server import GroupServer
from raftcluster.testing import Cluster
from tests.library.generated_calls import BODY, IDS, VALUES, Runs, is_closed_to_workers, usual_value
from tests.library.public_calls import PARTS, asyncio_version, calls_of
from tests.support.builders import make_control_server
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

NODE_ONLY_PARAMETERS = {"greylist.submit": "source", "greylist.submit_many": "source"}
"""The node's own servers name themselves with this. It names a check from another process `worker`."""
ENDLESS = {"config.watch", "leaders.watch", "notifications.subscribe"}
LOGS = {"logs", "maillog.read"}
MAIL = {"client": "192.0.2.7", "sender": "anna@example.net", "recipient": "ben@example.org"}


class Limits(msgspec.Struct):
    per_hour: int = 100


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A node with some of everything, and its handles."""
    folder = tmp_path_factory.mktemp("one-api")
    with (
        Cluster(1, Runs, replay=False) as cluster,
        closing(make_control_server(cluster[0], folder / "control.sock")) as server,
        Worker(cluster.worker(0).path, timeout=30) as worker,
        Client(folder) as client,
    ):
        server.start()
        node = cluster[0]
        node.quarantine.attach(bytes(32), lambda reference: io.BytesIO(BODY), lambda *_: "250 Ok")
        envelope = Envelope("anna@example.net")
        envelope.rcpt("ben@example.org")
        for message_id in IDS:
            node.quarantine.capture(envelope, id=message_id, digest=VALUES["digest"][0], size=len(BODY), reference="a")
        node.config.set("a/b", {"nested": [1]})
        node.config.register("limits", Limits)
        node.notifications.publish("info", "news", payload=[1])
        node.notifications.acknowledge(node.notifications.publish("info", "old news"), author="anna")
        node.greylist.lists.add("allow", "sender", "carl@example.net")
        node.greylist.check(**MAIL)
        node.files.put("a.txt", "first\n")
        node.members.invite("mx7", addresses=["127.0.0.1"])
        (folder / "export").write_text("".join(node.greylist.records.export()))
        (folder / "list").write_text("example.net\n")
        with node.lease("job", seconds=3600):
            yield SimpleNamespace(folder=folder, node=node, worker=worker, client=client, names=count())


def parameters(method, without: str = "") -> list[tuple]:
    found = inspect.signature(method).parameters.values()
    return [
        (each.name, each.kind, "a function" if callable(each.default) else each.default)
        for each in found
        if each.name != without
    ]


def test_all_parts_of_a_node_are_compared(site):
    def parts_below(owner, prefix: str) -> Iterator[str]:
        for name in dir(owner):
            if name[0] != "_" and not inspect.ismethod(part := getattr(owner, name)):
                if type(part).__module__.startswith("raftcluster.") and prefix + name != "quarantine.index":
                    yield prefix + name
                    yield from parts_below(part, f"{prefix}{name}.")

    assert sorted(parts_below(site.node, "")) == PARTS


@pytest.mark.parametrize("kind", ["worker", "client"])
def test_every_call_has_the_signature_of_the_node(site, kind):
    handle = getattr(site, kind)
    for path in calls_of(site.node):
        at_node, at_handle = attrgetter(path)(site.node), attrgetter(path)(handle)
        expected = parameters(at_node, NODE_ONLY_PARAMETERS.get(path, ""))
        assert parameters(at_handle) == expected, path
        assert is_drawing(at_handle) == is_drawing(at_node), path
        if asyncio_version(site.node, path):
            assert parameters(asyncio_version(handle, path)) == expected, path


def arguments_for(site, path: str) -> dict:
    """Return valid arguments for the required parameters, and for those with which a call does more."""
    node = site.node
    own = node.members.get(node.id)
    special = {
        "backup": {"path": site.folder / f"backup-{next(site.names)}"},
        "backups.schedule": {"folder": site.folder / "backups", "every": "365d"},
        "certs.export": {"request": b"no request"},
        "certs.progress": {"number": 1},
        "certs.wait": {"number": 1},
        "config.apply": {"prefix": "a/"},
        "config.diff": {"first": 0},
        "config.load": {"prefix": "limits", "model": Limits},
        "config.register": {"prefix": "limits", "model": Limits},
        "config.watch": {"since": 0},
        "destroy": {"confirm": "another cluster"},
        "files.get": {"name": "a.txt"},
        "files.put": {"name": "a.txt", "content": "second\n"},
        "files.read": {"name": "a.txt"},
        "files.remove": {"name": "b.txt"},
        "files.results": {"name": "a.txt", "revision": 1},
        "files.rollback": {"revision": node.files.log()[-1].revision},
        "greylist.correspondents.load": {"postfix_log": io.BytesIO()},
        "greylist.lists.load": {"path": site.folder / "list", "about": "sender"},
        "greylist.records.forget": {"client": "192.0.2.99"},
        "greylist.records.forgetting": {"client": "192.0.2.99"},
        "greylist.records.load": {"path": site.folder / "export"},
        "greylist.check_many": {"mails": [Mail(**MAIL)]},
        "greylist.submit_many": {"mails": [Mail(**MAIL)]},
        "members.confirm_clock": {"today": "2001-01-01"},
        "members.get": {"name": own.name},
        "members.invite": {"name": "mx8", "addresses": ["127.0.0.1"]},
        "members.move": {"name": own.name, "host": own.host, "port": own.port, "wait_s": 5.0},
        "members.prefer": {"names": [own.name]},
        "members.remove": {"name": own.name, "wait_s": 5.0},
        "members.rename": {"old": own.name, "new": own.name},
        "members.rename_product": {"product": own.product},
        "members.replace": {"old": "mx9", "new": "mx9", "addresses": ["127.0.0.1"]},
        "members.set_role": {"name": own.name, "role": "voter", "deadline": 5.0},
        "notifications.list": {"acknowledged": True},
        "notifications.subscribe": {"since": 0},
        "propose": {"machine": "runs", "command": ["no such command"]},
        "quarantine.discard": {"id": IDS[-1]},
        "quarantine.discard_many": {"ids": IDS[-2:]},
        "quarantine.hold": {"message": BODY},
        "quarantine.release": {"number": 1, "again": True},
        "quarantine.release_alone": {"id": IDS[1], "number": 1, "again": True},
        "quarantine.release_many": {"ids": IDS[2:3]},
        "quarantine.select": {"sender": "anna@example.net"},
        "query": {"machine": "leases", "read": lambda tables, now: len(tables.scan("leases", b"", None, 10))},
        "submit": {"machine": "runs", "command": ["no such command"]},
        "submit_many": {"machine": "runs", "commands": [["no such command"]]},
        "tokens.revoke": {"token_id": node.tokens.list()[0].token_id},
        "wait_ready": {"seconds": 30.0},
    }.get(path, {})
    found = inspect.signature(attrgetter(path)(node)).parameters
    named = {name: each for name, each in found.items() if each.kind is not each.VAR_KEYWORD}
    required = [name for name, each in named.items() if each.default is each.empty or name == "author"]
    return {name: usual_value(path, name) for name in required if name not in {*special, "apply", "callback"}} | special


def make_call(method, path: str, arguments: dict):
    """Make a call, and return its result, the first items of its stream, or what its callback first receives."""
    called = Future()
    for name in {"apply", "callback"} & inspect.signature(method).parameters.keys():
        arguments = {**arguments, name: lambda *given: called.done() or called.set_result(given)}
    result = method(**arguments)
    with ExitStack() as stack:
        if hasattr(result, "close"):
            stack.callback(result.close)
        if arguments.keys() & {"apply", "callback"}:
            given = called.result(10)
            if isinstance(given[-1], RaftclusterError):
                raise given[-1]
            if path == "submit_many":
                return [given[0], {index: (type(each), each.code) for index, each in given[1].items()}]
            return [list(each) if isinstance(each, tuple | range) else each for each in given]
        if path == "logs":
            return [each for batch in result for each in batch.entries]
        if path == "greylist.records.forgetting":
            return list(result)[-1]  # Every log entry advances the search, so the steps before the result vary.
        return list(islice(result, 1 if path in ENDLESS else None)) if isinstance(result, Iterator) else result


async def await_call(method, arguments: dict):
    """Make an asyncio call, and return its result or the first item of its endless stream."""
    result = method(**arguments)
    if inspect.iscoroutine(result):
        return await result
    async with result:
        return [await anext(result)]


def outcome(method, path: str, arguments: dict, request: bytes, is_awaited: bool):
    try:
        with once(request):
            return asyncio.run(await_call(method, arguments)) if is_awaited else make_call(method, path, arguments)
    except RaftclusterError as error:
        return type(error), error.code, error.message


def types_in(value):
    """Describe a value by its type and by the types of all that it contains."""
    if dataclasses.is_dataclass(value):
        return type(value), [types_in(getattr(value, field.name)) for field in dataclasses.fields(value)]
    if hasattr(value, "_fields"):
        return type(value), [types_in(each) for each in value]
    if isinstance(value, list | tuple):
        return type(value), [types_in(each) for each in value[:1]]
    return type(value)


def differences(site, path: str, changed: dict) -> Iterator[str]:
    """Make a call at all handles with one request id, so that a change is made once and has one result.

    The client goes first, so it makes the change. If the node's own result then differs from call to call, such as a
    new token, only the types are compared.
    """
    request = os.urandom(16)

    def outcome_at(method, is_awaited=False):
        if path in LOGS:
            site.node.maillog.flush()
        return outcome(method, path, arguments_for(site, path) | changed, request, is_awaited)

    at_node = attrgetter(path)(site.node)
    outcome_at(attrgetter(path)(site.client))
    expected = outcome_at(at_node)
    found = {}
    for kind in ("worker", "client"):
        handle = getattr(site, kind)
        found[kind] = outcome_at(attrgetter(path)(handle))
        if asyncio_version(site.node, path):
            found[f"{kind}, asyncio"] = outcome_at(asyncio_version(handle, path), is_awaited=True)
    is_repeatable = outcome_at(at_node) == expected
    for kind, each in found.items():
        if kind.startswith("worker") and is_closed_to_workers(path):
            is_right = isinstance(each, tuple) and each[0] is MissingPrivilege
        else:
            is_right = types_in(each) == types_in(expected) and (each == expected or not is_repeatable)
        if not is_right:
            yield f"{path}({changed}) at the {kind}: {each!a:.600}, not {expected!a:.600}"


@pytest.mark.nightly
def test_every_call_has_the_result_and_the_errors_of_the_node(site):
    found = []
    for path in calls_of(site.node):
        found += differences(site, path, {})
        texts = [name for name, value in arguments_for(site, path).items() if isinstance(value, str)]
        if texts and texts[0] != "author":
            found += differences(site, path, {texts[0]: "no such\0thing"})
    assert not found, "\n".join(found)


def test_every_call_rejects_an_argument_of_a_later_release(site):
    for name, (call, owner) in offered_calls(site.node).items():
        if not call.is_stream and call.shortcut is None:
            declared = signature_of(call.method(owner)).parameters.values()
            named = [each for each in declared if each.kind is not each.VAR_KEYWORD]
            required = {each.name: None for each in named if each.default is each.empty}
            with pytest.raises(Rejected, match=r"added.later|use a client of this version"):
                site.client.call(name, **required, added_later=True)


def test_client_has_objects_leases_and_the_identity_of_its_node(site):
    client, node = site.client, site.node
    assert Runs(client, deadline=30).add(key="by a client") == Runs(node).get(key="by a client") == 1
    with client.lease("of-a-client", seconds=30) as lease:
        assert lease.token in [each.token for each in node.lease.list()]
    for name in ("id", "name", "cluster_id", "has_mail", "closed"):
        assert getattr(client, name) == getattr(site.worker, name) == getattr(node, name)


def test_threads_of_a_client_do_not_use_up_the_control_socket(site, tmp_path):
    with closing(make_control_server(site.node, tmp_path / "control.sock")) as server, Client(tmp_path) as client:
        server.start()
        with ThreadPoolExecutor(16) as threads:
            verdicts = list(threads.map(lambda _: client.greylist.check(**MAIL, deadline=30), range(64)))
        assert not any(verdict.degraded for verdict in verdicts)
        assert server.stats()["connections"] == 1


def test_client_outlasts_its_socket_as_a_worker_does(site, tmp_path):
    site.node.greylist.configure({"on_unavailable": "defer"})
    with Client(tmp_path / "later") as client:
        assert client.greylist.check(**MAIL, deadline=0.01).action == "pass"
        with pytest.raises(NotRunning):
            client.quarantine.release(IDS[0], 1)
        (tmp_path / "later").mkdir()
        for expected in (1, 2):
            with closing(make_control_server(site.node, tmp_path / "later" / "control.sock")) as server:
                server.start()
                assert Runs(client, deadline=30).add(key="restarts") == expected
        verdict = client.greylist.check(**MAIL, deadline=0.1)
        assert (verdict.action, verdict.degraded) == ("defer", True)
    with pytest.raises(Unavailable, match="closed"):
        client.status()


@pytest.mark.parametrize("right", ["read", "change"])
def test_client_of_a_group_cannot_do_what_only_workers_may(site, tmp_path, right):
    def take_lease():
        with client.lease("of-a-group"):
            pass

    with closing(GroupServer(site.node, tmp_path, right, os.getgid())) as server, Client(server.path) as client:
        server.start()
        assert client.about().keys().isdisjoint(["without", "text"])
        assert client.lease.list()
        for call in (
            take_lease,
            Runs(client).add,
            Runs(client).get,
            client.events,
            client.overview,
            lambda: client.config.load("limits", Limits),
            lambda: client.greylist.check(**MAIL),
            lambda: client.maillog.write("antispam", "Deleted"),
        ):
            with pytest.raises(MissingPrivilege):
                call()
        client.close()
        eventually(lambda: server.stats()["connections"] == 0)


def test_client_can_be_passed_to_another_process(site):
    assert copy.deepcopy(site.client).status()["id"] == site.node.id  # This goes through `__reduce__` too.
