"""A delivery or a request id from one cluster means nothing in another, unless its item has come along."""

import asyncio
import json
import pickle
import queue
from functools import partial

import msgspec
import pytest

from raftcluster import OutcomeUnknown, once
from raftcluster.objects import Dict, FellBehind, Queue, command
from raftcluster.testing import Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")


class Jobs(Queue[str], name="jobs"):
    @command
    def finish(self, id: int) -> bool:
        return self.acknowledge(id)


class Notes(Dict[str, int], name="notes"): ...


@pytest.fixture
def hosts():
    with Cluster(2, Jobs, Notes, standalone=True) as cluster:
        yield cluster


def join(hosts):
    hosts.client(1).cluster.join(hosts.client(0).cluster.invite("mx1", ["127.0.0.1"]))
    eventually(lambda: hosts.client(1).cluster.state() == "member")


def submitted(method, *arguments):
    outcomes = queue.Queue()
    method.submit(lambda *outcome: outcomes.put(outcome), *arguments)
    return outcomes.get(timeout=60)


def batch_of(method, *arguments):
    batch = method.batch()
    batch.add(*arguments)
    return batch.call()


@pytest.mark.slow
def test_deliveries_from_before_a_join_name_no_job_of_the_joined_cluster(hosts):
    theirs, jobs = Jobs(hosts.worker(0)), Jobs(hosts.worker(1))
    for _ in range(5):
        theirs.put("theirs")
        jobs.put("own")
    deliveries = [jobs.get(), asyncio.run(jobs.aget()), pickle.loads(pickle.dumps(jobs.take()))]
    deliveries += [submitted(jobs.take)[0], *batch_of(jobs.take)]
    ids = [each.id for each in deliveries]
    assert ids == [1, 2, 3, 4, 5]
    join(hosts)
    running = [jobs.take(600) for _ in ids]
    assert [(each.id, each.item) for each in running] == [(number, "theirs") for number in ids]

    for old in ids:
        assert jobs.find(old) is None
        assert not jobs.postpone(old, 1, 0)
        assert not jobs.fail(old, 1)
        assert not jobs.give_back(id=old, attempt=1)
        assert not jobs.acknowledge(old)
        assert not asyncio.run(jobs.acknowledge.acall(old))
        assert submitted(jobs.acknowledge, old) == (False, None)
        for call in (jobs.finish, partial(batch_of, jobs.acknowledge)):
            with pytest.raises(FellBehind, match="another cluster"):
                call(old)

    # To anything but its queue, an id is ordinary data.
    Notes(hosts.worker(1)).set("last", ids[0])
    hosts.worker(1).notifications.publish("info", "done", payload=ids[0])
    hosts.worker(1).config.set("a/last", {"id": ids[0]})
    assert json.dumps(ids[0]) == "1"
    assert all(jobs.postpone(each.id, each.attempt, 600) and jobs.acknowledge(each.id) for each in running)


@pytest.mark.slow
def test_a_request_id_from_before_a_join_is_refused(hosts):
    jobs = Jobs(hosts.worker(1))
    with once("put"):
        jobs.put("once")
    join(hosts)
    for _ in range(2):
        with pytest.raises(OutcomeUnknown, match="before this host joined"), once("put"):
            jobs.put("once")


@pytest.mark.slow
@pytest.mark.parametrize("step", ["leave", "dismantle"])
def test_what_has_come_along_stays_valid(hosts, step):
    join(hosts)
    workers = [hosts.worker(0), hosts.worker(1)]
    with once("put"):
        Jobs(workers[1]).put("job")
    for each in workers:
        Jobs(each).put(each.name)
    ids = [Jobs(each).take(600).id for each in workers]
    revision = workers[1].config.set("a/b", 1)
    former = workers[1].cluster_id
    if step == "leave":
        hosts.client(1).cluster.leave()
    else:
        hosts.client(0).cluster.dismantle("test")
    eventually(lambda: workers[1].cluster_id != former and hosts.client(1).cluster.state() == "standalone")
    eventually(lambda: hosts.client(0).cluster.state() == "standalone" or step == "leave")

    assert workers[1].config.set("a/b", 2, expect_revision=revision)
    with once("put"):
        assert Jobs(workers[1]).put("job") == 1
    (keeper,) = [each for each in map(Jobs, workers) if len(each)]
    for each in map(Jobs, workers):
        is_keeper = bool(len(each))
        assert [each.acknowledge(number) for number in ids] == [is_keeper] * 2
    assert len(keeper) == 1


@pytest.mark.slow
def test_deliveries_stay_valid_on_another_member_and_after_a_restart():
    with Cluster(2, Jobs, replay=False) as cluster:
        worker = cluster.worker(0)
        for _ in range(3):
            Jobs(worker).put("job")
        ids = [Jobs(worker).take(600).id for _ in range(3)]
        assert Jobs(cluster[1]).acknowledge(ids[0])
        assert Jobs(cluster.worker(1)).acknowledge(ids[1])
        cluster.stop(0)
        cluster.start(0)
        assert Jobs(worker).acknowledge(ids[2])


def test_msgspec_encodes_revisions_positions_and_the_ids_of_items():
    with Cluster(1, Jobs, replay=False) as cluster:
        worker = cluster.worker(0)
        jobs = Jobs(worker)
        numbers = [worker.config.set("a/b", 1), worker.notifications.publish("info", "text")]
        numbers += [jobs.schedule("dead", max_attempts=1), worker.config.entry("a/b").position]
        jobs.fail(jobs.take().id, 1)
        records = [*worker.config.history("a/b"), *worker.notifications.list(), *jobs.dead_letters()]

    assert json.loads(msgspec.json.encode(numbers)) == numbers
    assert len(json.loads(msgspec.json.encode(records))) == 3
