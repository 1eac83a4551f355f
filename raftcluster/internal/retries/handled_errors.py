"""Tracks the errors that a `once` block has caught, so that a retry takes the same branch.

The cluster runs a call again whose answer was "try again later", or that it has never seen. That is wrong once the
program has gone on without the call, and only the program's process knows whether it has. So each later call names the
calls that have failed (`ChosenId.handled`), and the entry that executes it makes their failures final. If another
attempt has got one of them applied in the meantime, the later call is refused instead.

An error counts from the moment at which it is raised to the program. Calls that were started together, as by
`asyncio.gather`, therefore do not name each other, and a retry runs the refused ones again.

A wait that times out sends no command either. It is named in the same way, under an id for which a retry can ask.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Final, NamedTuple

from raftcluster.errors import RaftclusterError, Refusal, Rejected, Unavailable
from raftcluster.internal.error_classes import ID_REUSED
from raftcluster.internal.host import ChosenId

MAX_FAILURES: Final = 1_000
"""Number of latest failures that a block names. Their ids must fit in a command, and every node looks them up."""

_UNWATCHED: Final = nullcontext()
_TIMED_OUT: Final = "timed-out"


class _Failure(NamedTuple):
    path: tuple[bytes, ...]
    """The ids of the blocks around the call, outermost first."""
    code: str | None
    """The code of a rejection. None for an error that need not come from the log."""


class HandledErrors:
    """The failed calls that one attempt of a block has to name. Thread-safe, because each dict operation is atomic.

    These are its own, those of the blocks around it, and those of the blocks within it. Blocks side by side are
    separate pieces of work, and each may be retried while the other goes on.
    """

    def __init__(self, block_id: bytes, outer: HandledErrors | None) -> None:
        self.path: tuple[bytes, ...] = (block_id,) if outer is None else (*outer.path, block_id)
        self.failures: dict[bytes, _Failure] = {} if outer is None else outer.failures
        for request_id, failure in self.failures.copy().items():
            if failure.path[: len(self.path)] == self.path:  # An earlier attempt of this block has ended with it.
                self.failures.pop(request_id, None)

    def id_for_call(self, request_id: bytes, fingerprint: bytes) -> ChosenId:
        """Return the id for a call that starts now."""
        handled = [each for each, failure in self.failures.copy().items() if self._is_related(failure.path)]
        chosen = ChosenId(request_id, fingerprint, b"".join(handled))
        chosen.on_outcome = partial(self._record, bytes(request_id), handled)
        chosen.on_timeout = partial(self._add, code=_TIMED_OUT)
        return chosen

    def _is_related(self, path: tuple[bytes, ...]) -> bool:
        return path[: len(self.path)] == self.path[: len(path)]

    def _record(self, request_id: bytes, handled: list[bytes], error: BaseException | None, is_command: bool) -> None:
        self.failures.pop(request_id, None)  # A batch is resumed under the same id.
        if isinstance(error, Unavailable | Refusal):
            self._add(request_id, None)
        elif is_command and error is None:
            self._forget_rejections(handled, None)
        elif is_command and isinstance(error, Rejected) and error.code != ID_REUSED:
            # A limit arrives as a plain `Rejected`. Not every rejection comes from the log, but one that does has
            # made those before it final. Without this, a loop that meets a limit would name ever more calls.
            self._forget_rejections(handled, error.code)
            self._add(request_id, error.code)

    def _add(self, request_id: bytes, code: str | None) -> None:
        self.failures[request_id] = _Failure(self.path, code)
        for oldest in list(self.failures)[:-MAX_FAILURES]:
            self.failures.pop(oldest, None)

    def _forget_rejections(self, handled: list[bytes], code: str | None) -> None:
        """Stop naming the rejections with this code, or all of them if it is None.

        Other errors are named until the block ends, because they may hide that an earlier attempt was applied.
        """
        for request_id in handled:
            failure = self.failures.get(request_id)
            if failure is not None and failure.code is not None and code in (None, failure.code):
                self.failures.pop(request_id, None)


def reporting_outcome(request_id: bytes | None, *, is_command: bool = False) -> AbstractContextManager[None]:
    """Return a context manager that tells the `once` block of `request_id` how its call has ended.

    Enter it in the caller's own thread or task. `is_command` says that the call is exactly one command under this id.
    Any other call may succeed without a command, or be rejected after one was applied.
    """
    if type(request_id) is not ChosenId or request_id.on_outcome is None:
        return _UNWATCHED
    return _reporting(partial(request_id.on_outcome, is_command=is_command))


@contextmanager
def _reporting(on_outcome: partial[None]) -> Iterator[None]:
    try:
        yield
    except RaftclusterError as error:
        on_outcome(error)
        raise
    on_outcome(None)
