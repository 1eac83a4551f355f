"""The description of one call that other processes can make. The node and its clients read the same description."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from functools import partial
from operator import attrgetter
from typing import Any, Final, Literal, NamedTuple, get_args

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_not_async, invalid
from raftcluster.internal.request_ids import is_drawing

Run = Callable[..., Any]
Right = Literal["read", "change"]
"""The rights that a group of users can have. The group that may change may also read."""

OnResult = Callable[[Any, RaftclusterError | None], None]
"""Gets a result and None, or None and an error. It may be called on any thread, and does not block."""

_LATE_ANSWER_SECONDS: Final = 0.5
"""A client waits this much longer than the node does, because the node's own error says more than a timeout."""


class Resumption(NamedTuple):
    """The way to continue an endless stream on a new connection."""

    field: str
    """The field of an item that has its position. The stream is continued with that as its argument `since`."""
    shared: bool = False
    """True if several items may have one position. The stream then repeats it, and known items are skipped."""
    origin: str = ""
    """The call that returns the position at which the stream begins without `since`."""


class Shortcut(NamedTuple):
    """The way to execute a frequent call without a thread. The arguments of such a call are a list."""

    is_valid: Callable[[Value], bool]
    """Returns True if the arguments are plain values of the right types."""
    submit: Callable[[Any, Value, OnResult], None]
    """Begins the call, given its owner, the valid arguments and a callback. It runs on the event loop of the socket."""
    to_value: Callable[[Any], Value]
    """Converts a result to plain values."""
    counter: str
    """The key in the socket's statistics under which these calls are counted."""
    probe: Callable[[Any], None]
    """Tries the call without a client or a lasting effect, given its owner. Raises an exception if it fails."""


@dataclass(frozen=True, slots=True)
class Call:
    """A call that other processes of the host can make on the node's sockets.

        calls = [Call("quota.usage", run=usage, right="read")]      # in an `Extension`
        worker.call("quota.usage", user="anna")                     # in a worker

    Its arguments and its result are plain values. It runs on a thread of the node, and may wait. A worker that loses
    its connection repeats the call. The commands in it then count once, as in a `once` block, but other effects do not.

    Raises:
        Rejected: `right` is unknown, or `run` is an `async def`.
    """

    name: str
    """The name by which clients ask for it. Begin it with the name of your extension and a dot."""
    _: KW_ONLY
    run: Run | None = None
    """The function that executes it, given its owner and the call's arguments by name.

    The owner is the extension that declares the call. Without `run`, the name is the path of a method of the owner.
    """
    workers: bool = True
    """True if workers may make it. The node's own user and root always may."""
    right: Right | None = None
    """The right that a group needs for it: see `serve --read-group`. With None, no group may make it."""
    redact: Callable[[Any], Any] | None = None
    """Removes the secrets from a result before the group that may only read gets it."""
    is_stream: bool = False
    """True if it returns an iterator, whose items a client reads with `stream`. No item may be None."""

    # Only the library's own calls have the following fields, since a client must know them in advance.
    api: Callable[..., Any] | None = None
    """The function that has its parameters, from which a client takes the default deadline."""
    resumption: Resumption | None = None
    repeatable: bool = True
    """True if a client may repeat it after a lost connection: it changes nothing, or only by commands."""
    is_brief: bool = False
    """True if it takes no deadline, and the node needs at most the usual one for it."""
    shortcut: Shortcut | None = None
    run_in_loop: Run | None = None
    """The twin of `run` for asyncio, with which the socket's event loop executes a read without a thread.

    For a stream it returns an `AsyncIteration`.
    """
    restrict: Callable[[dict[str, Value], Callable[[Value], Value]], dict[str, Value]] | None = None
    """Returns the arguments as they count for another user than the node's own and root, or refuses them.

    It also gets the function that turns an author whom that user names into the one that is recorded.
    """

    def __post_init__(self) -> None:
        if self.right not in (None, *get_args(Right)):
            raise invalid("right", self.right, f'give the call {self.name} the right "read" or "change", or None')
        check_not_async(self.name, self.run)

    def check_owner(self, owner: Any) -> None:
        """Raise `Rejected` unless the call can be executed on `owner`."""
        try:
            inspect.signature(self.method(owner))
            has_function = getattr(self.run, "__self__", None) is not owner
        except (AttributeError, TypeError, ValueError):
            has_function = False
        if not has_function:
            raise Rejected(
                f"the call {self.name} has no function that takes its extension as the first argument",
                subject=self.name,
                remedy="give run= a method as the class has it, not one that is bound to self",
            )

    def method(self, owner: Any) -> Run:
        """Return the function that executes the call on `owner`."""
        return attrgetter(self.name)(owner) if self.run is None else partial(self.run, owner)

    def is_open_to(self, right: Right) -> bool:
        """Return True if a group with this right may make the call."""
        return self.right in (right, "read")

    @property
    def is_read_only(self) -> bool:
        """True if the call is known to change nothing."""
        return "consistency" in self._defaults

    @property
    def draws_id(self) -> bool:
        """True if it uses up an id of a `once` block. A call of a program's extension does, as it may be a change."""
        return self.api is None or self.name == "propose" or is_drawing(self.api)

    @property
    def takes_deadline(self) -> bool:
        """True if the request carries the time for which the client waits."""
        return "deadline" in self._defaults

    @property
    def seconds(self) -> float | None:
        """The default deadline; None if it depends on the arguments."""
        if not self.repeatable:
            return None
        if self.is_brief:
            return limits.CALL_SECONDS + _LATE_ANSWER_SECONDS
        return self._defaults.get("deadline", limits.CALL_SECONDS if self.is_read_only else None)

    @property
    def _defaults(self) -> dict[str, Any]:
        return getattr(self.api, "__kwdefaults__", None) or {}
