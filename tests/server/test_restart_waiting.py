"""Calls wait while a service restarts its node, however short their deadlines. tests/e2e has this with Postfix."""

import asyncio
import dataclasses
import smtplib
import socket
import stat
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from functools import partial

import pytest

from raftcluster import Client, Envelope, Mail, Service, ServiceProcess, Standalone, TryAgain, Unavailable, Worker
from raftcluster.assembly.restarts import Restarter
from raftcluster.calls.socket_pool import SocketPool
from raftcluster.consensus import snapshots
from raftcluster.internal import limits
from raftcluster.internal.system import hash_seed
from raftcluster.internal.waiting.call_slots import CALLS_AT_ONCE
from raftcluster.internal.waiting.steps import WRITES_AT_ONCE
from raftcluster.lifecycle import keeping_data
from raftcluster.mail.greylist.stages.sliced_list import LIST_IN_FLIGHT
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.membership.joining import address_trial
from raftcluster.membership.teardown.destruction_recorder import DestructionRecorder
from raftcluster.objects import FellBehind
from raftcluster.server import call_server
from raftcluster.testing import Cluster
from tests.library.set_orders import Orders
from tests.server.policy_request import REQUEST
from tests.support.helpers import eventually, free_ports
from tests.support.smtp_server import SmtpServer

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

MAIL = {"client": "192.0.2.7", "sender": "anna@example.net", "recipient": "ben@example.org"}
DEADLINE = 1.0
OVERDUE_SECONDS = 2.5
"""Longer than `DEADLINE` and the grace period of an asyncio check."""


@dataclasses.dataclass
class Settings:
    per_hour: int = 100


@pytest.fixture
def joining(tmp_path, monkeypatch):
    """Yield a host's directory and ports, and a function that begins its join and returns one that lets it finish."""
    port, policy, lmtp = free_ports(3)
    has_stopped, may_go_on = threading.Event(), threading.Event()
    finish = keeping_data.finish

    def paused_finish(path):
        has_stopped.set()
        may_go_on.wait()
        finish(path)

    monkeypatch.setattr(keeping_data, "finish", paused_finish)
    with ExitStack() as running:
        cluster = running.enter_context(Cluster(1, replay=False, quarantine=True))
        standalone = Standalone(cluster="own", node="mx1", listen=("127.0.0.1", port), realm="standalone")
        servers = {"policy": f"inet:127.0.0.1:{policy}", "quarantine": ("127.0.0.1", lmtp), "deadline": 30}
        running.enter_context(Service(tmp_path / "n", standalone=standalone, nameservers="none", **servers))
        pool = running.enter_context(ThreadPoolExecutor(1))
        running.callback(may_go_on.set)

        def begin():
            invitation = cluster.client(0).cluster.invite("mx1", ["127.0.0.1"])
            joined = pool.submit(Client(tmp_path / "n").cluster.join, invitation)
            assert has_stopped.wait(60)
            return lambda: may_go_on.set() or joined.result()

        yield tmp_path / "n", policy, lmtp, begin


def test_workers_and_postfix_are_answered_by_the_next_node(joining):
    path, policy, lmtp, begin = joining
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")

    def ask_policy():
        with socket.create_connection(("127.0.0.1", policy)) as connection:
            connection.sendall(REQUEST)
            return connection.recv(1000)

    with (
        Worker(path) as worker,
        Worker(path) as unused,
        Worker(path, patience=0) as impatient,
        Client(path) as client,
        smtplib.LMTP("127.0.0.1", lmtp, "mx1") as open_session,
        ThreadPoolExecutor(16) as pool,
    ):
        assert worker.greylist.check(**MAIL).reason == "new"
        finish = begin()
        greylist = worker.greylist
        calls = {
            "check": lambda: greylist.check(**MAIL, deadline=DEADLINE).reason,
            "first call": lambda: unused.greylist.check(**MAIL, deadline=DEADLINE).reason,
            "acheck": lambda: asyncio.run(greylist.acheck(**MAIL, deadline=DEADLINE)).reason,
            "check_many": lambda: greylist.check_many([Mail(**MAIL)], deadline=DEADLINE)[0].reason,
            "acheck_many": lambda: asyncio.run(greylist.acheck_many([Mail(**MAIL)], deadline=DEADLINE))[0].reason,
            "set": lambda: worker.config.set("a/b", 1, deadline=2 * DEADLINE),
            "hold": lambda: worker.quarantine.hold(envelope, b"Subject: a\r\n\r\n"),
            "client": lambda: len(client.members.list()),
            "policy": ask_policy,
            "lmtp": lambda: open_session.sendmail("anna@example.net", "ben@example.org", "Subject: b\r\n\r\n"),
        }
        futures = {name: pool.submit(call) for name, call in calls.items()}
        assert impatient.greylist.check(**MAIL, deadline=0.1).degraded
        assert not wait(futures.values(), OVERDUE_SECONDS, "FIRST_COMPLETED").done
        finish()
        results = {name: future.result() for name, future in futures.items()}
        # No check finds the triplet new, so the host's records were merged first. On a busy machine, the new node's
        # own commit may take longer than a check's short deadline.
        assert {results[name] for name in list(calls)[:5]} <= {"early", "outcome-unknown"}
        assert greylist.check(**MAIL).reason == "early"
        assert (results["client"], results["lmtp"], worker.config.get("a/b")) == (2, {}, 1)
        assert b"Greylisted" in results["policy"]
        assert len(client.quarantine.list().messages) == 2


def test_check_that_moves_to_the_shared_socket_after_the_step_keeps_its_deadline(joining, monkeypatch):
    path, _, _, begin = joining
    with Worker(path) as worker, ThreadPoolExecutor(2) as pool:
        finish = begin()
        single = pool.submit(worker.greylist.check, **MAIL, deadline=OVERDUE_SECONDS)
        many = pool.submit(worker.greylist.check_many, [Mail(**MAIL)], deadline=OVERDUE_SECONDS)
        assert not wait([single, many], OVERDUE_SECONDS + 0.5, "FIRST_COMPLETED").done
        monkeypatch.setattr(SocketPool, "_may_have_socket", lambda *_: False)
        finish()
        assert [each.degraded for each in (single.result(), *many.result())] == [False, False]


def test_calls_of_several_requests_have_a_fresh_deadline_after_the_step(joining, monkeypatch):
    path, _, _, begin = joining
    deadline = 3.0
    monkeypatch.setattr(limits, "CALL_SECONDS", deadline)  # A lease takes no deadline.
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")

    async def crowd(call, count):
        return set(await asyncio.gather(*(call() for _ in range(count + 1))))

    def hold_lease(worker):
        with worker.lease("blocking", seconds=deadline) as lease:
            return lease.held

    async def ahold_lease(worker):
        async with worker.lease("awaited", seconds=deadline) as lease:
            return lease.held

    async def aload(worker):
        return (await worker.config.aload("known")).per_hour

    def read_twice(tables, now):
        return tables.get("leases", b"a"), tables.get("leases", b"b")

    message = b"Subject: a\r\n\r\n" + 300_000 * b"a\n"
    calls = {
        "load": lambda worker: worker.config.load("known").per_hour == 100,
        "first load": lambda worker: worker.config.load("new", Settings).per_hour == 100,
        "register": lambda worker: worker.config.register("other", Settings, deadline=deadline) == 1,
        "typed set": lambda worker: worker.config.set("known/per_hour", 100, deadline=deadline),
        "query": lambda worker: worker.query("lease", read_twice, deadline=deadline) == (None, None),
        "hold": lambda worker: worker.quarantine.hold(envelope, message, deadline=deadline),
        "lease": hold_lease,
        "async lease": lambda worker: asyncio.run(ahold_lease(worker)),
        "many loads": lambda worker: asyncio.run(crowd(partial(aload, worker), CALLS_AT_ONCE)) == {100},
        "many reads": lambda worker: asyncio.run(crowd(partial(worker.config.aget, "unset"), CALLS_AT_ONCE)) == {None},
        "many changes": lambda worker: asyncio.run(crowd(partial(worker.config.aset, "a/b", 1), WRITES_AT_ONCE)),
    }
    with ExitStack() as running, ThreadPoolExecutor(len(calls)) as pool:
        # With one worker, the answer to any call would restart the deadlines of all.
        workers = {name: running.enter_context(Worker(path, timeout=deadline)) for name in calls}
        for worker in workers.values():
            worker.config.register("known", Settings)
        finish = begin()
        futures = {name: pool.submit(call, workers[name]) for name, call in calls.items()}
        wait(futures.values(), deadline + 1.5, "FIRST_COMPLETED")
        assert not [name for name, future in futures.items() if future.done()]
        finish()
        outcomes = {name: future.exception() or bool(future.result()) for name, future in futures.items()}
        assert outcomes == dict.fromkeys(calls, True)


@pytest.mark.nightly
def test_long_list_and_the_checks_behind_it_wait_for_the_next_node(joining):
    path, _, _, begin = joining
    mails = [Mail(**MAIL | {"sender": f"{number}@example.net"}) for number in range(4 * LIST_IN_FLIGHT)]
    with Worker(path) as worker, ThreadPoolExecutor(2) as pool:
        finish = begin()
        listed = pool.submit(worker.greylist.check_many, mails, deadline=4)
        eventually(lambda: worker._client.connection().postponed_until)
        single = pool.submit(asyncio.run, worker.greylist.acheck(**MAIL, deadline=4))
        assert not wait([listed, single], 4 + OVERDUE_SECONDS, "FIRST_COMPLETED").done
        finish()
        assert {each.reason for each in [*listed.result(), single.result()]} == {"new"}


def test_first_call_of_a_worker_waits_for_a_service_of_3_0_that_starts_over(tmp_path):
    path = tmp_path / "n"
    standalone = Standalone(cluster="test", node="mx1", listen=("127.0.0.1", *free_ports(1)))
    with ExitStack() as running:
        running.enter_context(Service(path, standalone=standalone, nameservers="none"))
        entrance = tmp_path / "workers.sock"
        silent = running.enter_context(socket.create_server(str(entrance), family=socket.AF_UNIX))
        entrance.chmod(0o600 | stat.S_ISVTX)
        worker = running.enter_context(Worker(entrance))
        checked = running.enter_context(ThreadPoolExecutor(1)).submit(worker.greylist.check, **MAIL, deadline=DEADLINE)
        assert not wait([checked], 2 * DEADLINE).done
        (path / "workers.sock").replace(entrance)
        silent.close()
        assert checked.result().reason in ("new", "outcome-unknown")  # The latter is for a busy machine.


@pytest.mark.parametrize(
    "change",
    [lambda config: config.set("a/per_hour", 100), lambda config: config.register("a", Settings)],
    ids=["with a request id", "without one"],
)
def test_dismantled_host_decides_checks_at_once_and_leaves_changes_to_the_next_node(monkeypatch, change):
    is_marking, may_go_on = threading.Event(), threading.Event()
    mark = DestructionRecorder.mark

    def late_mark(*arguments, **options):
        is_marking.set()
        may_go_on.wait()
        mark(*arguments, **options)

    monkeypatch.setattr(DestructionRecorder, "mark", late_mark)
    with Cluster(1, standalone=True) as cluster, ThreadPoolExecutor(2) as pool:
        worker = cluster.worker(0)
        try:
            cluster.client(0).destroy("test", keep_data=True)
            assert cluster.client(0).cluster.state() == "leaving"
            assert is_marking.wait(60)
            begun = cluster.client(0).status()["workers"].get("calls")
            changed = pool.submit(change, worker.config)
            eventually(lambda: worker._client.connection().postponed_until)
            # Once the other members have left, the node could not learn the outcome of a change that it has begun.
            assert cluster.client(0).status()["workers"].get("calls") == begun
            verdicts = [worker.greylist.check(**MAIL, deadline=20) for _ in range(2)]
            assert [(each.reason, each.degraded) for each in verdicts] == [("new", False), ("early", False)]
        finally:
            may_go_on.set()
        assert changed.result() == 1  # It is the first revision, or the first version.
        assert worker.greylist.check(**MAIL, deadline=20).reason == "early"
        assert cluster[0].maillog.flush()
        reasons = [each.reason for each in cluster[0].maillog.read() if each.sender == MAIL["sender"]]
        assert reasons == ["new", "early", "early"]


def test_removed_node_leaves_listings_and_watches_to_the_next_node(monkeypatch):
    is_removed, may_go_on = threading.Event(), threading.Event()
    stop_node = Restarter._stop_node

    def late_stop(restarter):
        is_removed.set()
        may_go_on.wait()
        stop_node(restarter)

    with Cluster(2, standalone=True) as cluster, ThreadPoolExecutor(2) as pool:
        cluster.client(1).cluster.join(cluster.client(0).cluster.invite("mx1", ["127.0.0.1"]))
        worker = cluster.worker(1)
        worker.config.set("a/b", 1)
        monkeypatch.setattr(Restarter, "_stop_node", late_stop)
        with worker.config.watch("a/") as changes:
            try:
                watched = pool.submit(next, changes)
                cluster.client(0).members.remove(cluster[1].name)
                assert is_removed.wait(60)
                listed = pool.submit(lambda: list(worker.config.history("a/b")))
                eventually(lambda: listed.done() or worker._client.connection().postponed_until)
            finally:
                may_go_on.set()
            assert [each.value for each in listed.result()] == [1]
            with pytest.raises(FellBehind):
                watched.result()


def test_listing_that_is_complete_when_its_node_closes_is_answered(joining, monkeypatch):
    path, *_ = joining
    with Worker(path) as worker:
        worker.config.set("a/b", 1)
        monkeypatch.setattr(call_server.CallServer, "_awaits_next_node", lambda server: True)
    with Worker(path) as worker:
        assert [each.value for each in worker.config.history("a/b")] == [1]


@pytest.mark.parametrize(
    ("owner", "step"), [(keeping_data, "save_and_verify"), (address_trial, "as_member"), (snapshots, "serve")]
)
def test_joining_host_decides_checks_during_its_backup_its_admission_and_its_copy(monkeypatch, owner, step):
    has_begun, may_go_on = threading.Event(), threading.Event()
    original = getattr(owner, step)
    calls = []

    def slowly(*arguments, **options):
        calls.append(step)
        has_begun.set()
        may_go_on.wait()
        return original(*arguments, **options)

    monkeypatch.setattr(owner, step, slowly)
    known = {**MAIL, "client": "198.51.100.7"}
    with Cluster(2, standalone=True) as cluster, ThreadPoolExecutor(2) as pool:
        worker = cluster.worker(1)
        assert worker.greylist.check(**known, deadline=20).reason == "new"
        try:
            joined = pool.submit(cluster.client(1).cluster.join, cluster.client(0).cluster.invite("mx1", ["127.0.0.1"]))
            assert has_begun.wait(60)
            changed = pool.submit(worker.config.set, "a/b", 1)
            eventually(lambda: worker._client.connection().postponed_until)
            verdicts = [worker.greylist.check(**mail, deadline=20) for mail in (known, MAIL)]
            assert [(each.reason, each.degraded) for each in verdicts] == [("early", False), ("new", False)]
        finally:
            may_go_on.set()
        joined.result()
        changed.result()
        eventually(lambda: cluster[0].greylist.stats()["records"] == 2)
        assert (len(calls), cluster[0].config.get("a/b", consistency="linearizable")) == (1, 1)


def test_join_lets_a_running_release_record_its_outcome(tmp_path, monkeypatch):
    monkeypatch.setattr(call_server, "DRAIN_SECONDS", 60)
    has_arrived, may_answer = threading.Event(), threading.Event()
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")
    standalone = Standalone(cluster="own", node="mx1", listen=("127.0.0.1", *free_ports(1)), realm="standalone")
    with (
        SmtpServer() as smtp,
        Cluster(1, replay=False, quarantine=True) as cluster,
        Service(tmp_path, standalone=standalone, nameservers="none", quarantine=True, release=f"127.0.0.1:{smtp.port}"),
        Worker(tmp_path) as worker,
        Client(tmp_path) as client,
        ThreadPoolExecutor(3) as pool,
    ):

        def change_until_postponed():
            while not may_answer.wait(0.01):
                worker.config.set("a/b", 1)

        smtp.before["."] = lambda: has_arrived.set() or may_answer.wait()
        message = worker.quarantine.hold(envelope, b"Subject: a\r\n\r\n")
        try:
            released = pool.submit(worker.quarantine.release, message, 1)
            assert has_arrived.wait(60)
            joined = pool.submit(client.cluster.join, cluster.client(0).cluster.invite("mx1", ["127.0.0.1"]))
            changed = pool.submit(change_until_postponed)
            eventually(lambda: worker._client.connection().postponed_until)
        finally:
            may_answer.set()
        assert released.result().state == "delivered"
        joined.result()
        changed.result()
        eventually(lambda: cluster[0].quarantine.list().messages)
        assert [each.state for each in cluster[0].quarantine.show(message).recipients] == ["delivered"]
        assert len(smtp.taken) == 1


def test_batch_of_releases_that_a_dismantling_overtakes_runs_on_the_next_node(tmp_path, monkeypatch):
    has_begun, may_go_on = threading.Event(), threading.Event()
    try_release, mark = Quarantine._try_release, DestructionRecorder.mark

    def late_release(*arguments):
        has_begun.set()
        may_go_on.wait()
        return try_release(*arguments)

    def late_mark(*arguments, **options):
        may_go_on.set()
        eventually(lambda: released.done() or worker._client.connection().postponed_until)
        mark(*arguments, **options)

    monkeypatch.setattr(Quarantine, "_try_release", late_release)
    monkeypatch.setattr(DestructionRecorder, "mark", late_mark)
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")
    standalone = Standalone(cluster="own", node="mx1", listen=("127.0.0.1", *free_ports(1)))
    with (
        SmtpServer() as smtp,
        Service(tmp_path, standalone=standalone, nameservers="none", quarantine=True, release=f"127.0.0.1:{smtp.port}"),
        Worker(tmp_path) as worker,
        Client(tmp_path) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        message = worker.quarantine.hold(envelope, b"Subject: a\r\n\r\n")
        try:
            released = pool.submit(worker.quarantine.release_many, [message])
            assert has_begun.wait(60)
            client.cluster.dismantle(confirm="own")
        finally:
            may_go_on.set()
        assert ([each.outcome for each in released.result()], len(smtp.taken)) == (["delivered"], 1)


def test_host_joins_although_the_copy_before_its_restart_fails(monkeypatch):
    serve = snapshots.serve

    def break_off_once(store, stream, *arguments, **options):
        monkeypatch.setattr(snapshots, "serve", serve)
        stream.abort()

    monkeypatch.setattr(snapshots, "serve", break_off_once)
    with Cluster(2, standalone=True) as cluster:
        cluster.client(0).config.set("a/b", 1)
        cluster.client(1).cluster.join(cluster.client(0).cluster.invite("mx1", ["127.0.0.1"]))
        assert snapshots.serve is serve
        eventually(lambda: cluster.client(1).cluster.state() == "member")
        assert cluster.client(1).config.get("a/b") == 1


def test_service_stops_during_the_copy_and_is_a_member_at_its_next_start(tmp_path, monkeypatch):
    has_begun, has_stopped = threading.Event(), threading.Event()
    serve = snapshots.serve

    def never_end(store, stream, *arguments, **options):
        index, anchor = eventually(store.anchor, what="the member's first checkpoint")
        stream.send({"index": index, "anchor": anchor})
        has_begun.set()
        while not has_stopped.wait(0.1):
            stream.send(b"more")

    monkeypatch.setattr(snapshots, "serve", never_end)
    standalone = Standalone(cluster="own", node="mx1", listen=("127.0.0.1", *free_ports(1)), realm="standalone")
    service = partial(Service, tmp_path / "n", standalone=standalone, nameservers="none")
    with Cluster(1, replay=False) as cluster, Client(tmp_path / "n") as client, ThreadPoolExecutor(1) as pool:
        try:
            with service():
                pool.submit(client.cluster.join, cluster.client(0).cluster.invite("mx1", ["127.0.0.1"]))
                assert has_begun.wait(60)
        finally:
            has_stopped.set()
        monkeypatch.setattr(snapshots, "serve", serve)
        with service():
            eventually(lambda: client.cluster.state() == "member")


def test_calls_stop_waiting_for_a_step_that_hangs(joining, monkeypatch):
    path, _, _, begin = joining
    monkeypatch.setattr(limits, "RESTART_SECONDS", 0.0)
    finish = begin()
    with Worker(path) as worker:
        assert worker.greylist.check(**MAIL).degraded
        with pytest.raises(TryAgain, match="changing its cluster"):
            worker.config.set("a/b", 1)
        finish()
        eventually(lambda: not worker.greylist.check(**MAIL).degraded)


@pytest.mark.nightly
def test_service_process_goes_on_with_the_hash_seed_of_the_cluster_that_it_joins(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    with ExitStack() as running:
        services = []
        for name, port in zip(("mx1", "mx2"), free_ports(2), strict=True):
            standalone = Standalone(cluster="test", node=name, listen=("127.0.0.1", port))
            service = ServiceProcess(tmp_path / name, app="tests.library.set_orders:Orders", standalone=standalone)
            services.append(running.enter_context(service))
        first, second = (running.enter_context(Client(tmp_path / name)) for name in ("mx1", "mx2"))
        assert Orders(first).order() != Orders(second).order()
        is_over = threading.Event()

        def check_continually():
            degraded = 0
            while not is_over.wait(0.01):
                degraded += services[1].worker.greylist.check(**MAIL, deadline=2).degraded
            return degraded

        checks = running.enter_context(ThreadPoolExecutor(1)).submit(check_continually)
        running.callback(is_over.set)
        second.cluster.join(first.cluster.invite("mx2", ["127.0.0.1"]))
        assert hash_seed.read(tmp_path / "mx1") == hash_seed.read(tmp_path / "mx2")
        assert Orders(first).order() == Orders(second).order()
        assert Orders(second).variable() is None
        eventually(lambda: second.cluster.state() == "member")
        second.cluster.leave()
        is_over.set()
        assert checks.result() == 0
        assert not services[1].wait(0)
    assert [each.end_reason for each in services] == ["stopped"] * 2


def test_host_and_its_watches_go_on_after_a_join_that_fails(joining, monkeypatch):
    path, _, _, begin = joining

    def lose_connection(*_, **__):
        raise Unavailable("the member has gone")

    monkeypatch.setattr(keeping_data, "join", lose_connection)
    with Worker(path) as worker, closing(worker.config.watch("a/", since=0)) as changes:
        worker.config.set("a/b", 1)
        assert next(changes).key == "a/b"
        finish = begin()
        with pytest.raises(Unavailable, match="the member has gone"):
            finish()
        worker.config.set("a/c", 1)
        assert next(changes).key == "a/c"
