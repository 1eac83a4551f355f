"""Calls that wait for their results: how they are grouped into operations, and how the results reach them."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from functools import partial
from operator import itemgetter
from typing import Any, Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.consensus.operations import Result, error_of
from raftcluster.errors import SAME_ID, OutcomeUnknown, RaftclusterError, Unavailable
from raftcluster.host import Completion, Errors

log = logging.getLogger("raftcluster.node")

WHEEL_SECONDS: Final = 0.02
"""Resolution of the timer wheel: calls time out up to one step late, and never early."""

_FIELDS: Final = 5
_KIND, _VALUE = itemgetter(0), itemgetter(1)


class Submission(NamedTuple):
    """Commands to one machine with one deadline."""

    machine: str
    commands: list[Value]
    ids: list[Any]
    """For each command the id that its caller has chosen, or None."""
    deadline: float
    """By `time.monotonic`."""
    deliver: Callable[[int, list[Value], Errors], None]
    """Gets `start`, the values and the errors."""
    start: int = 0
    """Position of the first command in the submission that this is a part of."""

    def parts(self, size: int) -> Iterator[Submission]:
        """The same commands in order, at most `size` in each part."""
        for at in range(0, len(self.commands), size):
            commands, ids = self.commands[at : at + size], self.ids[at : at + size]
            yield Submission(self.machine, commands, ids, self.deadline, self.deliver, self.start + at)

    def fail(self, error: RaftclusterError) -> None:
        """Give each command a copy of `error`: each is raised in a thread of its own, with its own traceback."""
        count = len(self.commands)
        self.complete([None] * count, {at: copy(error) for at in range(count)})

    def complete(self, values: list[Value], errors: Errors) -> None:
        """Pass the outcome to the callers."""
        try:
            self.deliver(self.start, values, errors)
        except BaseException:
            log.exception("a caller's callback failed")


class Requests:
    """Single commands that wait for the tick thread. Thread: any."""

    def __init__(self) -> None:
        self.fields: list[Any] = []
        """Extend it by (machine, command, callback, id, deadline), which is atomic. Slices of a flat list are its columns, and the
        garbage collector has no object per request to visit."""
        self._taking = threading.Lock()

    def take(self) -> list[Submission]:
        """Remove all requests, and group them."""
        with self._taking:
            fields = self.fields[:]
            del self.fields[: len(fields)]
        if not fields:
            return []
        machines, ids, deadlines = fields[::_FIELDS], fields[3::_FIELDS], fields[4::_FIELDS]
        if (
            machines.count(machines[0]) == len(machines)
            and (all(ids) or not any(ids))
            and int(min(deadlines) / WHEEL_SECONDS) == int(max(deadlines) / WHEEL_SECONDS)
        ):
            return [_submission_of(fields)]
        return list(map(_submission_of, _groups(fields)))


def _groups(fields: list[Any]) -> list[list[Any]]:
    """Requests share a group by machine and step of the wheel. Those with an id keep their order, so only neighbours share one."""
    groups: dict[object, list[Any]] = {}
    run, last = 0, None
    for at in range(0, len(fields), _FIELDS):
        key, has_id = (fields[at], int(fields[at + 4] / WHEEL_SECONDS)), fields[at + 3] is not None
        if has_id and key != last:
            run, last = run + 1, key
        groups.setdefault(run if has_id else key, []).extend(fields[at : at + _FIELDS])
    return list(groups.values())


def _submission_of(fields: list[Any]) -> Submission:
    deliver = partial(_complete_each, fields[2::_FIELDS])
    return Submission(fields[0], fields[1::_FIELDS], fields[3::_FIELDS], max(fields[4::_FIELDS]), deliver)


def _complete_each(callbacks: Sequence[Completion], start: int, values: list[Value], errors: Errors) -> None:
    for at, value in enumerate(values):
        try:
            callbacks[start + at](value, errors.get(at) if errors else None)
        except BaseException:
            log.exception("a caller's callback failed")


class Calls:
    """The callers of a submission that is sent as one operation. Thread: tick thread only."""

    def __init__(self, ident: bytes, submission: Submission, submit_index: int, *, is_unresolved: bool = False) -> None:
        self.ident, self.submit_index = ident, submit_index
        self.submission: Submission | None = submission
        """None once it is answered: the wheel still holds this object, but nothing of the callers."""
        self.is_unresolved = is_unresolved
        """An earlier call with this id timed out while a copy of it was under way, which may have been applied."""

    def answer(self, results: list[Result] | None, error: RaftclusterError | None) -> None:
        """Pass each caller its result, or all of them the error. Only the first answer counts."""
        submission, self.submission = self.submission, None
        if submission is None:
            return
        if results is None:
            assert error is not None
            if self.is_unresolved and isinstance(error, Unavailable):
                error = OutcomeUnknown(error.message, subject=error.subject, remedy=SAME_ID)
            submission.fail(error)
        elif len(results) != len(submission.commands):
            text = f"the id stands for {len(results)} commands"
            submission.fail(OutcomeUnknown(text, subject="request id", remedy="use an id for one command only"))
        elif any(map(_KIND, results)):
            errors = {at: failure for at, result in enumerate(results) if (failure := error_of(result)) is not None}
            submission.complete([None if result[0] else result[1] for result in results], errors)
        else:
            submission.complete(list(map(_VALUE, results)), {})
