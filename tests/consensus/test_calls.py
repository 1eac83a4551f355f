"""Callers whose commands are sent as one operation each get their own result."""

from typing import Any

from raftcluster import Refusal
from raftcluster.consensus.calls import WHEEL_SECONDS, Calls, Requests
from raftcluster.consensus.operations import DONE, FAILED, REJECTED, UNKNOWN
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Rejected, Unavailable
from raftcluster.internal.timing.latencies import Latencies
from tests.long.fuzz.commands import Node

REQUEST_ID = b"0123456789abcdef"


def calls_of(callbacks: list[Any]) -> Calls:
    requests = Requests(Latencies())
    for callback in callbacks:
        requests.fields.extend(("counter", "a", callback, None, 1.0, 0.0))
    (batch,) = requests.take()
    return Calls(REQUEST_ID, batch, 0, Node(list).applier)


class Callers:
    """Callers of one operation, and what each has received."""

    def __init__(self, count: int) -> None:
        self.received: list[list[tuple[Any, RaftclusterError | None]]] = [[] for _ in range(count)]
        self.calls = calls_of([self._callback(received) for received in self.received])

    @staticmethod
    def _callback(received: list[tuple[Any, RaftclusterError | None]]) -> Any:
        return lambda value, error: received.append((value, error))


def test_each_caller_gets_the_result_of_its_own_command() -> None:
    callers = Callers(4)
    refused = [REJECTED, "too-bad", "no", "it", "never"]
    callers.calls.answer([[DONE, 1], refused, [FAILED, "KeyError"], [UNKNOWN]], None)
    assert [len(received) for received in callers.received] == [1, 1, 1, 1]
    assert callers.received[0] == [(1, None)]
    kinds = [(type(error), error and error.code) for ((_, error),) in callers.received]
    assert kinds == [
        (type(None), None),
        (Rejected, "too-bad"),
        (Refusal, "machine-failed"),
        (OutcomeUnknown, "outcome-unknown"),
    ]


def test_each_caller_gets_its_own_copy_of_a_batch_error() -> None:
    """They raise it in different threads, and each adds its own traceback."""
    callers = Callers(3)
    callers.calls.answer(None, Unavailable("nobody leads", subject="cluster", remedy="ask again"))
    errors = [error for ((_, error),) in callers.received]
    assert len({id(error) for error in errors}) == 3
    assert {(type(e), str(e), getattr(e, "subject", "")) for e in errors} == {
        (Unavailable, "nobody leads (ask again)", "cluster")
    }


def test_second_response_to_a_completed_call_is_ignored() -> None:
    callers = Callers(2)
    callers.calls.answer([[DONE, b"a"], [DONE, b"b"]], None)
    callers.calls.answer(None, Unavailable("late"))
    assert callers.received == [[(b"a", None)], [(b"b", None)]]
    assert callers.calls.submission is None


def test_failing_callback_does_not_affect_other_callbacks() -> None:
    received: list[Any] = []

    def broken(value: Any, error: RaftclusterError | None) -> None:
        raise RuntimeError("the caller's own")

    calls = calls_of([broken, lambda value, error: received.append(value)])
    calls.answer([[DONE, 1], [DONE, 2]], None)
    assert received == [2]


def test_wrong_number_of_results_causes_an_outcome_unknown_error() -> None:
    callers = Callers(1)
    callers.calls.answer([[DONE, 1], [DONE, 2]], None)
    assert isinstance(callers.received[0][0][1], OutcomeUnknown)


def test_call_that_may_have_committed_fails_with_outcome_unknown() -> None:
    callers = Callers(1)
    callers.calls.is_unresolved = True
    callers.calls.answer(None, Unavailable("no leader took it"))
    assert isinstance(callers.received[0][0][1], OutcomeUnknown)


def test_batching_preserves_the_order_of_requests_with_ids() -> None:
    requests, later = Requests(Latencies()), 1.0 + 2 * WHEEL_SECONDS
    plain = [("a", None, 1.0), ("b", None, 1.0), ("a", None, later), ("a", None, 1.0)]
    named = [
        ("a", REQUEST_ID, 1.0),
        ("a", REQUEST_ID, 1.0),
        ("b", REQUEST_ID, 1.0),
        ("a", REQUEST_ID, 1.0),
        ("a", REQUEST_ID, later),
    ]
    for number, (machine, request_id, deadline) in enumerate(plain + named):
        requests.fields.extend((machine, number, print, request_id, deadline, 0.0))
    assert [batch.commands for batch in requests.take()] == [[0, 3], [1], [2], [4, 5], [6], [7], [8]]
    assert requests.take() == []
