"""Request ids, which let a caller retry a command without it being applied twice.

There is one rule: in a `once` block, each call that can change the cluster draws exactly one id, and no other call
draws any. Code that proposes a command gets its id from `request_id`. A method that may propose several commands, or
none, is decorated with `draws_one_id`. As a result, the later calls in a block get the same ids in every attempt, on a
node or on a worker. The id carries the fingerprint of the call that drew it, as do the ids derived from it.
"""

# It loads OpenSSL, which a command that only reads does not need. Nodes and workers import it elsewhere.
__lazy_modules__ = ["hashlib"]

import inspect
import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar, copy_context
from functools import partial, wraps
from hashlib import blake2b, sha256
from itertools import count
from typing import Any, Final, cast
from uuid import UUID

from raftcluster.errors import Rejected
from raftcluster.internal.host import ID_BYTES as ID_BYTES
from raftcluster.internal.host import ChosenId, derived_id
from raftcluster.internal.retries.fingerprints import API_FORM, NO_FINGERPRINT, describe_call, fingerprint
from raftcluster.internal.retries.handled_errors import HandledErrors, reporting_outcome


class _Ids:
    """The sequence of request ids for one `with` block, such as a `once` block.

    A task inherits this object, but gets no ids from it after the block has ended. A forked process gets none at all.
    """

    def __init__(
        self, id_at: Callable[[int], bytes], errors: HandledErrors | None = None, call_id: bytes | None = None
    ) -> None:
        self.is_open = True
        self.call_id = call_id
        self._id_at = id_at
        self._numbers = count(1)
        self._drawn = 0
        self._process = os.getpid()
        self._errors = errors
        self.is_user_block = errors is not None

    def draw(self, call: object = None, form: int = API_FORM) -> bytes | None:
        if not self._is_usable():
            return None
        number = next(self._numbers)
        self._drawn = number
        drawn_id = self._id_at(number)
        if self._errors is None:
            return drawn_id
        return self._errors.id_for_call(drawn_id, NO_FINGERPRINT if call is None else fingerprint(call, form))

    @property
    def errors(self) -> HandledErrors | None:
        return self._errors if self._is_usable() else None

    def upcoming(self) -> bytes | None:
        return self._id_at(self._drawn + 1) if self._is_usable() else None

    def _is_usable(self) -> bool:
        return self.is_open and os.getpid() == self._process


_ids: Final[ContextVar[_Ids | None]] = ContextVar("raftcluster.request_ids", default=None)
first_attempt_index: Final[ContextVar[int | None]] = ContextVar("raftcluster.first_attempt_index", default=None)
"""The log index at which the first attempt of a worker's call started.

It is set only while the node executes a retry of that call.
"""


@contextmanager
def once(ident: str | bytes | UUID) -> Iterator[None]:
    """Make a `with` block safe to retry: each command in it is applied once, however often the block runs.

        request = os.urandom(16)
        with once(request):                            # After `OutcomeUnknown`, run this again with the same id.
            node.config.set("antispam/threshold", 5)

    For a day, a retry on any node or worker gets the same results and errors. It must make the same changes in the same
    order, so they must not depend on a read, the time or chance. Another change raises `Rejected` (`id-reused`).
    The author, the reason, conditions and timeouts of built-in calls may differ.

    Only a call that was told to try again later runs again. That is the meaning of `Unavailable`, `RateExceeded`,
    `QueueFull`, a `Refusal` other than `machine-failed`, and a `Queue.get` that found nothing. Even such a call does
    not run again if the block has caught its error and gone on to another change. The block notices only errors that
    are raised in it, and not those that a callback gets. Between two changes, it remembers the latest 1,000 of them,
    so split a job that may catch more into several blocks.

    The block covers the tasks and threads that inherit its context, until it ends. A thread of a pool does not inherit
    it, so submit `contextvars.copy_context().run` there. The block does not cover these calls:

    * Leases, invitations, `members.set_role` and `quarantine.release` check at each attempt whether they may go ahead.
    * `greylist.check` recognizes a retry by `instance`, `quarantine.hold` by the message, and `quarantine.capture` by
      `id`.
    * `config.register`, `config.unregister` and `members.enable_feature` change nothing when they are repeated.
    * Local keys, backups and the mail log change only this host.
    * A subscription stores its position at moments that depend on timing.

    Args:
        ident: A string, a UUID or 16 bytes that identify this piece of work forever. Never reuse it for other work.

    Raises:
        Rejected: `ident` is empty, or is not a string, a UUID or 16 bytes.
    """
    if ident == "":
        remedy = "use a unique string for each piece of work"
        raise Rejected("a request id must not be an empty string", subject="request id", remedy=remedy)
    if isinstance(ident, str):
        ident = sha256(ident.encode("utf-8", "surrogatepass")).digest()[:ID_BYTES]
    first = ident.bytes if isinstance(ident, UUID) else ident
    check_request_id(first)
    errors = HandledErrors(bytes(first), _errors_of_block())
    with _drawing_from(_Ids(partial(_derive, ChosenId(first), ""), errors)):
        yield


def _errors_of_block() -> HandledErrors | None:
    ids = _ids.get()
    return None if ids is None else ids.errors


def ids_within(call_id: bytes | None, name: str) -> AbstractContextManager[None]:
    """Return a context manager in which all commands get request ids derived from `call_id`.

    `call_id` is the request id of an API call that may propose several commands, and `name` is the name of that call.
    The first command gets `call_id` itself.
    """
    return _drawing_from(None if call_id is None else _Ids(partial(_derive, call_id, name), call_id=call_id))


def timeout_id() -> bytes | None:
    """Return the id that has a result if the `once` block has gone on after a timeout of the running call."""
    ids = _ids.get()
    return None if ids is None or ids.call_id is None else _derive(ids.call_id, ".timeout", 2)


def note_timeout() -> None:
    """Tell the `once` block, if there is one, that the running call has waited in vain."""
    ids = _ids.get()
    if ids and type(ids.call_id) is ChosenId and ids.call_id.on_timeout and (kept_as := timeout_id()):
        ids.call_id.on_timeout(bytes(kept_as))


def run_repetition[T](first_index: int | None, work: Callable[[], T]) -> T:
    """Run `work`, which may be the retry of a worker's call, and return its result.

    Unless `first_index` is None, an earlier attempt may have applied the commands of `work` after that log index.
    """
    if first_index is None:
        return work()
    context = copy_context()
    context.run(first_attempt_index.set, first_index)
    return context.run(work)


def _derive(first: bytes, name: str, number: int) -> bytes:
    """Derive the `number`-th request id from `first`.

    `name` keeps the ids within a call distinct from those of the enclosing block.
    """
    if number == 1:
        return derived_id(first, first)  # A copy, because only the call as a whole reports its outcome.
    salt = number.to_bytes(ID_BYTES, "big")
    return derived_id(first, blake2b(first + name.encode(), digest_size=ID_BYTES, salt=salt).digest())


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


def draws_one_id[F: Callable[..., Any]](method: F, api: Callable[..., Any] | None = None) -> F:
    """Decorate a method so that it uses exactly one id of a `once` block, however many commands it proposes.

    `api` is the method of the node for which a client's `method` stands.
    """
    name = method.__name__

    def with_ids(call_id: bytes | None, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        with reporting_outcome(call_id), ids_within(call_id, name):
            return method(*arguments, **named)

    @wraps(method)
    def blocking(*arguments: Any, **named: Any) -> Any:
        if _ids.get() is None:
            return method(*arguments, **named)
        call_id = method_id(api or method, arguments[1:], named)
        return copy_context().run(with_ids, call_id, arguments, named)  # No interrupt can leave the inner ids active.

    @wraps(method)
    async def awaited(*arguments: Any, **named: Any) -> Any:
        call_id = method_id(api or method, arguments[1:], named)
        with reporting_outcome(call_id), ids_within(call_id, name.removeprefix("a")):
            return await method(*arguments, **named)

    marked: Any = awaited if inspect.iscoroutinefunction(method) else blocking
    marked.__kwdefaults__ = method.__kwdefaults__  # Async versions and clients read the default deadline from it.
    vars(marked)["_draws_id"] = True
    return cast(F, marked)


def method_id(method: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes | None:
    """Draw the request id for a call of a method of the API. `arguments` excludes `self`."""
    ids = _ids.get()
    return None if ids is None else ids.draw(describe_call(method, arguments, named) if ids.is_user_block else None)


def is_drawing(method: object) -> bool:
    """Return True if the method is decorated with `draws_one_id`."""
    return hasattr(method, "_draws_id")


@contextmanager
def exempt_from_once() -> Iterator[None]:
    """Give the commands in this block fresh ids, even inside `once`.

    Use this for a call that grants something, such as a lease, where the stored result of an earlier attempt would be
    mistaken for a new grant. The block uses exactly one id of the enclosing `once`, however many commands it proposes.
    """
    request_id(None)
    with outside_once():
        yield


def outside_once() -> AbstractContextManager[None]:
    """Give the commands in this block fresh ids, without using any id of the enclosing `once`.

    Use this for idempotent preparation that a retry skips if it is already done, such as an upload. If it drew ids, the
    later commands would get different ones in the retry.
    """
    return _drawing_from(None)


class RepeatedIds:
    """Gives the commands of every `attempt` the same request ids, so that it is safe to retry after `OutcomeUnknown`.

    Inside `once`, these are the block's next ids, just as they would be without retries.
    """

    def __init__(self) -> None:
        self._enclosing = _ids.get()
        self._drawn: dict[int, bytes] = {}

    def attempt(self) -> AbstractContextManager[None]:
        """Return a context manager for one attempt."""
        return _drawing_from(_Ids(self._id))

    def _id(self, number: int) -> bytes:
        if number not in self._drawn:
            drawn = None if self._enclosing is None else self._enclosing.draw()
            self._drawn[number] = drawn or os.urandom(ID_BYTES)
        return self._drawn[number]


def chosen_id(given: bytes | UUID | None, call: object, form: int = API_FORM) -> bytes | None:
    """Return the id that the program has chosen for a call, with the fingerprint of `call`.

    That is `given`, the call's `id` argument, or else the next id of the enclosing `once`, or else None. An invalid
    value is returned unchanged.
    """
    if given is None:
        ids = _ids.get()
        return ids.draw(call, form) if ids is not None and ids.is_user_block else None
    if isinstance(given, UUID):
        given = given.bytes
    is_valid = isinstance(cast("object", given), bytes | bytearray | memoryview) and len(given) == ID_BYTES
    if type(given) is ChosenId or not is_valid:
        return given
    if (outer := _errors_of_block()) is None:
        return ChosenId(given, fingerprint(call, form))
    return HandledErrors(bytes(given), outer).id_for_call(given, fingerprint(call, form))  # Like a nested block.


def check_request_id(given: object) -> None:
    """Raise `Rejected` unless `given` is a request id. The remedy explains how to create a valid one."""
    if type(given) in (bytes, ChosenId) and len(cast(bytes, given)) == ID_BYTES:
        return
    if isinstance(given, str):
        remedy = f"derive one from the text: hashlib.sha256(text.encode()).digest()[:{ID_BYTES}]"
    else:
        remedy = f"make one with uuid4() or os.urandom({ID_BYTES}), and keep it for the retry"
    found = f"{len(given)} bytes" if type(given) is bytes else f"of type {type(given).__name__}"
    raise Rejected(f"a request id has {ID_BYTES} bytes, and this one is {found}", subject="request id", remedy=remedy)


def upcoming_id() -> bytes | None:
    """Return the request id that the next command will get, without consuming it, or None outside `once`."""
    ids = _ids.get()
    return None if ids is None else ids.upcoming()


def request_id(chosen: bytes | None, call: object = None, form: int = API_FORM) -> bytes | None:
    """Return the request id for the next command.

    This is `chosen` if the caller chose one, otherwise the next id of the enclosing `once`, or None outside `once`.
    `call` describes the call for its fingerprint, in the given `form`.
    """
    ids = _ids.get()
    return chosen if chosen is not None or ids is None else ids.draw(call, form)
