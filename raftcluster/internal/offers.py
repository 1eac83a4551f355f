"""The mark with which a method of the node's API is offered to other processes. `calls.call_table` reads it."""

from collections.abc import Callable
from typing import Any, Literal, TypedDict, Unpack

Right = Literal["read", "change"]
"""The rights that a group of users can have. `change` implies `read`."""


class OfferOptions(TypedDict, total=False):
    """Who may make a call, and how it runs. All but the last two are fields of `SocketCall`, which describes them."""

    right: Right | None
    workers: bool
    waits: str
    repeatable: bool
    is_idempotent_change: bool
    is_brief: bool
    is_stream: bool
    is_listing: bool
    is_awaited: bool
    """Whether the node's sockets use the method's asyncio version, and so need no thread."""
    has_default: bool
    """Whether the call may return its `default` argument. That value stays in the client, so it may be any object."""


def offered[F: Callable[..., Any]](**offer: Unpack[OfferOptions]) -> Callable[[F], F]:
    """Return a decorator that offers a method to other processes.

    Only root and the node's user may call it, unless `right` admits a group, or `workers` the worker socket's users.

    Some operations need more than this mark:

    * If an argument or the result is no plain value or record, add a `Conversion` to the proxy in the feature's
      `remote`. `calls.call_table` explains it.
    * Name a method of `Node` itself in `node.node_calls.NodeCalls`.
    * Add a method of `Config` to `server.key_rights.RestrictedConfig`, which guards the library's own keys.
    * If a method works only in the node's process, leave out the mark, and override it with `NodeOnly()` in the proxy.
    * Quote an annotation that only type checkers import, or that a method such as `list` hides, because
      `inspect.signature` evaluates it.
    * If the method needs a module that clients do not load yet, list it in the `__lazy_modules__` of the `api`.
    """

    def decorate(method: F) -> F:
        vars(method)["_offer"] = {"workers": False, **offer}
        return method

    return decorate


def offer_of(method: object) -> OfferOptions:
    """Return the offer of a method, which is empty if the method is not offered."""
    offer: OfferOptions = getattr(method, "_offer", OfferOptions())
    return offer
