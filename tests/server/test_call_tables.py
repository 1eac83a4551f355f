"""The tables of calls generate methods that check their arguments, and that can decode their results."""

from __future__ import annotations

import inspect
from dataclasses import dataclass, field
from operator import attrgetter
from typing import NamedTuple

import pytest

from raftcluster import Client, NotRunning, Worker
from raftcluster.calls.call_table import ApiPart, result_decoder
from raftcluster.internal.records import decoder, plain
from tests.library.public_calls import PARTS
from tests.support.program import CALLS

CLIENT = Client("unused")


class Point(NamedTuple):
    x: int
    tags: tuple[str, ...] = ()


class Size(NamedTuple):
    width: int
    height: int = 0


@dataclass(frozen=True, slots=True)
class Shape:
    points: dict[str, Point | None]
    names: frozenset[str] = field(default_factory=frozenset)


def test_result_of_every_call_has_a_decoder():
    """A client builds a decoder only after the node has executed the call, when it is too late to fail."""
    for call in CALLS.values():
        if call.api is not None and call.name not in ("config.schema", "config.values"):
            result_decoder(call.api)


def test_call_that_records_an_author_names_that_parameter():
    """The socket replaces the author with the caller's user only if the function that it runs has the parameter."""

    def has_author(function):
        return function is not None and "author" in inspect.signature(function).parameters

    shared = [call for call in CALLS.values() if (call.workers or call.right) and call.run is not None]
    assert [call.name for call in shared if has_author(call.api) and not has_author(call.run)] == []


RUN_IN_THE_CLIENT = """
    config.load config.register files.read greylist.check greylist.check_many greylist.correspondents.load
    greylist.lists.drop greylist.lists.load greylist.records.export greylist.records.load
""".split()
"""The methods that a proxy inherits on purpose, because they only need its other methods or its own helpers."""


@pytest.mark.parametrize("kind", [Client, Worker])
def test_proxy_inherits_only_methods_that_work_without_a_node(kind):
    """A new method needs the mark `offered`, or else a method or a `NodeOnly` in the proxy."""
    inherited = set()
    with kind("unused") as handle:
        for path in PARTS:
            proxy = type(attrgetter(path)(handle))
            api = next(base for base in proxy.__mro__ if not issubclass(base, ApiPart))
            names = [name for name in dir(api) if name[0] != "_" and getattr(proxy, name) is getattr(api, name)]
            inherited |= {f"{path}.{name}" for name in names if not (name[0] == "a" and name[1:] in names)}
    assert sorted(inherited) == RUN_IN_THE_CLIENT


def test_proxy_lacks_what_only_the_node_has():
    with pytest.raises(AttributeError, match="only the node's own process has 'preload'"):
        CLIENT.greylist.preload()


def test_decoder_restores_nested_records():
    shape = Shape({"a": Point(1, ("b",)), "c": None}, frozenset("de"))
    assert decoder(Shape)(plain(shape)) == shape


def test_decoder_accepts_the_records_of_another_release():
    assert decoder(Shape)({"points": {"a": {"x": 1, "later": 2}}, "later": 3}) == Shape({"a": Point(1)})
    assert decoder(Size)({"later": 3, "height": 2, "width": 1}) == Size(1, 2)
    assert decoder(Size)({"width": 1}) == Size(1)


@pytest.mark.parametrize(
    ("arguments", "named"), [((), {}), (("a", 1, 2), {}), (("a",), {"key": "b"}), (("a",), {"unknown": 1})]
)
def test_invalid_arguments_raise_type_error_on_every_call(arguments, named):
    with pytest.raises(NotRunning):
        CLIENT.config.entry("a")
    for _ in range(2):
        with pytest.raises(TypeError):
            CLIENT.config.entry(*arguments, **named)
