"""Gives an error its class where only its code and texts have survived.

The log stores no class, and a stored code or text never changes. So every error with which a command has refused a call
comes back as a plain `Rejected`, even one that reports a passing state.
"""

from __future__ import annotations

from typing import Final

from raftcluster.errors import NotRunning, RaftclusterError, Refusal, Rejected, TryAgain, Unavailable

REFUSALS: Final = (Rejected, Refusal, TryAgain, NotRunning)
"""The errors with which a command can refuse a call. The log stores their code and texts, and of others only the name.

Old logs are replayed, so this list must not change.
"""
OTHER_CASES: Final = "for other cases, see `raftcluster status`"
"""The end of a remedy that gives only the likeliest step. The status has all of them, also for a stopped node."""
MACHINE_FAILED: Final = "machine-failed"
ID_REUSED: Final = "id-reused"
"""The code for a command whose request id belongs to another call."""
NOT_ENABLED: Final = "not-enabled"
"""The code for a call of an object that some members do not support, or that is meant for another version of it."""
NO_MACHINE: Final = "no-machine"
"""The code for a call of an object or a state machine that the node does not run, as before a `Migration` adds it."""
BAD_KEY: Final = "a key of {length} bytes in {table}"
LARGE_RESULT: Final = "an answer of {size} bytes"
"""Two rejections without a code of their own. The log stores their wording, so callers recognize them by it."""
PASSING_MEMBERSHIP_CODES: Final = frozenset(
    [
        "aborted",
        "catching-up",
        "chain-behind",
        "change-under-way",
        "endorsement-needed",
        "generation-under-way",
        "no-cluster",
        "no-quorum",
        "renaming",
        "too-many-tokens",
    ]
)
"""The codes with which the state machine of the members reports a passing state."""


def machine_failed(message: str, *, subject: str, remedy: str) -> Refusal:
    """Return the error for a bug in a command or a read. That is no verdict on the request, so it is no `Rejected`."""
    error = Refusal(message, subject=subject, remedy=remedy)
    error.code = MACHINE_FAILED
    return error


def try_again(code: str, message: str, *, subject: str = "", remedy: str = "") -> TryAgain:
    """Return a `TryAgain` error with the given stable `code`."""
    error = TryAgain(message, subject=subject, remedy=remedy)
    error.code = code
    return error


def recast[E: RaftclusterError](error: RaftclusterError, kind: type[E]) -> E:
    """Return an error of the class `kind` with the code and the texts of `error`."""
    result = kind(error.message, subject=error.subject, remedy=error.remedy)
    result.code = error.code
    return result


def passing(error: RaftclusterError) -> TryAgain:
    """Return a rejection that reports a passing state as a `TryAgain`. Scripts rely on its exit code, so that stays."""
    result = recast(error, TryAgain)
    result.exit_code = error.exit_code
    return result


def with_true_class(error: RaftclusterError) -> RaftclusterError:
    """Return a plain `Rejected` as a `TryAgain` if its code means a passing state in every state machine.

    Other codes are classified by the machine's own API, because an application may use the same word differently.
    """
    if type(error) is Rejected and error.code in (TryAgain.code, NOT_ENABLED, NO_MACHINE):
        return passing(error)
    return error


def is_passing(error: RaftclusterError, machine: str) -> bool:
    """Return whether a command of `machine` that raises `error` reports a passing state, so that a retry may succeed.

    The answer decides what is stored, so it must be the same on all nodes.
    """
    if machine == "cluster" and error.code in PASSING_MEMBERSHIP_CODES:
        return True
    return isinstance(error, Unavailable) or (type(error) is Rejected and error.code in (TryAgain.code, NOT_ENABLED))


def may_succeed_later(error: RaftclusterError, machine: str) -> bool:
    """Return whether `error` means "try again later". Since 3.0, this takes the place of `is_passing`.

    A retry then runs the command again, unless its block has gone on without it (see `handled_errors`).
    """
    is_limit = getattr(error, "_is_limit", False)
    return is_limit or is_passing(error, machine) or isinstance(error, Refusal) or error.code == NO_MACHINE
