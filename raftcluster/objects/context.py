"""The context of a replicated object, which determines how its methods and tables behave.

Inside a command or read, the context is a `Frame`, which accesses the node's tables directly. On a handle such as
`Limits(node)` it is a `handle.Handle`, which sends each call to the node.
"""

from collections.abc import Callable, Mapping
from contextlib import nullcontext
from typing import Any, ClassVar, Final, Protocol

from raftcluster.codec import Value, pack
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.machines.confinement import HOST_FAULTS, note_fault
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration
from raftcluster.objects.batch import Sender
from raftcluster.objects.copies import ValueCopies
from raftcluster.objects.rows import ObjectRows, Page

_SHALLOW_CALLS: Final = 8
"""Nesting depth up to which method calls skip the stack check, which costs a few microseconds."""
_SPARE_FRAMES: Final = 40
"""Number of free stack frames required for a call that is nested deeper than `_SHALLOW_CALLS`.

This is enough for the call to access its tables and undo its writes.
"""

OnOutcome = Callable[[Any, RaftclusterError | None], object]
"""A callback that receives `(result, None)` or `(None, error)`."""
Submit = Callable[[OnOutcome, tuple[Any, ...], Mapping[str, Any]], None]
"""A function that submits a call, given an outcome callback and the positional and keyword arguments."""


class Function(Protocol):
    """A context's view of a command or read. Implemented by `methods.Method`."""

    name: str
    is_command: bool
    function: Callable[..., Any]


class Context(Protocol):
    """The interface through which an object's methods are called and its tables are accessed.

    Keys and rows are encoded as described in the `row_format` module.
    """

    is_handle: ClassVar[bool]
    """True on a handle, False inside a command or read."""

    @property
    def time(self) -> int:
        """The cluster time in milliseconds."""

    def get(self, key: bytes) -> bytes | None:
        """Return the row of `key`, or None if there is none or it has expired."""

    def page(self, start: bytes, stop: bytes, limit: int) -> Page:
        """Return up to `limit` rows with start <= key < stop, and the key at which the next page begins."""

    def page_back(self, start: bytes, stop: bytes, limit: int) -> Page:
        """Like `page`, but scan backward, and return the exclusive end key of the next page."""

    def count(self, prefix: bytes) -> int:
        """Return the number of rows in the table with this prefix."""

    async def aget(self, key: bytes) -> bytes | None:
        """The asyncio version of `get`."""

    async def aread(self, request: Value) -> Value:
        """Run one of the library's built-in reads from asyncio. They are listed in the `definition` module."""

    def run(self, method: Function, owner: Any, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> Any:
        """Call a command or read on the object `owner`, and return its result. A handle ignores `owner`."""

    async def arun(self, method: Function, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> Any:
        """Call a command or read from asyncio, and return its result."""

    def submitter(self, method: Function) -> Submit:
        """Return a function that submits calls of this command without waiting for them."""

    def batch(self, method: Function) -> Sender:
        """Return a `Sender` that collects and sends many calls of a command."""

    def follow(self, table: str, since: int | None) -> Iteration[Value]:
        """Return an iterator over the table's changes after sequence number `since`, or only new ones if it is None."""

    async def afollow(self, table: str, since: int | None) -> AsyncIteration[Value]:
        """The asyncio version of `follow`, for `async for`."""

    def writable(self, subject: str) -> ObjectRows:
        """Return the object's rows for writing. Outside a command, raise `Rejected` with `subject` in the message."""


class Frame(ObjectRows):
    """The `Context` of `self` in a command, which accesses the node's tables directly.

    It rejects any operation that would wait. Used only on the tick thread.
    """

    __slots__ = ("_calls", "_overflow", "copies", "has_snapshots", "pack_scalar", "safe_functions")

    is_handle: ClassVar[bool] = False
    _is_command: ClassVar[bool] = True

    def __init__(self, tables: Any, time: int, packer: Callable[[Value], bytes] = pack) -> None:
        super().__init__(tables, time)
        self.pack_scalar = packer
        """The function that packs the scalar values that commands store."""
        self.has_snapshots = False
        """Whether the catalog has enabled `snapshots.SNAPSHOT_ITERATION` for the running command."""
        self.safe_functions: Mapping[Callable[..., Any], Callable[..., Any]] = {}
        """The wrappers of `safe_calls`, by the function that each replaces. Empty until their feature is enabled."""
        self.copies: ValueCopies | None = None
        """The values that the running command has read or stored, or None if they are not watched."""
        # Stack of the nested method calls in progress, outermost first.
        self._calls: list[Function] = []
        # The error that aborts a runaway recursion. Stays set until the last recursive call has exited.
        self._overflow: RecursionError | None = None

    def writable(self, subject: str) -> ObjectRows:
        return self

    def _has_fixed_pages(self) -> bool:
        return self._is_command and not self.has_snapshots

    def run(self, method: Function, owner: Any, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> Any:
        """Call a method from within another one.

        If the called method is a command and raises, its writes are undone here, because the caller may catch the
        error.
        """
        with self.writable(method.name).savepoint() if method.is_command else nullcontext():
            self._begin_call(method)
            copies = self.copies
            earlier_copies = 0 if copies is None else copies.count
            try:
                result = self.safe_functions.get(method.function, method.function)(owner, *arguments, **named)
            except BaseException as error:
                if isinstance(error, HOST_FAULTS):
                    note_fault(error)
                if copies is not None:
                    copies.forget_since(earlier_copies)
                raise
            finally:
                self._end_call()
        if copies is not None and not method.is_command:
            copies.accept_since(earlier_copies)
        return result

    def _begin_call(self, method: Function) -> None:
        """Record the start of a call to `method`. Raise `RecursionError` if the stack is nearly full.

        The overflow must be detected here rather than inside a table access, because the stack usage of a table access
        depends on where this node stores the row.
        """
        if self._overflow is not None:
            raise self._overflow
        if len(self._calls) >= _SHALLOW_CALLS and not _has_room(_SPARE_FRAMES):
            overflow = RecursionError(f"the calls of {method.name} nest too deeply")
            if self._is_recursive():
                self._overflow = overflow
            raise overflow
        self._calls.append(method)

    def _end_call(self) -> None:
        """Record the end of the innermost call, and raise any pending `RecursionError` again.

        A recursive call thus fails even if it caught the error. The depth at which the stack overflows may differ
        between nodes, so no result or write may depend on it.
        """
        self._calls.pop()
        overflow = self._overflow
        if overflow is not None:
            if not self._is_recursive():
                self._overflow = None
            raise overflow

    def _is_recursive(self) -> bool:
        return len({*self._calls}) < len(self._calls)

    async def aget(self, key: bytes) -> bytes | None:
        raise _cannot_wait("a table")

    async def aread(self, request: Value) -> Value:
        raise _cannot_wait("a table")

    async def arun(self, method: Function, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> Any:
        raise _cannot_wait(method.name)

    def submitter(self, method: Function) -> Submit:
        raise _cannot_wait(method.name)

    def batch(self, method: Function) -> Sender:
        raise _cannot_wait(method.name)

    def follow(self, table: str, since: int | None) -> Iteration[Value]:
        raise _cannot_wait(table)

    async def afollow(self, table: str, since: int | None) -> AsyncIteration[Value]:
        raise _cannot_wait(table)


class ReadFrame(Frame):
    """The `Context` of `self` in a read. Like `Frame`, but also rejects writes."""

    __slots__ = ()

    _is_command: ClassVar[bool] = False

    def writable(self, subject: str) -> ObjectRows:
        raise outside_command(subject)


def outside_command(subject: str) -> Rejected:
    """Return the error for a change attempted outside a command, where it would not be replicated."""
    remedy = "do this in a method with @command"
    return Rejected(f"{subject} changes the object, which only a command may do", subject=subject, remedy=remedy)


def _has_room(frames: int) -> bool:
    """Return whether `frames` more frames fit on the stack."""
    try:
        return frames == 0 or _has_room(frames - 1)
    except RecursionError:
        return False


def _cannot_wait(subject: str) -> Rejected:
    return Rejected(f"a command or read cannot wait for {subject}", subject=subject, remedy="do this at a handle")
