"""Batching of callers' commands into operations, and delivery of each result to its caller."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from functools import partial
from operator import itemgetter
from typing import Any, Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.consensus.applier import Applier
from raftcluster.consensus.operations import KIND, VALUE, Result, error_of
from raftcluster.errors import SAME_ID, OutcomeUnknown, RaftclusterError, Refusal, Unavailable
from raftcluster.internal.host import ChosenId, Completion, Errors
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.timing.latencies import Latencies

log = get_queued_logger("raftcluster.node")

WHEEL_SECONDS: Final = 0.02
"""Resolution of the runtime's timer wheel. A call's timeout is rounded up to the next step."""

# A request occupies `_FIELDS` consecutive items of the flat list `Requests.fields`, in this order.
_MACHINE: Final = 0
_COMMAND: Final = 1
_CALLBACK: Final = 2
_ID: Final = 3
_DEADLINE: Final = 4
_BEGAN: Final = 5
_FIELDS: Final = 6

_kind_of = itemgetter(KIND)
_value_of = itemgetter(VALUE)

OnOutcome = Callable[[int, list[Value], Errors], None]


class Submission(NamedTuple):
    """A group of commands for one machine that share a deadline."""

    machine: str
    commands: list[Value]
    ids: list[Any]
    """For each command, the request id that its caller chose, or None."""
    deadline: float
    """When the callers stop waiting, in `time.monotonic` seconds."""
    on_outcome: OnOutcome
    """Called with `start`, a value for each command, and the errors by command position."""
    start: int = 0
    """Position of the first command in the original submission, if that was split by `parts`."""

    def parts(self, size: int) -> Iterator[Submission]:
        """Yield the same commands in order, in parts of at most `size` commands."""
        for at in range(0, len(self.commands), size):
            commands = self.commands[at : at + size]
            ids = self.ids[at : at + size]
            yield Submission(self.machine, commands, ids, self.deadline, self.on_outcome, self.start + at)

    def preceded_by(self, command: Value) -> Submission:
        """Return a copy of this submission with `command` prepended. The outcome of that command is discarded."""

        def on_outcome(start: int, values: list[Value], errors: Errors) -> None:
            self.on_outcome(start, values[1:], {at - 1: error for at, error in errors.items() if at > 0})

        return self._replace(commands=[command, *self.commands], ids=[None, *self.ids], on_outcome=on_outcome)

    def fail(self, error: RaftclusterError) -> None:
        """Fail every command with `error`.

        Each command gets its own copy of the error. Raising an exception sets its traceback, and the callers may raise
        it in different threads.
        """
        count = len(self.commands)
        self.complete([None] * count, {at: copy(error) for at in range(count)})

    def complete(self, values: list[Value], errors: Errors) -> None:
        """Pass the outcome to the callers. An exception from their callback is logged, not raised."""
        try:
            self.on_outcome(self.start, values, errors)
        except BaseException:
            log.exception("a caller's callback failed")


class Requests:
    """A buffer of single commands that wait for the tick thread. May be used from any thread."""

    def __init__(self, durations: Latencies) -> None:
        self._durations = durations
        self.fields: list[Any] = []
        """To add a request, extend this list with the fields of a `Proposal`. `extend` is atomic.

        The list is flat so that its columns are slices, and the garbage collector has no per-request object to visit.
        """
        self._take_lock = threading.Lock()

    def take(self) -> list[Submission]:
        """Remove all requests, and return them grouped into submissions."""
        with self._take_lock:
            fields = self.fields[:]
            del self.fields[: len(fields)]  # Keep what another thread added in the meantime.
        if not fields:
            return []
        machines = fields[_MACHINE::_FIELDS]
        ids = fields[_ID::_FIELDS]
        deadlines = fields[_DEADLINE::_FIELDS]
        # Usually all requests form one group. This test detects that without a Python loop.
        if (
            machines.count(machines[0]) == len(machines)
            and (all(ids) or not any(ids))
            and int(min(deadlines) / WHEEL_SECONDS) == int(max(deadlines) / WHEEL_SECONDS)
        ):
            return [submission_of(fields, self._durations)]
        return [submission_of(group, self._durations) for group in _groups(fields)]


def _groups(fields: list[Any]) -> list[list[Any]]:
    """Split the fields of requests into groups that have the same machine and the same slot of the timer wheel.

    Requests with an id must keep their order, so they share a group only if they are consecutive. Requests without an
    id are grouped separately, and do not interrupt such a run.
    """
    groups: dict[object, list[Any]] = {}
    run_number = 0
    run_key = None
    for at in range(0, len(fields), _FIELDS):
        request = fields[at : at + _FIELDS]
        key = (request[_MACHINE], int(request[_DEADLINE] / WHEEL_SECONDS))
        has_id = request[_ID] is not None
        if has_id and key != run_key:
            run_number += 1
            run_key = key
        groups.setdefault(run_number if has_id else key, []).extend(request)
    return list(groups.values())


def submission_of(fields: list[Any], durations: Latencies) -> Submission:
    """Build one submission from the fields of a group of requests, with the latest of their deadlines."""
    commands = fields[_COMMAND::_FIELDS]
    ids = fields[_ID::_FIELDS]
    deadline = max(fields[_DEADLINE::_FIELDS])
    on_outcome = partial(_complete_each, fields[_CALLBACK::_FIELDS])
    began = sum(fields[_BEGAN::_FIELDS]) / len(commands)  # With the mean, the sum of the durations is exact.
    return Submission(fields[_MACHINE], commands, ids, deadline, timed(on_outcome, durations, began))


def timed(on_outcome: OnOutcome, durations: Latencies, began: float) -> OnOutcome:
    """Return a callback that records the time since `began` for each command, and passes the outcome on."""
    return partial(_record_and_complete, on_outcome, durations, began)


def _record_and_complete(
    on_outcome: OnOutcome, durations: Latencies, began: float, start: int, values: list[Value], errors: Errors
) -> None:
    durations.observe(time.monotonic() - began, len(values))
    on_outcome(start, values, errors)


def _complete_each(callbacks: Sequence[Completion], start: int, values: list[Value], errors: Errors) -> None:
    """Call each request's callback with its own outcome. A callback that raises does not affect the others."""
    for at, value in enumerate(values):
        try:
            callbacks[start + at](value, errors.get(at) if errors else None)
        except BaseException:
            log.exception("a caller's callback failed")


class Calls:
    """The callers that wait for the result of one operation. Runs on the tick thread."""

    def __init__(
        self,
        request_id: bytes,
        submission: Submission,
        submit_index: int,
        applier: Applier,
        *,
        is_unresolved: bool = False,
    ) -> None:
        """Track the operation with this `request_id` and `submit_index`.

        `applier` supplies what the results lack: exception messages, and the first use of each id.
        """
        self._applier = applier
        self.request_id = request_id
        self.submit_index = submit_index
        self.submission: Submission | None = submission
        """The commands and their callback. Set to None once answered, so the timer wheel does not keep them alive."""
        self.is_unresolved = is_unresolved
        """Whether an earlier attempt with this id has an unknown outcome.

        That attempt may have been applied, so the callers must never be told that their command was not applied.
        """

    def answer(self, results: list[Result] | None, error: RaftclusterError | None) -> None:
        """Pass each caller its result, or `error` if `results` is None. Later calls do nothing."""
        submission = self.submission
        self.submission = None
        if submission is None:
            return
        if results is None:
            assert error is not None
            if self.is_unresolved and isinstance(error, Unavailable | Refusal):
                error = OutcomeUnknown(error.message, subject=error.subject, remedy=SAME_ID)
            submission.fail(error)
        elif len(results) != len(submission.commands):
            text = f"the id was used for {len(results)} commands"
            submission.fail(OutcomeUnknown(text, subject="request id", remedy="use each id for only one command"))
        else:
            self._complete(submission, self._own_results(submission, results))

    def _own_results(self, submission: Submission, results: list[Result]) -> list[Result]:
        """Return `results`, with a rejection for each command whose id was first used for another call."""
        if type(self.request_id) is not ChosenId:
            return results
        return [
            self._applier.own_result(request_id, submission.machine, command, result)
            if type(request_id) is ChosenId
            else result
            for request_id, command, result in zip(submission.ids, submission.commands, results, strict=True)
        ]

    def _complete(self, submission: Submission, results: list[Result]) -> None:
        if not any(map(_kind_of, results)):  # DONE is 0, so this finds every other kind.
            submission.complete(list(map(_value_of, results)), {})
            return
        errors: Errors = {}
        for at, result in enumerate(results):
            text = self._applier.failure_text(self.request_id, at) if result[KIND] else ""
            if error := error_of(result, text, submission.machine):
                errors[at] = error
        submission.complete([None if result[KIND] else result[VALUE] for result in results], errors)
