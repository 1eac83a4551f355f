"""Request ids, with which a caller repeats a command without having it applied twice.

`once` gives an id to each command of a block. The code that proposes a command asks `request_id` for that id.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from hashlib import blake2b
from itertools import chain, count
from typing import Final
from uuid import UUID

from raftcluster.errors import Rejected

ID_BYTES: Final = 16


_ids: Final[ContextVar[Iterator[bytes] | None]] = ContextVar("raftcluster.request_ids", default=None)


@contextmanager
def once(ident: bytes | UUID) -> Iterator[None]:
    """Make a `with` block safe to repeat: each command in it is applied once, however often the block runs.

        request = os.urandom(16)
        with once(request):                            # After `OutcomeUnknown`, run this again with the same id.
            node.config.set("antispam/threshold", 5)

    The commands that this thread or task proposes in the block get request ids, which are derived from `ident` and from
    their order. So a repetition must make the same calls in the same order. A command that was applied already returns
    its first result, whatever its arguments are now. A command whose id was used for another object or method is not
    applied, and raises `Rejected` with the code `id-reused`.

    The cluster keeps the results of its last 65,536 commands, up to 64 MiB in all. A command that is repeated later
    than that can be applied again.

    Leases, invitations and the claim on a held message are exempt: each attempt gets its own.

    Args:
        ident: A UUID or 16 bytes that name this piece of work for ever. Never use them for other work.

    Raises:
        Rejected: `ident` is neither a UUID nor 16 bytes.
    """
    first = ident.bytes if isinstance(ident, UUID) else ident
    check_request_id(first)

    def derive(number: int) -> bytes:
        return blake2b(first, digest_size=ID_BYTES, salt=number.to_bytes(ID_BYTES, "big")).digest()

    # Threads may share a context, and a generator would raise if two of them drew from it at once.
    token = _ids.set(chain([first], map(derive, count(2))))
    try:
        yield
    finally:
        _ids.reset(token)


@contextmanager
def exempt_from_once() -> Iterator[None]:
    """Give the commands of this block new ids, also inside `once`.

    It is for a call that grants something, such as a lease: the stored answer of an earlier attempt would be taken for
    a new grant. The block uses up exactly one id of the surrounding `once`, however many commands it proposes. So the
    later commands have the same ids in each attempt, and the ids that version 0.2 gave them.
    """
    request_id(None)
    with outside_once():
        yield


@contextmanager
def outside_once() -> Iterator[None]:
    """Give the commands of this block new ids, and use up no id of the surrounding `once`.

    It is for a preparation that does no harm twice, and that a retry leaves out when it is done, such as an upload. If
    it drew ids, the later commands would get other ones in the retry.
    """
    token = _ids.set(None)
    try:
        yield
    finally:
        _ids.reset(token)


class RepeatedIds:
    """Gives the commands of each `attempt` the same request ids, so that one with an unknown outcome counts once.

    Inside `once` they are its next ids, as they would be without a repetition.
    """

    def __init__(self) -> None:
        self._surrounding = _ids.get()
        self._drawn: list[bytes] = []

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Run one attempt in the block."""
        token = _ids.set(map(self._id, count()))
        try:
            yield
        finally:
            _ids.reset(token)

    def _id(self, position: int) -> bytes:
        if position == len(self._drawn):
            self._drawn.append(os.urandom(ID_BYTES) if self._surrounding is None else next(self._surrounding))
        return self._drawn[position]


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


def request_id(chosen: bytes | None) -> bytes | None:
    """Return the request id for the next command.

    That is `chosen` if the caller has chosen one, and otherwise the next id of the surrounding `once`. Outside `once`
    it is None.
    """
    ids = _ids.get()
    return chosen if chosen is not None or ids is None else next(ids)
