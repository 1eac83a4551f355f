"""`Service.await_stop` ends for the same reasons as `Service.wait`, and can be canceled."""

import asyncio

import pytest

import raftcluster
from raftcluster.server import stoppable
from tests.support.helpers import PATIENCE_SECONDS, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.fixture
def service(tmp_path):
    raftcluster.init(tmp_path / "data", cluster="shop", node="a", listen=("127.0.0.1", *free_ports(1)), mail=False)
    with raftcluster.Service(tmp_path / "data", ready_seconds=PATIENCE_SECONDS) as running:
        yield running


async def wait_during(service, action, tasks=1):
    waiting = [asyncio.create_task(service.await_stop()) for _ in range(tasks)]
    await asyncio.sleep(0)
    assert not any(task.done() for task in waiting)
    await asyncio.to_thread(action)
    return await asyncio.wait_for(asyncio.gather(*waiting), PATIENCE_SECONDS)


def test_stopping_the_service_wakes_all_waiting_tasks_without_polling(service, monkeypatch):
    monkeypatch.setattr(stoppable, "LOOK_SECONDS", 3600)
    assert asyncio.run(wait_during(service, service.stop, tasks=3)) == [True] * 3


def test_timed_out_or_canceled_wait_leaves_the_service_running(service):
    async def cancel():
        task = asyncio.create_task(service.await_stop())
        assert await service.await_stop(0.01) is False
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(cancel())
    assert service.node.config.set("a", 1)
    service.stop()
    assert asyncio.run(service.await_stop()) is True


def test_wait_returns_when_the_node_is_closed(service):
    assert asyncio.run(wait_during(service, service.node.close)) == [True]


def test_service_wait_raises_if_the_node_fails(service, monkeypatch):
    def fail():
        monkeypatch.setattr(raftcluster.Node, "failure", raftcluster.StorageFailed("the disk failed", subject="disk"))

    with pytest.raises(raftcluster.StorageFailed):
        asyncio.run(wait_during(service, fail))
