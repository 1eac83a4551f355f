"""Request ids, with which a caller repeats a command without having it applied twice.

There is one rule: in a `once` block, each call that can change the cluster draws one id, and no other call draws any.
The code that proposes a command asks `request_id` for it. A method that may propose several commands, or none, has the
decorator `draws_one_id`. So the later calls of a block get the same ids in each attempt, at a node and at a worker.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar, copy_context
from functools import partial, wraps
from hashlib import blake2b, sha256
from itertools import count
from typing import Any, Final, TypeVar, cast
from uuid import UUID

from raftcluster.errors import Rejected
from raftcluster.internal.host import ID_BYTES as ID_BYTES
from raftcluster.internal.quiet_log import QuietLog

F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")

_warnings: Final = QuietLog(logging.getLogger("raftcluster.once"))


class _Ids:
    """The ids of one block. A task or a fork inherits this object, but draws nothing from it after the block's end."""

    def __init__(self, id_at: Callable[[int], bytes], *, is_of_program: bool = False) -> None:
        self.is_open = True
        self._id_at = id_at
        self._numbers = count(1)
        self._drawn = 0
        self._process = os.getpid()
        self._is_of_program = is_of_program
        self._first_caller: object = None

    def draw(self) -> bytes | None:
        if not self._is_usable():
            return None
        if self._is_of_program:
            self._warn_of_second_caller()
        number = next(self._numbers)
        self._drawn = number
        return self._id_at(number)

    def upcoming(self) -> bytes | None:
        return self._id_at(self._drawn + 1) if self._is_usable() else None

    def _is_usable(self) -> bool:
        return self.is_open and os.getpid() == self._process

    def _warn_of_second_caller(self) -> None:
        caller = current_caller()
        if self._first_caller is None:
            self._first_caller = caller
        elif caller is not self._first_caller:
            _warnings.warning(
                "several tasks or threads send commands in one `once` block. If their order can differ in a retry, "
                "one command is applied twice and another is lost. Give each its own block, "
                'such as `with once(f"{request}/{recipient}")`'
            )


_ids: Final[ContextVar[_Ids | None]] = ContextVar("raftcluster.request_ids", default=None)
first_attempt_index: Final[ContextVar[int | None]] = ContextVar("raftcluster.first_attempt_index", default=None)
"""While a node executes the repetition of a worker's call, this is the index of the log at which the call began."""


@contextmanager
def once(ident: str | bytes | UUID) -> Iterator[None]:
    """Make a `with` block safe to repeat: each command in it is applied once, however often the block runs.

        request = os.urandom(16)
        with once(request):                            # After `OutcomeUnknown`, run this again with the same id.
            node.config.set("antispam/threshold", 5)

    Each call in the block that can change the cluster gets a request id, which is derived from `ident` and from the
    order of these calls. So a repetition must make the same changes in the same order, at any node or worker. It may
    read whatever it likes. A command that was applied already returns its first result, whatever its arguments are now.
    A command whose id was used for another object or method is not applied, and raises `Rejected` with the code
    `id-reused`.

    Tasks that run at the same time have no fixed order, so each needs a block of its own. A task that outlives the
    block, and a process that is forked in it, are outside of it.

    The cluster keeps the results of its last 65,536 commands, up to 64 MiB in all. A command that is repeated later
    than that can be applied again, unless the same `Node` or `Worker` has seen it end in `OutcomeUnknown`.

    Leases, invitations and the claim on a held message are exempt: each attempt gets its own.

    Args:
        ident: A string, a UUID or 16 bytes that name this piece of work forever. Never use them for other work.

    Raises:
        Rejected: `ident` is empty, or is none of these.
    """
    if ident == "":
        raise Rejected("an empty text names no piece of work", subject="request id", remedy="give each its own text")
    if isinstance(ident, str):
        ident = sha256(ident.encode("utf-8", "surrogatepass")).digest()[:ID_BYTES]
    first = ident.bytes if isinstance(ident, UUID) else ident
    check_request_id(first)
    with _drawing_from(_Ids(partial(_derive, first, ""), is_of_program=True)):
        yield


def ids_within(ident: bytes | None, name: str) -> AbstractContextManager[None]:
    """Derive the ids of a block from the one id of the call `name`. The first command gets that id itself."""
    return _drawing_from(None if ident is None else _Ids(partial(_derive, ident, name)))


def run_repetition(first_index: int | None, work: Callable[[], T]) -> T:
    """Return the result of `work`, whose commands may have been applied after `first_index`, unless that is None."""
    if first_index is None:
        return work()
    context = copy_context()
    context.run(first_attempt_index.set, first_index)
    return context.run(work)


def _derive(first: bytes, name: str, number: int) -> bytes:
    """Return the id with this number. `name` keeps those within a call apart from those of the block around it."""
    if number == 1:
        return first
    return blake2b(first + name.encode(), digest_size=ID_BYTES, salt=number.to_bytes(ID_BYTES, "big")).digest()


@contextmanager
def _drawing_from(ids: _Ids | None) -> Iterator[None]:
    outer = _ids.get()
    try:
        _ids.set(ids)
        yield
    finally:
        if ids is not None:
            ids.is_open = False
        if _ids.get() is ids:  # After an interrupt, the garbage collector may run this during another block.
            _ids.set(outer)


def draws_one_id(method: F) -> F:
    """Have a method use up exactly one id of a `once` block, however many commands it proposes."""
    name = method.__name__

    def with_ids(arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        with ids_within(request_id(None), name):
            return method(*arguments, **named)

    @wraps(method)
    def blocking(*arguments: Any, **named: Any) -> Any:
        if _ids.get() is None:
            return method(*arguments, **named)
        return copy_context().run(with_ids, arguments, named)  # No interrupt can leave the inner ids in force.

    @wraps(method)
    async def awaited(*arguments: Any, **named: Any) -> Any:
        with ids_within(request_id(None), name.removeprefix("a")):
            return await method(*arguments, **named)

    marked: Any = awaited if inspect.iscoroutinefunction(method) else blocking
    marked.__kwdefaults__ = method.__kwdefaults__  # Twins and clients read the default deadline there.
    vars(marked)["_draws_id"] = True
    return cast(F, marked)


def is_drawing(method: object) -> bool:
    """Return True for a method that has the decorator `draws_one_id`."""
    return hasattr(method, "_draws_id")


@contextmanager
def exempt_from_once() -> Iterator[None]:
    """Give the commands of this block new ids, also inside `once`.

    It is for a call that grants something, such as a lease: the stored answer of an earlier attempt would be taken for
    a new grant. The block uses up exactly one id of the surrounding `once`, however many commands it proposes.
    """
    request_id(None)
    with outside_once():
        yield


def outside_once() -> AbstractContextManager[None]:
    """Give the commands of this block new ids, and use up no id of the surrounding `once`.

    It is for a preparation that does no harm twice, and that a retry leaves out when it is done, such as an upload. If
    it drew ids, the later commands would get other ones in the retry.
    """
    return _drawing_from(None)


class RepeatedIds:
    """Gives the commands of each `attempt` the same request ids, so that one with an unknown outcome counts once.

    Inside `once` they are its next ids, as they would be without a repetition.
    """

    def __init__(self) -> None:
        self._surrounding = _ids.get()
        self._drawn: dict[int, bytes] = {}

    def attempt(self) -> AbstractContextManager[None]:
        """Run one attempt in the block."""
        return _drawing_from(_Ids(self._id))

    def _id(self, number: int) -> bytes:
        if number not in self._drawn:
            drawn = None if self._surrounding is None else self._surrounding.draw()
            self._drawn[number] = drawn or os.urandom(ID_BYTES)
        return self._drawn[number]


def current_caller() -> object:
    """Return the task that is running, or else the thread."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # No event loop runs on this thread.
        task = None
    return task or threading.current_thread()


def from_uuid(given: bytes | UUID | None) -> bytes | None:
    """Return the bytes of a request id that a caller has given as a UUID, and any other one as it is."""
    return given.bytes if isinstance(given, UUID) else given


def check_request_id(given: object) -> None:
    """Raise `Rejected` unless `given` is a request id. The remedy says how to make one of what was given."""
    if type(given) is bytes and len(given) == ID_BYTES:
        return
    if isinstance(given, str):
        remedy = f"derive one from the text: hashlib.sha256(text.encode()).digest()[:{ID_BYTES}]"
    else:
        remedy = f"make one with uuid4() or os.urandom({ID_BYTES}), and keep it for the retry"
    found = f"{len(given)} bytes" if type(given) is bytes else f"of type {type(given).__name__}"
    raise Rejected(f"a request id has {ID_BYTES} bytes, and this one is {found}", subject="request id", remedy=remedy)


def upcoming_id() -> bytes | None:
    """Return the id that the next command will draw, without using it up. Outside `once` it is None."""
    ids = _ids.get()
    return None if ids is None else ids.upcoming()


def request_id(chosen: bytes | None) -> bytes | None:
    """Return the request id for the next command.

    That is `chosen` if the caller has chosen one, and otherwise the next id of the surrounding `once`. Outside `once`
    it is None.
    """
    ids = _ids.get()
    return chosen if chosen is not None or ids is None else ids.draw()
