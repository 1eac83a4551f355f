"""The `acheck` calls of an event loop are submitted as lists, and each still gets its own answer."""

import asyncio
import threading
from contextlib import closing

import pytest

from raftcluster import Mail, OutcomeUnknown, Rejected, Worker, WorkerServer
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.stages.loop_checks import GROUP_MAILS
from tests.support.builders import make_greylist
from tests.support.held_node import HeldNode
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of, closing_part

pytestmark = pytest.mark.usefixtures("real_nodes")

PATIENT = 60.0


@pytest.fixture
def node():
    node = HeldNode()
    yield node
    backend_of(node.greylist).close()


@pytest.fixture
def worker(node, tmp_path):
    with closing(WorkerServer(node, tmp_path / "w")) as server:
        server.start()
        with Worker(server.path) as worker:
            yield worker


@pytest.fixture(params=["node", "worker"])
def greylist(request):
    return request.getfixturevalue(request.param).greylist


def mail(number, **changes):
    fields = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": f"b@d{number}.example"}
    return fields | {"deadline": PATIENT} | changes


async def check_together(greylist, mails):
    return await asyncio.gather(*(greylist.acheck(**each) for each in mails), return_exceptions=True)


def test_concurrent_calls_are_submitted_in_groups(node, greylist, monkeypatch):
    sizes = []
    submit = greylist._checker.submit
    monkeypatch.setattr(greylist._checker, "submit", lambda *call: (sizes.append(len(call[1])), submit(*call)))
    node.resume()
    count = 1 + GROUP_MAILS + 5
    verdicts = asyncio.run(check_together(greylist, map(mail, range(count))))
    assert [each.text for each in verdicts] == [f"d{number}.example" for number in range(count)]
    assert sorted(sizes) == [1, 5, GROUP_MAILS]
    assert len(node.logged) == count


@pytest.mark.parametrize(
    "fault",
    [{"client": "no address"}, {"recipient": ""}, {"sender": None}, {"deadline": []}, {"deadline": float("nan")}],
)
def test_invalid_call_fails_as_it_does_alone_and_spares_the_others(node, greylist, fault):
    node.resume()
    with pytest.raises(Rejected) as alone:
        greylist.check(**mail(2, **fault))
    *before, error, after = asyncio.run(check_together(greylist, [mail(0), mail(1), mail(2, **fault), mail(3)]))
    assert error.as_dict() == alone.value.as_dict()
    assert [each.text for each in (*before, after)] == ["d0.example", "d1.example", "d3.example"]


def test_verdicts_are_logged_after_the_loop_has_ended(node):
    async def start_and_cancel():
        calls = asyncio.ensure_future(check_together(node.greylist, map(mail, range(5))))
        await asyncio.to_thread(eventually, lambda: len(node.commands) == 5)
        calls.cancel()

    asyncio.run(start_and_cancel())
    node.resume()
    assert [each.reason for each in node.logged] == ["new"] * 5


def test_calls_get_verdicts_while_a_callback_blocks_the_connection(worker, monkeypatch):
    monkeypatch.setattr("raftcluster.mail.greylist.worker.GRACE_SECONDS", 0.0)
    barrier = threading.Barrier(2, timeout=PATIENT)
    worker.greylist.submit(lambda *_: (barrier.wait(), barrier.wait()), **mail(0, spf_pass=True))
    barrier.wait()
    verdicts = asyncio.run(check_together(worker.greylist, [mail(number, deadline=0.01) for number in range(3)]))
    barrier.wait()
    assert [each.reason for each in verdicts] == [OutcomeUnknown.code] * 3


def test_blocking_calls_follow_a_submitted_list_only_until_it_is_answered(node, worker):
    connection = worker._client.connection()
    worker.greylist.submit_many(lambda *_: None, [Mail("192.0.2.7", None, "", "b@example.org")] * 2, deadline=PATIENT)
    assert connection._submitted
    node.resume()
    eventually(lambda: not connection._submitted)


def test_answer_arrives_even_if_the_tick_thread_never_finishes_its_turn():
    after_turn = []
    host = LocalHost([GreylistMachine(), ListsMachine()])
    with closing_part(make_greylist(host, is_tick_thread=lambda: True, call_after_turn=after_turn.append)) as greylist:
        verdict = asyncio.run(asyncio.wait_for(greylist.acheck(**mail(0)), PATIENT))
    assert (verdict.reason, verdict.degraded, len(after_turn)) == ("new", False, 1)
