"""The table that gives an error its class where only its code and texts have survived.

The log stores no class, a socket carries only those of `raftcluster.errors`, and a stored code or text never changes.
An error from the log or from another process is built with `error_for`, and keeps that class.

Some stored rejections, and some errors that a node of 3.0 sends, have no code of their own, and can be told apart only
by their wording. No other module looks at the wording of an error.
"""

import re
from collections.abc import Mapping
from typing import Final

from raftcluster.errors import SAME_ID, NotRunning, RaftclusterError, Refusal, Rejected, TryAgain, Unavailable
from raftcluster.internal import limits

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
_PASSING_CODES: Final = frozenset([TryAgain.code, NOT_ENABLED, NO_MACHINE])
"""The codes that report a passing state in every state machine. An application may use the others differently."""
_CLASSES: Final[dict[str, type[RaftclusterError]]] = {MACHINE_FAILED: Refusal}
"""The classes that a code stands for. The features, which this module cannot import, add theirs: `known_by_code`."""

# ---- Wordings that are frozen in the log

BAD_KEY: Final = "a key of {length} bytes in {table}"
LARGE_RESULT: Final = "an answer of {size} bytes"
STORED_REFUSAL: Final = "a callback on the tick thread must not wait"
"""The message for a command that tries to wait."""
OTHER_TYPE_REMEDY: Final = "raise its version"
"""The remedy for a schema of settings that differs from the registered one of the same version."""

_KEY_TYPE: Final = BAD_KEY.format(length=r"(?P<type>[^\W\d]\w*)", table=r"(?P<table>'\w+')")
_EMPTY_TRANSACTION: Final = "malformed or unknown configuration command"
_PASSING_MESSAGES: Final = r"\d+ bytes are uploaded and not set to any key|the upload of the file was interrupted"
"""Other uploads take the room, or the cluster has dropped an upload's earlier parts. The content is not at fault."""
_MEMBERSHIP_REMEDIES: Final = {
    "make another one an observer first: raftcluster members role NAME observer": (
        "make another one an observer first: `raftcluster members role NAME observer`"
    ),
    "start it; if it is lost: raftcluster recover on one node, then join the others anew": f"start it; {OTHER_CASES}",
    "start them; if they are lost for good, see: raftcluster recover": f"start them; {OTHER_CASES}",
    "verify the cluster: raftcluster certs verify": "verify the cluster: `raftcluster certs verify`",
}
"""The remedies that the caller gets in place of stored ones."""


def known_by_code[E: RaftclusterError](kind: type[E]) -> type[E]:
    """Add a feature's error class to the table, so that it survives the log and the sockets."""
    _CLASSES[kind.code] = kind
    return kind


def error_for(
    code: str,
    message: str,
    subject: str = "",
    remedy: str = "",
    *,
    machine: str = "",
    sent_as: type[RaftclusterError] = Rejected,
) -> RaftclusterError:
    """Return the error that a caller gets for this code and these texts.

    Args:
        code, message, subject, remedy: The error as it was stored or sent.
        machine: The state machine that has rejected a command, if that is known.
        sent_as: The class that another process has named. `Rejected` says nothing, since the log gives only that.
    """
    kind = _CLASSES.get(code)
    if kind is not None and (sent_as is Rejected or issubclass(kind, sent_as)):
        return with_code(kind, code, message, subject=subject, remedy=remedy)
    if sent_as is not Rejected:
        return with_code(sent_as, code, message, subject=subject, remedy=remedy)
    if machine == "cluster":
        remedy = _MEMBERSHIP_REMEDIES.get(remedy, remedy)
        if code in PASSING_MEMBERSHIP_CODES:
            return try_again(code, message, subject=subject, remedy=remedy)
    if code in _PASSING_CODES or (code == Rejected.code and re.fullmatch(_PASSING_MESSAGES, message)):
        return rejected_for_now(code, message, subject=subject, remedy=remedy)
    if message == STORED_REFUSAL:
        return waiting_refused()
    if found := re.fullmatch(_KEY_TYPE, message):
        message, remedy = f"a key in {found['table']} is {found['type']}, not bytes", "encode it"
    return with_code(Rejected, code, message, subject=subject, remedy=remedy)


def error_of_object(
    error: RaftclusterError, declared: Mapping[str, type[RaftclusterError]], command: str = ""
) -> RaftclusterError:
    """Return the error that the handle of a replicated object raises for `error`.

    An application's classes cannot be in the table: only its handle has them, and each object has its own codes.

    Args:
        error: What the node or the worker has raised.
        declared: The object's `errors`, by code.
        command: The full name of the command, unless the call was a read.
    """
    if (kind := declared.get(error.code)) is not None and not isinstance(error, kind):
        own = kind.__new__(kind)  # Its constructor may have any signature.
        RaftclusterError.__init__(own, error.message, subject=error.subject, remedy=error.remedy)
        return own
    found = re.fullmatch(LARGE_RESULT.format(size="([0-9]+)"), error.message)
    if not command or found is None or error.code != Rejected.code:
        return error
    undone = f"{command} was undone: it has {error.message}, and"
    if int(found[1]) > limits.RESULT_BYTES:
        remedy = "fetch a large value with `get` or a @read, and change it with a command that does not return it"
        return Rejected(f"{undone} a command may return up to {limits.RESULT_BYTES}", subject=command, remedy=remedy)
    text = f"{undone} the results of the commands that were sent with it have filled their log entry"
    return rejected_for_now(Rejected.code, text, subject=command, remedy="call it again")


def is_empty_transaction(error: Rejected) -> bool:
    """Return whether the configuration has rejected a well-formed transaction because it changes nothing."""
    return error.message == _EMPTY_TRANSACTION


def is_other_type(error: Rejected) -> bool:
    """Return whether the configuration has rejected a schema because it has another one of the same version."""
    return error.remedy == OTHER_TYPE_REMEDY


# ---- Wordings that the command line of 3.0 looks for

STUCK_ENTRY_REMEDY: Final = (
    "if this lasts, correct the application's code on every host, because a restart alone applies the same log entry "
    'again; see "A command that never returns" in docs/python/extensions.md'
)
STUCK_QUERY_REMEDY: Final = "if this lasts, correct the application's read or query, which the node's log shows"


def is_holdup(error: RaftclusterError) -> bool:
    """Return whether a node's error comes from `MachineWatch.holdup`. It has the code of any other `Unavailable`."""
    return error.remedy in (STUCK_ENTRY_REMEDY, STUCK_QUERY_REMEDY)


def remedy_without_request_id(error: RaftclusterError) -> str:
    """Return the remedy for a caller that cannot retry with the same id. The node may have put other advice first."""
    return error.remedy.replace(SAME_ID, "the change may have been made: check before retrying")


# ---- New errors


def with_code[E: RaftclusterError](kind: type[E], code: str, message: str, *, subject: str = "", remedy: str = "") -> E:
    """Return an error of the class `kind` with the given stable `code`."""
    error = kind(message, subject=subject, remedy=remedy)
    error.code = code
    return error


def machine_failed(message: str, *, subject: str, remedy: str) -> Refusal:
    """Return the error for a bug in a command or a read. That is no verdict on the request, so it is no `Rejected`."""
    return with_code(Refusal, MACHINE_FAILED, message, subject=subject, remedy=remedy)


def try_again(code: str, message: str, *, subject: str = "", remedy: str = "") -> TryAgain:
    """Return a `TryAgain` error with the given stable `code`."""
    return with_code(TryAgain, code, message, subject=subject, remedy=remedy)


def rejected_for_now(code: str, message: str, *, subject: str = "", remedy: str = "") -> TryAgain:
    """Return a `TryAgain` that has the exit code of `Rejected`, on which scripts rely for these errors."""
    error = try_again(code, message, subject=subject, remedy=remedy)
    error.exit_code = Rejected.exit_code
    return error


def waiting_refused() -> Rejected:
    """Return the error for the caller of a command or read that tried to wait."""
    text = "a command or read must not wait for a handle, a lease, a node or a worker"
    return Rejected(text, subject="thread", remedy="make that call outside, and pass its result as an argument")


# ---- Which results a retry may replace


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
