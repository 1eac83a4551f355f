"""Confines a state machine's code while it applies a log entry or answers a read.

Two rules hold on the thread that runs such code:

* The code cannot wait for a node, because its own node makes no progress in the meantime. Blocking calls enforce this
  with `refuse_waiting`.
* The code cannot hide a fault of this host. The tables report their faults to `note_fault`, so that the node learns of
  a fault even if the code catches the exception.

The code can also ask `has_safe_defaults`, `has_consistent_results` and `has_strict_guarantees` which rules apply at its
position in the log.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from raftcluster.errors import Rejected, StorageRefusal
from raftcluster.internal.error_classes import STORED_REFUSAL, waiting_refused

HOST_FAULTS: Final = (StorageRefusal, MemoryError)
"""Errors that occur on one host but not on the others, and therefore must never determine a result."""


class Confinement:
    """A context manager that marks the current thread as running state machine code, and records host faults.

    Reusable, but not reentrant.
    """

    __slots__ = ("_outer", "fault", "has_consistent_results", "has_safe_defaults", "has_strict_guarantees", "is_read")

    def __init__(self, *, is_read: bool) -> None:
        self.is_read = is_read
        self.fault: StorageRefusal | MemoryError | None = None
        """The first host fault in the block, whether or not it was caught."""
        self.has_safe_defaults = True
        """What the function `has_safe_defaults` returns in the block. The applier sets it between log entries."""
        self.has_consistent_results = True
        """Likewise for `has_consistent_results`."""
        self.has_strict_guarantees = True
        """Likewise for `has_strict_guarantees`."""
        self._outer: Confinement | None = None

    def __enter__(self) -> None:
        self.fault = None
        self._outer = _thread.confinement
        _thread.confinement = self

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        _thread.confinement = self._outer


class _Thread(threading.local):
    confinement: Confinement | None = None


_thread: Final = _Thread()


def run_read[T](read: Callable[..., T], *arguments: Any) -> T:
    """Call `read(*arguments)` within a `Confinement`, and return its result.

    One of the `HOST_FAULTS` in a table access is raised even if `read` caught it.
    """
    if _thread.confinement is not None:  # Nested in a command or another read, which handles any fault.
        return read(*arguments)
    confinement = Confinement(is_read=True)
    try:
        with confinement:
            return read(*arguments)
    finally:
        if confinement.fault is not None:
            raise confinement.fault


def is_confined() -> bool:
    """Return whether state machine code is running on this thread."""
    return _thread.confinement is not None


def has_safe_defaults() -> bool:
    """Return whether the feature `raftcluster.safe-defaults` was enabled before the log entry that is being applied.

    Without it, a command or a tick must behave exactly as in release 1.0. The result is True in a read and outside
    state machine code, whose results are not replicated. The call reads no row, so each command may ask.
    """
    confinement = _thread.confinement
    return confinement is None or confinement.has_safe_defaults


def has_consistent_results() -> bool:
    """Like `has_safe_defaults`, for `raftcluster.consistent-results`. Without it, the rules of release 2.0 apply."""
    confinement = _thread.confinement
    return confinement is None or confinement.has_consistent_results


def has_strict_guarantees() -> bool:
    """Like `has_safe_defaults`, for `raftcluster.strict-guarantees`. Without it, the rules of release 3.0 apply."""
    confinement = _thread.confinement
    return confinement is None or confinement.has_strict_guarantees


def may_depend_on_host(error: BaseException) -> bool:
    """Return whether other nodes may have run the same code without `error`.

    That is so if a system call has failed, or if this host lacks a module, a codec or a time zone.

    Unlike the `HOST_FAULTS`, such an error does not stop the node, because a caller's input can cause it on all nodes.
    """
    if type(error) is LookupError:  # A missing codec has no class of its own.
        return any(type(each) is str and each.startswith("unknown encoding") for each in error.args)
    if isinstance(error, OSError):
        return error.errno is not None
    return isinstance(error, ImportError) or type(error).__name__ == "ZoneInfoNotFoundError"


def note_fault(fault: StorageRefusal | MemoryError) -> None:
    """Record a storage or memory error, if state machine code is running on this thread."""
    confinement = _thread.confinement
    if confinement is not None and confinement.fault is None:
        confinement.fault = fault


def refuse_waiting(stored_remedy: str = "use submit") -> None:
    """Raise `Rejected` if state machine code is running on this thread. Call this before waiting for any node.

    A command's rejection is stored in replicated state, so `stored_remedy` must match the remedy that released versions
    store for the same call. The command's caller receives the error from `waiting_refused` instead.
    """
    confinement = _thread.confinement
    if confinement is None:
        return
    if confinement.is_read:
        raise waiting_refused()
    raise Rejected(STORED_REFUSAL, subject="thread", remedy=stored_remedy)
