"""The context of a replicated object, which decides what its methods and tables do when they are used.

Inside a command or read the context is a `Frame`, which works on the node's tables directly. At a handle such as
`Limits(node)` it is a `handle.Handle`, which sends each call to the node.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import nullcontext
from typing import Any, ClassVar, Final, Protocol

from raftcluster.codec import Value, pack
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.confinement import HOST_FAULTS, note_fault
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration
from raftcluster.objects.batch import Sender
from raftcluster.objects.rows import ObjectRows, Page

_SHALLOW_CALLS: Final = 8
"""Up to this depth, a method calls another without a look at the stack, which would cost some microseconds."""
_SPARE_FRAMES: Final = 40
"""A deeper call needs room for this many frames on the stack. That is enough for its tables, and to undo its writes."""

OnOutcome = Callable[[Any, RaftclusterError | None], object]
"""A callback that gets `(result, None)` or `(None, error)`."""
Submit = Callable[[OnOutcome, tuple[Any, ...], Mapping[str, Any]], None]
"""A function that takes a callback for the outcome of a call, and the call's positional and named arguments."""


class Function(Protocol):
    """A command or a read, as far as a context needs to know it. `methods.Method` implements it."""

    name: str
    is_command: bool
    function: Callable[..., Any]


class Context(Protocol):
    """What the methods and tables of an object need from their context. Keys and rows are encoded as in `rows`."""

    is_handle: ClassVar[bool]
    """This is false inside a command or read."""

    @property
    def time(self) -> int:
        """The cluster time in milliseconds."""

    def get(self, key: bytes) -> bytes | None:
        """Return the row of `key`, or None if there is none or it has expired."""

    def page(self, start: bytes, stop: bytes, limit: int) -> Page:
        """Return up to `limit` rows with start <= key < stop, and the key at which the next page begins."""

    def page_back(self, start: bytes, stop: bytes, limit: int) -> Page:
        """Return up to `limit` rows from the end of that range, and the key before which the next page ends."""

    def count(self, prefix: bytes) -> int:
        """Return the number of rows in the table with this prefix."""

    async def aget(self, key: bytes) -> bytes | None:
        """Do the same as `get`, from asyncio."""

    async def aread(self, request: Value) -> Value:
        """Make one of the library's own reads from asyncio. The module `definition` lists them."""

    def run(self, method: Function, owner: Any, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> Any:
        """Call a command or read of the object `owner`, and return its result. A handle needs no `owner`."""

    async def arun(self, method: Function, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> Any:
        """Call a command or read from asyncio, and return its result."""

    def submitter(self, method: Function) -> Submit:
        """Return the function that sends a call of this command without waiting."""

    def batch(self, method: Function) -> Sender:
        """Return what collects and sends many calls of a command."""

    def follow(self, table: str, since: int | None) -> Iteration[Value]:
        """Return an iterator over the table's changes after the number `since`, or from now on with None."""

    async def afollow(self, table: str, since: int | None) -> AsyncIteration[Value]:
        """Do the same as `follow`, for `async for`."""

    def writable(self, subject: str) -> ObjectRows:
        """Return the rows for writing. Outside a command it raises `Rejected`, which names `subject`."""


class Frame(ObjectRows):
    """The `Context` of `self` in a command. It refuses everything that would wait. Only the tick thread uses it."""

    __slots__ = ("_calls", "_overflow", "pack_scalar")

    is_handle: ClassVar[bool] = False

    def __init__(self, tables: Any, time: int, packer: Callable[[Value], bytes] = pack) -> None:
        super().__init__(tables, time)
        self.pack_scalar = packer
        """This packs the scalars that commands store."""
        self._calls: list[Function] = []
        """These methods have been called by another one and have not returned, the outermost first."""
        self._overflow: RecursionError | None = None
        """This error ends a recursion that has become too deep. It is set until the last recursive call has ended."""

    def writable(self, subject: str) -> ObjectRows:
        return self

    def run(self, method: Function, owner: Any, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> Any:
        """Call another method directly. A command that raises is undone, because its caller may catch the error."""
        with self.writable(method.name).savepoint() if method.is_command else nullcontext():
            self._begin_call(method)
            try:
                return method.function(owner, *arguments, **named)
            except HOST_FAULTS as fault:
                note_fault(fault)
                raise
            finally:
                self._end_call()

    def _begin_call(self, method: Function) -> None:
        """Note a call of `method`. Raises `RecursionError` if the stack is nearly full.

        That must be found here and not inside a table, whose need of frames depends on where this node has the row.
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
        """Note the end of the innermost call. After an overflow, a recursive call fails even if it has caught that.

        The depth at which the stack is full may differ between nodes, so no result or write must depend on it.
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
    """The `Context` of `self` in a read. It refuses writes, too."""

    __slots__ = ()

    def writable(self, subject: str) -> ObjectRows:
        raise outside_command(subject)


def outside_command(subject: str) -> Rejected:
    """Return the error for a change that is made outside a command, and so would not be replicated."""
    remedy = "do this in a method with @command"
    return Rejected(f"{subject} changes the object, which only a command may do", subject=subject, remedy=remedy)


def _has_room(frames: int) -> bool:
    """Return True if this many more frames fit on the stack."""
    try:
        return frames == 0 or _has_room(frames - 1)
    except RecursionError:
        return False


def _cannot_wait(subject: str) -> Rejected:
    return Rejected(f"a command or read cannot wait for {subject}", subject=subject, remedy="do this at a handle")
