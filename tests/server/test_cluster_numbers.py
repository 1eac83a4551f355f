"""A number or a request id from one cluster means nothing in another, unless its item has come along."""

import asyncio
import json
import pickle
import queue
from contextlib import closing
from functools import partial

import pytest

from raftcluster import OutcomeUnknown, RevisionMismatch, once
from raftcluster.config import remote as config_calls
from raftcluster.internal.annotations import signature_of
from raftcluster.mail.files import remote as file_calls
from raftcluster.mail.greylist import remote as greylist_calls
from raftcluster.node import machine_calls
from raftcluster.notifications import remote as notification_calls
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
def test_ids_from_before_a_join_name_no_job_of_the_joined_cluster(hosts):
    theirs, jobs = Jobs(hosts.worker(0)), Jobs(hosts.worker(1))
    for each in (theirs, jobs):
        each.schedule("dead", max_attempts=1)
        each.fail(each.take().id, 1)
    (letter,) = jobs.dead_letters()
    ids = [jobs.put("own"), submitted(jobs.put, "own")[0], *batch_of(jobs.put, "own")]
    ids += [jobs.get().id, asyncio.run(jobs.aget()).id, pickle.loads(pickle.dumps(jobs.take())).id]
    assert ids == [2, 3, 4, 2, 3, 4]
    for _ in range(3):
        theirs.put("theirs")
    join(hosts)
    running = [jobs.take(600) for _ in range(3)]
    assert [(each.id, each.item) for each in running] == [(2, "theirs"), (3, "theirs"), (4, "theirs")]

    assert not jobs.retry(letter.id)
    assert not jobs.discard(letter.id)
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
    assert json.dumps(ids[0]) == "2"
    assert all(jobs.postpone(each.id, each.attempt, 600) and jobs.acknowledge(each.id) for each in running)
    assert theirs.discard(1)


@pytest.mark.slow
def test_revisions_positions_and_request_ids_from_before_a_join_are_refused(hosts):
    for worker in map(hosts.worker, (0, 1)):
        with worker.config.watch() as changes, Notes(worker).table.watch() as rows:
            revision = worker.config.set("a/b", worker.name)
            Notes(worker).set("a", 1)
            change, row = next(changes), next(rows)
        settings = worker.greylist.configure({"delay": 61})
        position = worker.notifications.publish("info", worker.name)
    config, notifications = worker.config, worker.notifications
    revisions = [revision, change.revision, config.revision(), config.entry("a/b").revision]
    revisions += [config.history("a/b")[0].revision, config.diff(0)[0].after.revision]
    applied = []
    with closing(config.apply("a/", lambda values, revision: applied.append(revision))):
        eventually(lambda: applied)
    positions = [position, notifications.last(), notifications.list()[-1].position]
    with once("put"):
        Jobs(worker).put("once")
    join(hosts)
    assert (config.entry("a/b").revision, worker.greylist.settings_revision()) == (revision, settings)

    for old in revisions:
        for call in (
            partial(config.set, "a/b", "lost update", expect_revision=old),
            partial(config.delete, "a/b", expect_revision=old),
            partial(config.transact, [["a/b", "revision", old]], [["delete", "a/b"]]),
            partial(worker.greylist.configure, {"delay": 62}, expect_revision=settings),
        ):
            with pytest.raises(RevisionMismatch):
                call()
    calls = [partial(call, revision) for call in (config.at, config.diff, config.rollback)]
    calls += [partial(notifications.acknowledge, old) for old in positions]
    calls += [partial(call, "pager", position) for call in (notifications.advance, notifications.seek)]
    calls += [
        lambda: config.at(applied[0]),
        lambda: next(config.watch(since=revision)),
        lambda: next(config.watch(since=change.position)),
        lambda: next(notifications.subscribe(since=position)),
        lambda: next(Notes(worker).table.watch(since=row.number)),
    ]
    for call in calls:
        with pytest.raises(FellBehind, match="another cluster"):
            call()
    for _ in range(2):
        with pytest.raises(OutcomeUnknown, match="before this host joined"), once("put"):
            Jobs(worker).put("once")

    assert config.get("a/b") == "mx0"
    assert config.set("a/b", "new", expect_revision=config.entry("a/b").revision)


@pytest.mark.slow
@pytest.mark.parametrize("step", ["leave", "dismantle"])
def test_what_has_come_along_stays_valid(hosts, step):
    join(hosts)
    workers = [hosts.worker(0), hosts.worker(1)]
    with once("put"):
        Jobs(workers[1]).put("job")
    ids = [Jobs(each).put(each.name) for each in workers]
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
def test_numbers_stay_valid_on_another_member_and_after_a_restart():
    with Cluster(2, Jobs, replay=False) as cluster:
        worker = cluster.worker(0)
        ids = [Jobs(worker).put("job") for _ in range(3)]
        revision = worker.config.set("a/b", 1)
        assert cluster[0].config.at(revision)["a/b"].value == 1
        assert Jobs(cluster[1]).acknowledge(ids[0])
        assert Jobs(cluster.worker(1)).acknowledge(ids[1])
        cluster.stop(0)
        cluster.start(0)
        assert Jobs(worker).acknowledge(ids[2])
        assert worker.config.set("a/b", 2, expect_revision=revision)


def test_each_call_that_takes_a_revision_or_a_position_declares_that():
    names = {"revision", "expect_revision", "conditions", "position"}
    tables = (config_calls, file_calls, greylist_calls, machine_calls, notification_calls)
    taking = [
        call
        for table in tables
        for call in table.CALLS
        if call.api and ".pages." not in call.name and names & signature_of(call.api).parameters.keys()
    ]
    assert taking
    assert [call.name for call in taking if not call.numbers] == []
