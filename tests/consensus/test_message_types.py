"""The validation of messages agrees with their types."""

from types import UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

import pytest

from raftcluster.codec import pack, unpack
from raftcluster.consensus import field_checks, messages
from raftcluster.consensus.receipts import Evidence
from raftcluster.errors import FrameError
from tests.simulation.scripted_cluster import GuardedCluster

CLASSES = get_args(messages.Message)
SAMPLES = {bool: True, int: 1, float: 1.5, str: "a", bytes: b"a" * field_checks.LEAST_BYTES}
CONSTRAINED_FIELDS = {"evidence": Evidence().to_value(), "prevLogIdx": 0}
"""Values for the fields that need more than the right type."""


def sample_of(field_type: Any) -> Any:
    """Return a value of the type that mypy sees, regardless of the check that it is annotated with."""
    origin, arguments = get_origin(field_type), get_args(field_type)
    if field_type == bytes | None:
        return b"z"  # A span must stop after its start.
    if origin in (Union, UnionType):
        return sample_of(arguments[0])
    if origin in (list, tuple):
        return origin(map(sample_of, arguments))
    return arguments[0] if origin is Literal else SAMPLES[field_type]


def received_sample(message_class: type) -> dict[str, Any]:
    message = {
        field: CONSTRAINED_FIELDS[field] if field in CONSTRAINED_FIELDS else sample_of(field_type)
        for field, field_type in get_type_hints(message_class).items()
    }
    return unpack(pack(message))


def with_one_wrong_type(value: Any) -> list[Any]:
    """Return variants of `value` in which it, or one of its nested items, has another type."""
    allowed = (int, float) if type(value) is float else (type(value),)
    variants = [other for other in (*SAMPLES.values(), [], {}) if type(other) not in allowed]
    if isinstance(value, list):
        for position, item in enumerate(value):
            variants += [[*value[:position], wrong, *value[position + 1 :]] for wrong in with_one_wrong_type(item)]
    return variants


@pytest.mark.parametrize("message_class", CLASSES)
def test_message_with_correct_field_types_is_accepted(message_class: type) -> None:
    message = received_sample(message_class)
    assert messages.check(message, 1) is message


@pytest.mark.parametrize("message_class", CLASSES)
def test_message_field_with_the_wrong_type_is_rejected(message_class: type) -> None:
    message = received_sample(message_class)
    for field in sorted(message.keys() - {"type"}):
        for wrong in with_one_wrong_type(message[field]):
            with pytest.raises(FrameError, match=f"field '{field}'"):
                messages.check(message | {field: wrong}, 1)


def test_list_of_added_message_types_is_complete() -> None:
    assert sorted(messages.ADDED) == sorted(map(messages.kind_of, get_args(messages.AddedMessage)))


@pytest.mark.parametrize("field_type", [int, str, list[float], bool | bytes, Any])
def test_unsupported_field_type_raises_type_error(field_type: object) -> None:
    with pytest.raises(TypeError, match="has no check"):
        field_checks.derive(field_type)


@pytest.fixture
def cluster() -> GuardedCluster:
    cluster = GuardedCluster(["n1", "n2"])
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(["n1", "n2"], rounds=8)
    return cluster


def test_leader_accepts_a_transfer_request_without_a_target(cluster: GuardedCluster) -> None:
    cluster.nodes["n1"].deliver("n2", {"type": "transfer"})
    assert cluster.nodes["n1"].leadership.is_transferring


def test_read_reply_without_an_index_fails_the_read(cluster: GuardedCluster) -> None:
    follower = cluster.nodes["n2"]
    outcome: list[str] = []
    follower.queries.ask(lambda: outcome.append("read"), lambda _: outcome.append("failed"), within=None)
    request = cluster.queues["n2", "n1"][-1]
    follower.deliver("n1", {"type": "read_at", "number": request["number"]})
    assert outcome == ["failed"]
