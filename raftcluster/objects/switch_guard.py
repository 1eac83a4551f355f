"""Protection for calls that straddle the switch from one version of a class to the next.

Consider a class with a table of `Price` records. In version 1 a price is in euros. In version 2 it is in cents, and
`upgrade=` converts the rows. The switch is a single log entry. `screening` checks a command against the version that is
running when the command is sent, so two things can still go wrong:

    a caller of version 1         the log
    calls raise_price, id 7  -->  entry 40: version 1 applies it, and returns 5 euros. The answer is lost.
    calls put(Price(6))      -.
                              |   entry 41: the switch
                              '-> entry 42: version 2 would store 6 cents.                                  (1)
    restarts with version 2,
    and retries the id 7     -->  It would get the result of entry 40, and read it as 5 cents.              (2)

1. `next_objection` determines in advance that version 2 would reject this caller. `pinned` then ties the command to
   version 1, so that it is a no-op after the switch: see `consensus.pins`. A command with no such objection may run
   under either version.
2. `with_result_check` marks such a result, so that the handle converts it: see `earlier_results`. If the caller has no
   conversion, it gets `NotRepeatable` instead, which reports that the command was applied.
"""

import os
from collections.abc import Callable, Mapping

from raftcluster.codec import Value, plain_copy
from raftcluster.errors import RaftclusterError
from raftcluster.internal.error_classes import NOT_ENABLED
from raftcluster.internal.host import PinnedCommand, Proposal
from raftcluster.internal.retries.request_ids import ID_BYTES
from raftcluster.internal.waiting.wait_queues import NotRepeatable
from raftcluster.objects.batch_command import batch_command, calls_in, is_batch, method_of
from raftcluster.objects.caller_types import unpack_types
from raftcluster.objects.catalog import Catalog
from raftcluster.objects.definition import Definition
from raftcluster.objects.earlier_results import marked
from raftcluster.objects.fit import Misfit


def without_effect(command: Value) -> Value:
    """Return a command for the same method that is a no-op in every release.

    A call is stripped of its arguments, and is therefore rejected. A batch is stripped of its calls, which the caller
    then sends individually.
    """
    name = method_of(command)
    return batch_command(name, []) if is_batch(command) else [name, None]


class SwitchGuard:
    """Guards the calls and batches of one object against a version switch. Thread-safe.

    In all methods, `caller` is the packed `MethodTypes` of the caller's method, or None if the caller sent none.
    """

    def __init__(
        self,
        versions: Mapping[int, Definition],
        running: Callable[[], int | None],
        is_before_switch: Callable[[int, bytes], bool | None],
    ) -> None:
        """Create the guard for one object.

        `versions` and `running` are as for `Screening`. `is_before_switch` is `Runtime.is_before_switch`, bound to the
        object's name.
        """
        self._versions = versions
        self._latest = versions[max(versions)]
        self._running = running
        self._is_before_switch = is_before_switch

    def next_objection(self, command: Value, caller: bytes | None, running: int) -> str:
        """Return the reason why a version after `running` would reject the command, or "" if none would.

        Call this before the `fit` notes are stripped from the arguments.
        """
        later = (each for version, each in sorted(self._versions.items()) if version > running)
        return next(filter(None, (self._objection_of(each, command, caller) for each in later)), "")

    def _objection_of(self, later: Definition, command: Value, caller: bytes | None) -> str:
        name = method_of(command)
        if caller is not None and (objection := later.objection_to(command, caller)):
            return objection
        if name in later.methods and later.methods[name].changeable:
            copied = plain_copy(command)  # The check removes the notes, which the running version needs, too.
            calls = calls_in(copied) if is_batch(copied) else [copied[1]]
            try:
                for given in calls:
                    later.fit([name, given], self._latest)
            except Misfit as misfit:
                return f"an argument of another version: {misfit}"
        return ""

    def pinned(self, proposal: Proposal, objection: str, version: int) -> Proposal:
        """Return a copy of the proposal that only this `version` of the class executes.

        If it is applied after the switch to the new version, it is rejected with `objection` as the reason.
        """
        command = proposal.command

        def on_result(result: Value, error: RaftclusterError | None) -> None:
            if error is not None and error.code == NOT_ENABLED and self._running() != version:
                error = self._latest.other_version(method_of(command), objection, Catalog())
            proposal.callback(result, error)

        return proposal._replace(command=PinnedCommand(command, version, without_effect(command)), callback=on_result)

    def with_result_check(self, proposal: Proposal, definition: Definition, caller: bytes | None) -> Proposal:
        """Return the proposal with a callback that checks the result.

        The result of an earlier version is marked if the caller can convert it. If the caller's version would misread
        the result, the caller receives an error instead. `definition` is the running version of the class.
        """
        checked = self._withholding_misread_result(proposal, definition, caller)
        last_versions = [] if caller is None else sorted(unpack_types(caller).earlier_results)
        if not last_versions or (proposal.id is None and definition.version > last_versions[-1]):
            return checked
        # The command may be applied on either side of the switch, and only its id tells on which.
        request_id = proposal.id or os.urandom(ID_BYTES)

        def on_result(result: Value, error: RaftclusterError | None) -> None:
            last = 0 if error else next((each for each in last_versions if self._is_result_up_to(each, request_id)), 0)
            if last:
                proposal.callback(_with_marks(proposal.command, result, last), None)
            else:
                checked.callback(result, error)

        return proposal._replace(id=request_id, callback=on_result)

    def _is_result_up_to(self, last_version: int, request_id: bytes) -> bool | None:
        """Return whether a version up to `last_version` produced the result of a request, or None if unknown."""
        # The cluster may have skipped `last_version`.
        for version in (last_version, max((each for each in self._versions if each <= last_version), default=0)):
            if (is_before := self._is_before_switch(version, request_id)) is not None:
                return is_before
        return True if (self._running() or 0) <= last_version else None

    def _withholding_misread_result(self, proposal: Proposal, definition: Definition, caller: bytes | None) -> Proposal:
        request_id = proposal.id
        name = method_of(proposal.command)
        if request_id is None or name not in definition.returned_tables:
            return proposal
        if caller is None and len(self._versions) > 1:
            return proposal  # A call made without a handle does not say which of the versions it expects.
        caller_types = unpack_types(caller or definition.types[name])
        last_old_version = self._last_converted(name, definition, caller_types.tables)
        if not last_old_version:
            return proposal  # No `upgrade=` converts what this method returns.

        def on_result(result: Value, error: RaftclusterError | None) -> None:
            if error is None and _has_values(proposal.command, result):
                is_old_result = self._is_result_up_to(last_old_version, request_id)
                is_old_caller = caller_types.version <= last_old_version
                if is_old_result is not None and is_old_result != is_old_caller:
                    result = None
                    error = _result_of_other_version(f"{definition.name}.{name}")
            proposal.callback(result, error)

        return proposal._replace(callback=on_result)

    def _last_converted(self, name: str, definition: Definition, callers_tables: Mapping[str, int]) -> int:
        """Return the last class version in which the method `name` returned values that `upgrade=` converts.

        Returns 0 if there is no such version.
        """
        last = 0
        for table, converted in definition.returned_tables[name].items():
            earlier = [each for each in self._versions.values() if each is not self._latest] or [self._latest]
            if table in callers_tables and any(table in each.returned_tables.get(name, ()) for each in earlier):
                last = max(last, converted, callers_tables[table])
        return last


def _has_values(command: Value, result: Value) -> bool:
    """Return whether a call, or any call of a batch, has returned something other than None."""
    match result:
        case [list(results), dict()] if is_batch(command):
            return any(each is not None for each in results)
    return result is not None


def _with_marks(command: Value, result: Value, last_version: int) -> Value:
    """Mark the result of a call, or that of each call of a batch, as one of an earlier version."""
    match result:
        case [list(results), dict(rejections)] if is_batch(command):
            return [[marked(each, last_version) for each in results], rejections]
    return result if is_batch(command) else marked(result, last_version)


def _result_of_other_version(method: str) -> NotRepeatable:
    text = f"another version of {method} has run under this request id, and upgrade= does not convert its result"
    remedy = "the command was applied; to get its result, retry it with the version of the class that first sent it"
    return NotRepeatable(text, subject="result", remedy=remedy)
