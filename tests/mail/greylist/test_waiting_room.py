"""Under overload, checks are queued. Those that time out there get one degraded verdict and are never submitted."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import pytest

from raftcluster import Mail, OutcomeUnknown, Rejected, Unavailable, Worker, WorkerServer
from raftcluster.mail.greylist.stages import overdue, waiting_room
from raftcluster.testing import Cluster
from tests.support.held_node import HeldNode
from tests.support.helpers import eventually
from tests.support.parts import backend_of

pytestmark = pytest.mark.slow

IN_FLIGHT = 4_096
LONG = IN_FLIGHT + 1_100
PATIENT = 600
MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr("raftcluster.mail.greylist.stages.overdue.GRACE_SECONDS", 0.0)
    node = HeldNode()
    yield node
    backend_of(node.greylist).close()


@pytest.fixture
def worker(node, tmp_path):
    with closing(WorkerServer(node, tmp_path / "workers.sock")) as server:
        server.start()
        with Worker(server.path) as worker:
            worker.about()
            yield worker


@pytest.fixture(params=["node", "worker"])
def greylist(request):
    return request.getfixturevalue(request.param).greylist


@pytest.fixture(params=["threads", "asyncio"])
def check_many(request, greylist):
    if request.param == "threads":
        return greylist.check_many
    return lambda mails, deadline: asyncio.run(greylist.acheck_many(mails, deadline=deadline))


def mails(count):
    return [Mail(**{**MAIL, "recipient": f"b@d{number}.example"}) for number in range(count)]


def fill(node, greylist):
    greylist.submit_many(lambda *_: None, mails(IN_FLIGHT), deadline=PATIENT)
    eventually(lambda: len(node.commands) == IN_FLIGHT)


def test_checks_that_expire_in_the_queue_are_never_submitted(node, greylist):
    async def check():
        patient = asyncio.gather(*(greylist.acheck(**MAIL, deadline=PATIENT) for _ in range(10)))
        await asyncio.sleep(0)  # The tasks make their calls while there is no room.
        assert (await greylist.acheck(**MAIL, deadline=0.01)).degraded
        assert [each.degraded for each in await greylist.acheck_many(mails(2), deadline=0.01)] == [True, True]
        node.resume()
        return await patient

    fill(node, greylist)
    assert [each.degraded for each in asyncio.run(check())] == [False] * 10
    assert len(node.commands) == IN_FLIGHT + 10


def test_worker_with_a_full_queue_rejects_new_submissions(node, worker):
    async def check_and_close():
        waiting = asyncio.create_task(worker.greylist.acheck(**MAIL, deadline=PATIENT))
        await asyncio.sleep(0)
        worker.close()
        return await waiting

    fill(node, worker.greylist)
    with pytest.raises(Unavailable, match="are pending"):
        worker.greylist.submit(lambda *_: None, **MAIL)
    assert asyncio.run(check_and_close()).degraded


def test_large_batch_is_processed_in_order_in_chunks(node, check_many):
    with ThreadPoolExecutor() as pool:
        result = pool.submit(check_many, mails(LONG), deadline=PATIENT)
        eventually(lambda: len(node.commands) >= IN_FLIGHT // 2 or result.done())
        submitted = len(node.commands)
        node.resume()
    assert submitted <= IN_FLIGHT
    assert [(each.reason, each.text) for each in result.result()] == [("new", f"d{n}.example") for n in range(LONG)]
    assert len(node.logged) == LONG


def test_exempt_mail_is_accepted_even_if_its_batch_times_out(node, check_many):
    *verdicts, last = check_many([*mails(LONG), Mail(**MAIL, authenticated=True)], deadline=0.1)
    assert [(each.degraded, each.text) for each in verdicts] == [(True, f"d{n}.example") for n in range(LONG)]
    assert last.reason == "authenticated"
    assert len(node.commands) <= IN_FLIGHT


@pytest.mark.parametrize("count", [1, LONG])
def test_timed_out_check_is_counted_once(node, count):
    node.greylist.check(**MAIL, deadline=0.01)
    node.greylist.check_many(mails(count), deadline=0.1)
    node.host.failure = OutcomeUnknown("too late")
    node.resume()
    assert node.greylist.stats()["degraded"] == {"pass": 0, "defer": count + 1}
    assert len(node.logged) == count + 1


def test_whole_batch_is_rejected_if_the_last_chunk_has_an_invalid_mail(node, check_many):
    with pytest.raises(Rejected, match=rf"^mails\[{LONG}\]: client"):
        check_many([*mails(LONG), Mail(**{**MAIL, "client": "none"})], deadline=PATIENT)
    assert node.commands == []


def test_canceling_a_batch_skips_its_remaining_mails(node):
    async def cancel():
        task = asyncio.create_task(node.greylist.acheck_many(mails(LONG), deadline=PATIENT))
        await asyncio.to_thread(eventually, lambda: len(node.commands) >= IN_FLIGHT)
        task.cancel()
        await asyncio.wait([task])

    asyncio.run(cancel())
    node.resume()
    assert len(node.commands) == IN_FLIGHT
    assert len(node.logged) == IN_FLIGHT


def test_large_batch_returns_one_verdict_per_message(node):
    answers = []
    node.greylist.submit_many(lambda *part: answers.extend(zip(*part, strict=True)), mails(LONG), deadline=PATIENT)
    node.resume()
    eventually(lambda: len(answers) >= LONG)
    assert sorted((place, each.text) for place, each in answers) == [(n, f"d{n}.example") for n in range(LONG)]


@pytest.mark.usefixtures("real_nodes")
@pytest.mark.parametrize("settings", [{"on_unavailable": "local"}, {"replicate": False}], ids=["local", "unreplicated"])
def test_checks_over_capacity_are_decided_locally(settings, monkeypatch):
    monkeypatch.setattr(overdue, "GRACE_SECONDS", PATIENT)
    monkeypatch.setattr(overdue, "PROMISED_SECONDS", PATIENT)
    monkeypatch.setattr("raftcluster.internal.throttling.deadline_queue.MAX_IN_FLIGHT", 0)
    with Cluster(1, replay=False) as cluster:
        greylist = cluster[0].greylist
        greylist.configure(settings)
        assert greylist.check(**MAIL, deadline=0.001).reason == "new"
        assert {each.reason for each in greylist.check_many(mails(LONG), deadline=0.001)} == {"new"}


@pytest.mark.parametrize(
    ("thread", "has_outage", "expected"),
    [("application", False, 1), ("application", True, 0), ("raftcluster-workers", False, 0)],
)
def test_backpressure_blocks_only_application_threads_in_a_healthy_cluster(
    node, monkeypatch, thread, has_outage, expected
):
    pauses = []
    fill(node, node.greylist)
    node.greylist.submit(lambda *_: None, **MAIL, deadline=PATIENT)
    monkeypatch.setattr(waiting_room, "time", SimpleNamespace(monotonic=time.monotonic, sleep=pauses.append))
    if has_outage:
        outage = SimpleNamespace(can_elect=True, since=time.monotonic())
        monkeypatch.setattr(backend_of(node.greylist).decider, "_outage", lambda: outage)
    with ThreadPoolExecutor(thread_name_prefix=thread) as pool:
        pool.submit(node.greylist.submit_many, lambda *_: None, mails(100), deadline=PATIENT).result()
    assert len(pauses) == expected


def test_zero_deadline_does_not_prevent_submitting_a_batch(node):
    node.greylist.check_many(mails(IN_FLIGHT), deadline=0)
    assert len(node.commands) == IN_FLIGHT


def test_large_batch_is_submitted_all_at_once_during_an_outage(node, monkeypatch):
    node.greylist.configure({"on_unavailable": "local"})
    outage = SimpleNamespace(can_elect=True, since=time.monotonic())
    monkeypatch.setattr(backend_of(node.greylist).decider, "_outage", lambda: outage)
    node.greylist.submit_many(lambda *_: None, mails(LONG), deadline=PATIENT)
    assert len(node.commands) == LONG
