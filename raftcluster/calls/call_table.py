"""A table of calls. Each call is written once, for the node that executes it and for the clients that make it.

A feature has one table, in its module `remote`. A line there adds a call to the table, and makes the client's methods:

    CALLS = CallTable()

    class RemoteConfig(ApiPart):
        get, aget = CALLS.call("config.get", Config.get, right="change")    # like the node's method
        log, alog = CALLS.listed("config.log", Config.log)                  # a long result, sent item by item
        watch, awatch = CALLS.stream("config.watch", Config.watch)          # an iterator

        @CALLS.declared("config.verify")                                    # without importing the node's method
        def verify(self) -> Value: ...

The call's owner executes it: the node for the calls of the core, and otherwise the extension that has the table. The
owner's method of that name is used, unless the line gives a function `run(owner, **arguments)`. Arguments and results
are plain values, so records arrive as dicts.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from raftcluster.calls.call import Call, Resumption, Right, Run
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.aio import AsyncIteration, Iteration

P = ParamSpec("P")
T = TypeVar("T")
Method = Callable[Concatenate[Any, P], Value]
AsyncMethod = Callable[Concatenate[Any, P], Coroutine[Any, Any, Value]]
StreamMethod = Callable[Concatenate[Any, P], Iteration[Value]]
AsyncStreamMethod = Callable[Concatenate[Any, P], AsyncIteration[Value]]


class ApiPart:
    """A part of the node's API in another process."""

    def __init__(self, client: StreamClient) -> None:
        self._client = client


class CallTable:
    """The calls of one feature. The arguments that its methods have in common are the fields of `Call`."""

    def __init__(self, errors: Mapping[str, type[Rejected]] | None = None) -> None:
        """`errors` are the feature's own kinds of `Rejected`, by their codes. Clients raise them in these classes."""
        self.errors = errors or {}
        self._calls: dict[str, Call] = {}

    def __iter__(self) -> Iterator[Call]:
        return iter(self._calls.values())

    def add(self, call: Call) -> Call:
        """Add a call for which no method is made, and return it."""
        self._calls[call.name] = call
        return call

    def call(
        self,
        name: str,
        api: Callable[Concatenate[Any, P], object],
        run: Run | None = None,
        *,
        workers: bool = True,
        right: Right | None = None,
        redact: Callable[[Any], Any] | None = None,
        repeatable: bool = True,
        run_in_loop: Run | None = None,
        prepare: Callable[[Any, dict[str, Any]], dict[str, Value]] | None = None,
    ) -> tuple[Method[P], AsyncMethod[P]]:
        """Add a call. Return a method with the parameters and the docstring of `api`, and its twin for asyncio.

        `prepare(part, arguments)` converts the arguments to plain values in the client. It may wait.
        """
        self.add(
            Call(
                name,
                api=api,
                run=run,
                run_in_loop=run_in_loop,
                workers=workers,
                right=right,
                redact=redact,
                repeatable=repeatable,
            )
        )
        by_name = _binder(api)

        @wraps(api)
        def method(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Value:
            given = by_name(arguments, more)
            if prepare is not None:
                given = prepare(self, given)
            return _client(self).call(name, **given)

        @wraps(api)
        async def amethod(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Value:
            given = by_name(arguments, more)
            if prepare is not None:
                given = await asyncio.to_thread(prepare, self, given)
            return await _client(self).acall(name, **given)

        return method, amethod

    def listed(
        self,
        name: str,
        api: Callable[Concatenate[Any, P], object],
        run: Run | None = None,
        *,
        workers: bool = True,
        right: Right | None = None,
        to_result: Callable[[Sequence[Value]], Value] = list,
    ) -> tuple[Method[P], AsyncMethod[P]]:
        """Do as `call` does, for a result that may be larger than a frame. `to_result` assembles its items."""
        self.add(Call(name, api=api, run=run, workers=workers, right=right, is_stream=True))
        by_name = _binder(api)

        @wraps(api)
        def method(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Value:
            return to_result(list(_client(self).stream(name, **by_name(arguments, more))))

        @wraps(api)
        async def amethod(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Value:
            return await asyncio.to_thread(method, self, *arguments, **more)

        return method, amethod

    def stream(
        self,
        name: str,
        api: Callable[Concatenate[Any, P], object],
        run: Run | None = None,
        *,
        workers: bool = True,
        right: Right | None = None,
        resumption: Resumption | None = None,
        run_in_loop: Run | None = None,
    ) -> tuple[StreamMethod[P], AsyncStreamMethod[P]]:
        """Do as `call` does, for methods that iterate over the node's items. Closing the iterator ends the stream."""
        self.add(
            Call(
                name,
                api=api,
                run=run,
                run_in_loop=run_in_loop,
                workers=workers,
                right=right,
                is_stream=True,
                resumption=resumption,
            )
        )
        by_name = _binder(api)

        @wraps(api)
        def method(self: Any, /, *arguments: P.args, **more: P.kwargs) -> Iteration[Value]:
            return _client(self).stream(name, **by_name(arguments, more))

        @wraps(api)
        def amethod(self: Any, /, *arguments: P.args, **more: P.kwargs) -> AsyncIteration[Value]:
            return _client(self).astream(name, **by_name(arguments, more))

        return method, amethod

    def declared(
        self, name: str, run: Run | None = None, *, workers: bool = False, right: Right | None = None
    ) -> Callable[[Callable[Concatenate[Any, P], T]], Callable[Concatenate[Any, P], T]]:
        """Return a decorator that makes a call of a method without a body. By default workers may not make it."""

        def decorate(declaration: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
            method, _ = self.call(name, declaration, run, workers=workers, right=right)
            return method

        return decorate


def _client(owner: Any) -> StreamClient:
    """Return the client of an `ApiPart`, or the client itself."""
    return getattr(owner, "_client", owner)  # type: ignore[no-any-return]


def _binder(api: Callable[..., object]) -> Callable[[tuple[Any, ...], dict[str, Any]], dict[str, Value]]:
    """Return a function that names the given arguments. It raises `TypeError` as a call of `api` does."""
    signature = inspect.signature(api)
    own, *_ = signature.parameters.values()
    rest = next((each.name for each in signature.parameters.values() if each.kind is each.VAR_KEYWORD), "")

    def by_name(arguments: tuple[Any, ...], more: dict[str, Any]) -> dict[str, Value]:
        given = signature.bind(None, *arguments, **more).arguments
        del given[own.name]
        others = given.pop(rest, {})
        return {**given, **others}

    return by_name
