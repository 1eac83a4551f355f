"""The programs about queues in docs/python/ready-made.md run as printed, and do what the page says."""

import uuid
from typing import Any

import pytest

from tests.objects.hosts import ObjectHost
from tests.support import python_pages

WORKER, ADDING, DEAD_LETTERS, LONG_JOB, ONLY_ONCE = python_pages.blocks("queue")


def run(source: str, names: dict[str, Any]) -> None:
    exec(compile(source, "docs/python/ready-made.md", "exec", dont_inherit=True), names)  # noqa: S102 - it is ours


@pytest.fixture
def guide() -> dict[str, Any]:
    """Return the names of the page after its first two programs. Its consumer does not wait for an item."""
    names: dict[str, Any] = {"__name__": __name__}
    run(WORKER.replace("wait=5", "wait=0"), names)
    names["node"] = ObjectHost(names["Scans"])
    run(ADDING, names)
    return names


def test_failing_job_is_tried_twice_and_then_dead_lettered(
    guide: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    scanned = []

    def scan(name: str) -> None:
        scanned.append(name)
        if name == "broken.pdf":
            raise OSError("no such file")

    for seconds in (0, 2, 3600):
        guide["node"].advance(seconds)
        guide["work"](guide["scans"], scan)
    assert scanned == ["urgent.pdf", "broken.pdf", "broken.pdf", "nightly.pdf"]
    run(DEAD_LETTERS, guide)
    assert capsys.readouterr().out == "broken.pdf 2 no such file\n"
    assert guide["scans"].count_dead() == 0
    assert len(guide["scans"]) == 0


def test_job_abandoned_by_its_consumers_is_retried(guide: dict[str, Any]) -> None:
    scans = guide["scans"]
    scans.acknowledge(scans.take().id)
    for _ in range(2):
        scans.take(lifetime=60)
        guide["node"].advance(60)
    assert scans.take() is None
    run(DEAD_LETTERS, guide)
    assert scans.take().item == "broken.pdf"


@pytest.mark.parametrize(("seconds", "is_kept"), [(50, True), (70, False)])
def test_long_job_is_not_redelivered_while_it_makes_progress(
    guide: dict[str, Any], seconds: int, is_kept: bool
) -> None:
    scans = guide["scans"]
    run(LONG_JOB, guide)

    def step() -> None:
        guide["node"].advance(seconds)
        scans.take()

    assert guide["work_in_steps"](scans, scans.take(), [step] * 3) == is_kept


def test_duplicate_events_are_deduplicated_for_a_day(guide: dict[str, Any]) -> None:
    run(ONLY_ONCE, guide)
    host = ObjectHost(guide["Webhooks"])
    webhooks = guide["Webhooks"](host)
    event = uuid.uuid4()
    webhooks.acknowledge(webhooks.send(event, "/paid"))
    assert webhooks.send(event, "/paid") == 1
    assert len(webhooks) == 0
    host.advance(86400)
    assert webhooks.send(event, "/paid") == 2


def test_slow_consumer_can_acknowledge_a_redelivered_item(guide: dict[str, Any]) -> None:
    scans = guide["scans"]
    slow = scans.take(lifetime=60)
    guide["node"].advance(60)
    second = scans.take()
    assert second.id == slow.id
    assert not scans.fail(slow.id, slow.attempt)
    assert scans.acknowledge(slow.id)
    assert not scans.postpone(second.id, second.attempt, 60)
    assert not scans.acknowledge(second.id)
