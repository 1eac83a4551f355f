"""An item that the program can no longer read does not hold up the rest of its queue."""

import asyncio
from dataclasses import dataclass

import pytest

from raftcluster import Migration, Rejected
from raftcluster.objects import Delivery, Queue
from raftcluster.testing import Cluster
from tests.objects.hosts import handle
from tests.support.helpers import eventually

GETS = {"get": lambda jobs: jobs.get(wait=0), "aget": lambda jobs: asyncio.run(jobs.aget(wait=0))}


@dataclass
class Job:
    name: str


class Jobs(Queue[Job], name="jobs"): ...


def refuse_bad(job):
    if job.name == "bad":
        raise ValueError("a bad name")


def to_name(job: Job) -> str:
    refuse_bad(job)
    return {"large": "x" * 20_000, "mistyped": None}.get(job.name, job.name)


class Jobs2(Queue[str], name="jobs", version=2, upgrade={1: to_name}): ...


@dataclass
class Validated:
    name: str

    def __post_init__(self):
        """A test replaces this method, as a later release of a program would."""


class Validating(Queue[Validated], name="validating"): ...


@pytest.mark.slow
@pytest.mark.parametrize("get", GETS.values(), ids=GETS)
def test_undecodable_item_is_skipped_and_retried_later(get, monkeypatch, caplog, raft_cluster):
    cluster = raft_cluster(1, Validating, mail=False, replay=False)  # The replay would lack the replaced method.
    jobs = Validating(cluster[0])
    jobs.put(Validated("bad"))
    jobs.put(Validated("good"))
    with monkeypatch.context() as patch:
        patch.setattr(Validated, "__post_init__", refuse_bad)
        assert get(jobs) == Delivery(Validated("good"), 2, 1)
        assert get(jobs) is None
    assert "item 1 of validating cannot be read" in caplog.text
    cluster.advance(60)
    assert get(jobs) == Delivery(Validated("bad"), 1, 2)


def test_get_does_not_swallow_invalid_argument_errors():
    jobs, _ = handle(Jobs)
    jobs.put(Job("good"))
    with pytest.raises(Rejected, match="lifetime=-1"):
        jobs.get(wait=0, lifetime=-1)
    assert jobs.take().attempt == 1


@pytest.mark.slow
def test_items_that_fail_to_upgrade_do_not_block_the_queue():
    async def names_of_dead(jobs, names):
        async for letter in jobs.adead_letters():
            names.append(letter.item)

    with Cluster(1, Jobs, mail=False) as cluster:
        for name in ("bad", "large", "mistyped", "good"):
            Jobs(cluster[0]).schedule(Job(name), max_attempts=1)
        cluster.stop(0)
        cluster.start(0, Migration(old=Jobs(), new=Jobs2()))
        eventually(lambda: cluster[0].schemas()["jobs"] == 2)
        jobs = Jobs2(cluster[0])
        assert jobs.get(wait=0) == Delivery("good", 4, 1)
        jobs.fail(4, 1)
        letters = jobs.dead_letters()
        assert next(letters).item == "good"
        with pytest.raises(Rejected, match="the ids 1, 2, 3"):
            next(letters)
        names = []
        with pytest.raises(Rejected, match="the ids 1, 2, 3"):
            asyncio.run(names_of_dead(jobs, names))
        assert names == ["good"]
        assert all(jobs.discard(number) for number in (1, 2, 3))
        assert len(list(jobs.dead_letters())) == 1


@dataclass
class TaggedJob:
    name: str
    tag: str = ""


class TaggedJobs(Queue[TaggedJob], name="jobs", version=2): ...


@pytest.mark.slow
def test_adding_an_optional_item_field_does_not_break_consumers():
    with Cluster(1, Jobs, mail=False) as cluster:
        Jobs(cluster[0]).put(Job("old"))
        assert TaggedJobs(cluster.worker(0)).get(wait=0, lifetime=0).item == TaggedJob("old")
        cluster.stop(0)
        cluster.start(0, Migration(old=Jobs(), new=TaggedJobs()))
        eventually(lambda: cluster[0].schemas()["jobs"] == 2)
        TaggedJobs(cluster[0]).put(TaggedJob("new", "tag"), priority=-1)
        assert Jobs(cluster.worker(0)).get(wait=0).item == Job("new")
