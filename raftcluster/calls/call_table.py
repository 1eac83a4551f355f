"""Call tables, in which each call is declared once for both the node that executes it and the clients that make it.

An operation is one method of the node's API. It has the signature, the docstring and the body, and its mark `offered`
says who may call it from another process:

    class Config:
        @offered(right="change", workers=True)
        def keys(self, prefix: str = "") -> list[str]: ...

        akeys = to_async(keys)

The feature's `remote` has a subclass of that class, which `Worker` and `Client` share. `CallTable.proxy` replaces each
offered method in it, and its asyncio version, with one that makes the call:

    CALLS = CallTable()

    @CALLS.proxy("config")
    class RemoteConfig(ApiPart, Config): ...

A call is executed by its owner: the node for the core's calls, and otherwise the extension that has the table. The
call's name, here `config.keys`, is the attribute path of the owner's method. A call that is no method of the API is a
function `run(owner, **arguments)`, and gets its own line in the table.

Arguments and results travel as plain values. The client turns a result back into the node's records, guided by the
method's return annotation. The names in that annotation must therefore be imported at run time. The import
may be lazy (`__lazy_modules__`) if no worker may make the call, or if `assembly.worker` imports that module. A call
whose values need more than that has an entry in its proxy's `_conversions`.

Clients import the API's module too. So that they start quickly, it lists in `__lazy_modules__` what only the bodies of
its methods use.
"""

__lazy_modules__ = ["raftcluster.calls.remote_stream"]

import inspect
import os
from annotationlib import Format, get_annotations
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from functools import cache, update_wrapper, wraps
from keyword import iskeyword
from operator import attrgetter
from types import SimpleNamespace
from typing import Any, ClassVar, Concatenate, Final, Self, TypedDict, Unpack, cast, get_args, get_type_hints

from raftcluster.calls.call import Resumption, Run, SocketCall
from raftcluster.calls.remote_stream import (
    AsyncRemoteIteration,
    PageCursor,
    RemoteCursor,
    RemoteIteration,
    StreamClient,
    listing,
)
from raftcluster.codec import Value
from raftcluster.internal.annotations import signature_of
from raftcluster.internal.offers import OfferOptions, offer_of
from raftcluster.internal.plain_arguments import are_scalars, plain_argument
from raftcluster.internal.records import Decoder, decoder
from raftcluster.internal.retries.cluster_numbers import plain_numbers
from raftcluster.internal.retries.request_ids import draws_one_id, is_drawing
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration, to_async
from raftcluster.internal.waiting.call_threads import in_thread

type Api[**P, T] = Callable[Concatenate[Any, P], T]
type Methods[**P, T] = tuple[Callable[Concatenate[Any, P], T], Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]]
"""A client method and its asyncio version."""
_NOT_SET: Final = os.urandom(16)
"""A sentinel that is sent to the node in place of the caller's `default` argument. No stored value equals it."""
_MAX_CACHED_PATTERNS: Final = 64
"""Maximum number of valid argument patterns (positional count and keyword names) that each method caches."""


class Conversion(TypedDict, total=False):
    """How the arguments and the result of a call cross the socket. Those without a description are of `SocketCall`."""

    run: Run
    run_in_loop: Run
    redact: Run
    restrict: Run
    resumption: Resumption
    prepare: Callable[[Any, dict[str, Any]], dict[str, Value]]
    """Converts the arguments to plain values in the client, given the `ApiPart` and the arguments by name."""
    decode: Decoder
    """Converts the result in the client, if what the node sends is not the plain form of the annotated type."""
    check: Callable[[Any], None]
    """Raises `Incomplete` in the client for the report of a bulk call. An error from the node could not carry it."""
    to_result: Callable[[Sequence[Value]], Value]
    """Assembles the items of a listing in the client. The default is `list`."""


class CallFields(OfferOptions, Conversion, total=False):
    """All options of a call."""

    part: Callable[[Any], Any]


_NOT_OF_SOCKET_CALL: Final = ("prepare", "decode", "check", "to_result", "has_default", "is_awaited")
_Binder = Callable[[tuple[Any, ...], dict[str, Any]], dict[str, Value]]


class ApiPart:
    """Base class for a client-side proxy of one part of the node's API, such as the configuration."""

    _conversions: ClassVar[Mapping[str, Conversion]] = {}  # By the name of the method.

    def __init__(self, client: StreamClient) -> None:
        self._client = client

    def _prepares_slowly(self, call: str) -> bool:
        """Return True if the call's `prepare` may block, and so must not run in an event loop."""
        return True


class NodeOnly:
    """Takes the place of a member that a proxy would inherit, but that works only in the node's process.

    Type checkers object to such an override, and in return they report each use of the member.
    """

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, part: object, owner: type) -> Self:
        if part is None:
            return self
        raise AttributeError(f"only the node's own process has {self._name!r}, not a Worker or a Client")


class CallTable:
    """The calls of one feature. See `OfferOptions` and `Conversion` for the options with which a call is declared."""

    def __init__(self) -> None:
        self._calls: dict[str, SocketCall] = {}

    def __iter__(self) -> Iterator[SocketCall]:
        return iter(self._calls.values())

    def add(self, call: SocketCall) -> SocketCall:
        """Add a call without generating a client method, and return it."""
        self._calls[call.name] = call
        return call

    def __getitem__(self, name: str) -> SocketCall:
        return self._calls[name]

    def proxy[C: type[ApiPart]](self, path: str, **shared: Unpack[CallFields]) -> Callable[[C], C]:
        """Return a decorator for a subclass of an API, which adds a call for each offered method of that API.

        The subclass gets methods that make these calls, unless it has its own. It inherits the API's other methods,
        which therefore run in the client.

        Args:
            path: The prefix of the calls' names.
            shared: The options that all of these calls have.
        """

        def decorate(kind: C) -> C:
            for name, api in vars(kind.__bases__[-1]).items():
                # An asyncio version has a copy of the mark, and the name of the method that it wraps.
                if offer_of(api) and inspect.unwrap(api).__name__ == name:
                    fields: Any = {**shared, **kind._conversions.get(name, {})}  # noqa: SLF001
                    blocking, awaited = self._methods(f"{path}.{name}", api, fields)
                    if name not in vars(kind):
                        setattr(kind, name, blocking)
                        setattr(kind, _asyncio_name(name), awaited)
            return kind

        return decorate

    def _methods(self, name: str, api: Run, fields: CallFields) -> tuple[Run, Run]:
        offer = offer_of(api)
        if offer.get("is_listing"):
            return self.listed(name, api, **fields)
        return self.stream(name, api, **fields) if offer.get("is_stream") else self.call(name, api, **fields)

    def call[**P, T](self, name: str, api: Api[P, T], **fields: Unpack[CallFields]) -> Methods[P, T]:
        """Add a call. Return a client method with the signature and docstring of `api`, and its asyncio version."""
        decode = fields.get("decode")
        prepare = fields.get("prepare")
        check = fields.get("check")
        has_default = offer_of(api).get("has_default")
        is_change = is_drawing(api)
        by_name = _binder(api)
        if default := (inspect.unwrap(api).__kwdefaults__ or {}).get("consistency"):
            by_name = _with_consistency(by_name, default)  # The client needs it to recognize a local read.
        self._add(name, api, fields)

        def finish(value: Value) -> Any:
            result = (decode or result_decoder(api))(value)
            if check is not None:
                check(result)
            return result

        def method(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Value:
            given = by_name(arguments, more)
            began_in = _client(self).last_cluster_id if is_change else None  # `prepare` may wait through a join.
            if prepare is not None:
                given = prepare(self, given)
            if has_default and "default" in given:
                result = _client(self).call(name, **{**given, "default": _NOT_SET})
                return given["default"] if _is_not_set(result) else finish(result)
            with plain_numbers(given, began_in):
                return finish(_client(self).request(name, given, None))

        async def amethod(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Value:
            given = by_name(arguments, more)
            began_in = _client(self).last_cluster_id if is_change else None  # `prepare` may wait through a join.
            if prepare is not None:
                given = await in_thread(prepare, self, given) if self._prepares_slowly(name) else prepare(self, given)
            if has_default and "default" in given:
                result = await _client(self).acall(name, **{**given, "default": _NOT_SET})
                return given["default"] if _is_not_set(result) else finish(result)
            with plain_numbers(given, began_in):
                return finish(await _client(self).arequest(name, given, None))

        return _like(api, method), _like(api, amethod)

    def function[**P, T](self, name: str, run: Api[P, T], /, **fields: Unpack[OfferOptions]) -> Api[P, T]:
        """Add a call that the function `run` executes, and return a client method with the parameters of `run`."""
        return self.call(name, run, run=run, **fields)[0]

    def listed[**P, T](self, name: str, api: Api[P, T], **fields: Unpack[CallFields]) -> Methods[P, T]:
        """Add a call like `call` does, for a result that may be too large for one frame.

        The result is sent as a stream of items, which `to_result` assembles in the client.
        """
        call = self._add(name, api, {**fields, "is_stream": True, "is_listing": True})
        to_result = fields.get("to_result", list)
        by_name = _binder(api)

        def method(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Value:
            return result_decoder(api)(to_result(listing(_client(self), call, by_name(arguments, more))))

        blocking = _like(api, method)
        return blocking, to_async(blocking)

    def stream[**P, T](
        self, name: str, api: Api[P, Iterator[T]], **fields: Unpack[CallFields]
    ) -> tuple[Api[P, Iteration[T]], Api[P, AsyncIteration[T]]]:
        """Add a streaming call, and return methods that iterate over it. Closing the iterator ends the stream."""
        call = self._add(name, api, {**fields, "is_stream": True})
        by_name = _binder(api)

        def cursor(owner: Any, given: dict[str, Value]) -> RemoteCursor:
            (item,) = get_args(result_type(api))
            return RemoteCursor(_client(owner), call, given, decode=decoder(item))

        @wraps(api)
        def method(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Iteration[Value]:
            return RemoteIteration(cursor(self, by_name(arguments, more)))

        @wraps(api)
        def amethod(self: Any, /, *arguments: P.args, **more: P.kwargs) -> AsyncIteration[Value]:
            return AsyncRemoteIteration(cursor(self, by_name(arguments, more)))

        return method, amethod

    def pages[**P, T](self, name: str, api: Api[P, Iterator[T]], **fields: Unpack[CallFields]) -> Api[P, Iteration[T]]:
        """Add a call that streams a long result in pages, and return a method that iterates over them."""
        call = self._add(name, api, {**fields, "run": api, "is_stream": True, "is_listing": True})
        by_name = _binder(api)

        @wraps(api)
        def method(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Iteration[Value]:
            (page,) = get_args(result_type(api))
            return RemoteIteration(PageCursor(_client(self), call, by_name(arguments, more), decode=decoder(page)))

        return method

    def _add(self, name: str, api: Run, fields: Mapping[str, Any]) -> SocketCall:
        options: dict[str, Any] = {**offer_of(api), **fields}
        if options.get("is_awaited"):
            path, _, method = name.rpartition(".")
            awaited = attrgetter(f"{path}.{_asyncio_name(method)}")
            options["run_in_loop"] = lambda owner, /, **given: awaited(owner)(**given)
        kept = {key: value for key, value in options.items() if key not in _NOT_OF_SOCKET_CALL}
        return self.add(SocketCall(name, api=api, **kept))


def _asyncio_name(method: str) -> str:
    name = f"a{method}"
    return f"{name}_" if iskeyword(name) else name


def result_type(api: Run) -> Any:
    """Return the annotated type of the result of `api`. Its parameters may have types that are not imported."""
    only_result = SimpleNamespace(__annotations__={"return": get_annotations(api, format=Format.STRING)["return"]})
    return get_type_hints(only_result, inspect.unwrap(api).__globals__)["return"]


@cache
def result_decoder(api: Run) -> Decoder:
    """Return the decoder for the results of `api`. It is built on first use, so that clients start quickly."""
    return decoder(result_type(api))


def declared_by[**P, T](
    api: Api[P, T], *, as_given: bool = False
) -> Callable[[Callable[[Any, dict[str, Any]], Any]], Api[P, T]]:
    """Return a decorator for a client method that does more than make one call.

    The method gets the signature and docstring of `api`. Its body receives a dict of the arguments that were given.
    With `as_given`, the arguments are exempt from `plain_arguments`, and the dict also has the keywords' defaults.
    """
    by_name = _binder(api, as_given=as_given)

    def decorate(body: Callable[[Any, dict[str, Any]], Any]) -> Api[P, T]:
        def method(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Any:
            return body(self, by_name(arguments, more))

        async def amethod(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Any:
            return await body(self, by_name(arguments, more))

        return cast("Api[P, T]", _like(api, amethod if inspect.iscoroutinefunction(body) else method))

    return decorate


def if_node_answers(part: ApiPart, arguments: dict[str, Any]) -> dict[str, Value]:
    """Check that the node responds, before a change whose default deadline only the node knows.

    The client has to allow a long timeout for such a change. This `prepare` function therefore makes a quick read
    first, which raises `Unavailable` if the node hangs.
    """
    client = _client(part)
    if arguments.get("deadline") is None and client.timeout is None:
        client.call("config.revision")
    return arguments


def _is_not_set(result: Value) -> bool:
    return type(result) is bytes and result == _NOT_SET


def _like[F: Callable[..., Any]](api: Run, method: F) -> F:
    """Give a client method the name, docstring and parameters of `api`.

    If `api` uses up a request id in a `once` block, the method is marked as doing the same. It does not get the
    other attributes of `api`, such as its steps, which only the node can run.
    """
    return cast(F, update_wrapper(draws_one_id(method, api) if is_drawing(api) else method, api, updated=()))


def _client(owner: Any) -> StreamClient:
    return owner._client  # type: ignore[no-any-return]  # noqa: SLF001


def _with_consistency(by_name: _Binder, default: Value) -> _Binder:
    return lambda arguments, more: {"consistency": default, **by_name(arguments, more)}


def _binder(api: Callable[..., object], *, as_given: bool = False) -> _Binder:
    """Return a function that maps arguments to parameter names, raising `TypeError` as a call of `api` would.

    It also applies the rule of `plain_arguments`, except with `as_given`: see `declared_by`.
    """
    code = inspect.unwrap(api).__code__
    positional = code.co_varnames[1 : code.co_argcount]
    defaults = inspect.unwrap(api).__kwdefaults__ or {}
    accepted: set[tuple[object, ...]] = set()

    def by_name(arguments: tuple[Any, ...], more: dict[str, Any]) -> dict[str, Value]:
        # Binding is slow, but its success depends only on the argument pattern, and an application uses few patterns.
        pattern = (len(arguments), *more)
        if pattern not in accepted:
            signature_of(api).bind(None, *arguments, **more)
            if len(accepted) < _MAX_CACHED_PATTERNS:
                accepted.add(pattern)
        given = dict(zip(positional, arguments, strict=False), **more)
        if as_given:
            return defaults | given
        if are_scalars(given.values()):
            return given
        return {name: plain_argument(api, name, each) for name, each in given.items()}

    return by_name
