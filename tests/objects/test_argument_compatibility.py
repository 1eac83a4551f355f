"""Arguments from one version of a class are accepted by another version only if no data is lost."""

from dataclasses import dataclass, field
from datetime import date, datetime
from typing import Any, NamedTuple
from uuid import UUID, uuid4

import pytest

from raftcluster.objects import Dict
from raftcluster.objects.fit import Misfit


@dataclass(frozen=True)
class Job:
    name: str


@dataclass(frozen=True)
class Urgent:
    name: str
    priority: int = 0


@dataclass
class Numbered:
    name: str
    number: UUID = field(default_factory=uuid4)


class Tagged(NamedTuple):
    name: str
    tag: str = ""


def to_urgent(job: Job) -> Urgent:
    return Urgent(job.name, priority=5)


def fitted(running, calling, value, **options):
    """Return the value that enters the log when version 2 sends it to version 1."""

    class Running(Dict[str, running], name="values"): ...

    class Calling(Dict[str, calling], name="values", version=2, **options): ...

    call = Calling()._context._encode_call("set", ("key", value), {})
    Running._definition.fit(call, Running._definition)
    return call[1]["value"]


@pytest.mark.parametrize(
    ("running", "calling", "value", "plain"),
    [
        (Job, Tagged, Tagged("a"), {"name": "a", "tag": ""}),
        (set[Job], set[Urgent], {Urgent("a")}, [{"name": "a", "priority": 0}]),
        (Urgent, Job, Job("a"), {"name": "a"}),
        (Any, list[Job], [Job("a")], [{"name": "a"}]),
        (set[int], list[int], [1, 2], [1, 2]),
        (float, float | int, 3, 3),
    ],
)
def test_backward_compatible_argument_is_encoded_as_a_plain_value(running, calling, value, plain):
    assert fitted(running, calling, value) == plain


@pytest.mark.parametrize(
    ("running", "calling", "value", "text"),
    [
        (Job, Tagged, Tagged("a", "b"), "value: tag would be dropped"),
        (set[Job], set[Urgent], {Urgent("a", 1)}, "value: priority would be dropped"),
        (Job, Numbered, Numbered("a"), "value: number would be dropped"),
        (set[int], list[int], [2, 1], "would lose the order"),
        (set[int], list[int], [1, 1], "would lose the order or the repetitions"),
        (float, float | int, 2**60 + 1, "float would change the value"),
        (datetime, date, date(2026, 1, 1), "datetime would change the value"),
    ],
)
def test_lossy_conversion_between_versions_is_rejected(running, calling, value, text):
    with pytest.raises(Misfit, match=text):
        fitted(running, calling, value)


def test_lossy_conversion_of_an_argument_to_an_older_schema_is_rejected():
    with pytest.raises(Misfit, match="priority would be dropped"):
        fitted(Job, Urgent, Urgent("a"), upgrade={1: to_urgent})
