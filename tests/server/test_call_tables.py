"""The tables of calls agree with the node's methods, and with the releases."""

from __future__ import annotations

import dataclasses
import inspect
import types
import typing
from collections import abc
from contextlib import suppress
from operator import attrgetter

import pytest

from raftcluster import Client, NotRunning
from raftcluster.internal.retries.request_ids import is_drawing
from raftcluster.server.call_server import offered_calls
from raftcluster.testing import Cluster

CLIENT = Client("unused")


@pytest.fixture(scope="module")
def methods():
    """The node's and the client's method of each call that both have under its name."""
    found = {}
    with Cluster(1, replay=False) as cluster:
        for name in offered_calls(cluster[0]):
            with suppress(AttributeError):
                get = attrgetter(f"_{name}" if name.startswith("objects.") else name)
                found[name] = (get(cluster[0]), get(CLIENT))
    assert len(found) > 100
    return found


def result_of(method):
    only_result = types.SimpleNamespace(__annotations__={"return": method.__annotations__["return"]})
    return typing.get_type_hints(only_result, inspect.unwrap(method).__globals__)["return"]


def shape(annotation, *, is_sent: bool):
    """Describe a type. If it `is_sent`, describe what arrives in another process."""
    origin = typing.get_origin(annotation)
    parts = [shape(each, is_sent=is_sent) for each in typing.get_args(annotation) if each is not ...]
    is_record = dataclasses.is_dataclass(annotation) or hasattr(annotation, "_fields")
    if typing.is_typeddict(annotation) or (is_sent and is_record):
        hints = typing.get_type_hints(annotation).items()
        return {
            name: shape(each, is_sent=is_sent) for name, each in hints if typing.get_origin(each) is not typing.ClassVar
        }
    if origin in (list, abc.Sequence) or (is_sent and origin in (tuple, set, frozenset)):
        return [parts[0] if parts.count(parts[0]) == len(parts) else typing.Any]
    if origin in (dict, abc.Mapping, typing.Union, types.UnionType):
        return tuple(parts)
    return annotation


def test_client_result_types_match_the_node_result_types(methods):
    converted = {"backup", "logs", "status", "verify", "members.invite", "members.replace", "config.watch", "query"}
    for name, (at_node, at_client) in methods.items():
        is_untyped = any(each in str(at_node.__annotations__["return"]) for each in ("Value", "object", "str, int"))
        if name not in converted and not is_untyped:
            assert shape(result_of(at_client), is_sent=False) == shape(result_of(at_node), is_sent=True), name


def test_client_and_node_agree_on_which_calls_use_a_request_id(methods):
    assert [
        name for name, (at_node, at_client) in methods.items() if is_drawing(at_node) != is_drawing(at_client)
    ] == []


def test_client_and_node_methods_have_the_same_signatures(methods):
    repeated = [pair for pair in methods.values() if "Signatures." in pair[1].__qualname__]
    assert len(repeated) > 10
    for at_node, at_client in repeated:
        assert inspect.signature(at_client) == inspect.signature(at_node), at_node


@pytest.mark.parametrize(
    ("arguments", "named"), [((), {}), (("a", 1, 2), {}), (("a",), {"key": "b"}), (("a",), {"unknown": 1})]
)
def test_invalid_arguments_raise_type_error_on_every_call(arguments, named):
    with pytest.raises(NotRunning):
        CLIENT.config.entry("a")
    for _ in range(2):
        with pytest.raises(TypeError):
            CLIENT.config.entry(*arguments, **named)
