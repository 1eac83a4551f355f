"""Finds the commands that this release will refuse, while the cluster still applies the rules of an earlier one.

The new rules take effect when the last member is upgraded, which is also when the site can no longer go back. Until
then, an upgraded node runs each command of a replicated class twice: first under the new rules, with its writes undone,
and then for real. That needs no knowledge of the single rules, and changes no result.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftcluster.codec import Value, plain_copy
from raftcluster.internal.machines.confinement import HOST_FAULTS, latest_rules
from raftcluster.internal.reporting.exception_texts import described, text_of
from raftcluster.machine import Tables
from raftcluster.objects.batch_command import is_batch, method_of

Apply = Callable[[Value, Tables, int], Value]


def rehearsing(apply: Apply, new_apply: Callable[[], Apply], on_refused: Callable[[str, str], None]) -> Apply:
    """Return a function like `apply` that reports the commands that succeed, but would not under the latest rules.

    `new_apply` returns an `apply` without any state from earlier commands. `on_refused` gets the method and the reason.
    """

    def rehearse_and_apply(command: Value, tables: Any, time: int) -> Value:
        is_call = type(command) is list and command and type(command[0]) is str and not command[0].startswith(".")
        if not is_call:
            return apply(command, tables, time)
        earlier_writes = tables.count_writes()
        trial: Value = None
        reason = ""
        try:
            with latest_rules():
                trial = new_apply()(plain_copy(command), tables, time)
        except HOST_FAULTS:
            raise
        except BaseException as error:  # noqa: BLE001 - The applier would make a result of any.
            reason = described(type(error).__name__, text_of(error))
        tables.undo_writes(earlier_writes)
        result = apply(command, tables, time)
        if not reason and is_batch(command):
            reason = _refusal_in_batch(trial, result)
        if reason:
            on_refused(method_of(command), reason)
        return result

    return rehearse_and_apply


def _refusal_in_batch(trial: Value, result: Value) -> str:
    """Return why a call that has succeeded in the `result` of a batch has failed in its `trial`, or ""."""
    (tried, refused_in_trial), (done, refused) = trial, result
    for position, (_, message, _, _) in refused_in_trial.items():
        if position < len(done) and position not in refused:
            return str(message)
    # A batch ends at a call that raises an unexpected exception. With refusals, it may just have run out of room.
    return "a call of a batch fails" if len(tried) < len(done) and not refused_in_trial else ""
