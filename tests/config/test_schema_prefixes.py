"""A change finds the same schemas with the list of their prefixes as it would by reading the tables."""

from collections.abc import Iterator
from itertools import product

import msgspec
import pytest

from raftcluster import Node
from raftcluster.config import schema_prefixes
from raftcluster.config.results import Schema
from raftcluster.config.typed_settings import read_schemas_of
from raftcluster.internal.waiting import steps
from raftcluster.testing import Cluster
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

PREFIXES = ["a", "b/a", "b/ab", "c"]
KEYS = ["".join(parts) for parts in product(["", "nodes/mx1/"], [*PREFIXES, "ab", "b", "d/a"], ["", "/size", "/x/y"])]


class Limits(msgspec.Struct):
    size: int = 1


@pytest.fixture
def node() -> Iterator[Node]:
    with Cluster(1, mail=False, replay=False) as cluster:
        yield cluster[0]


def schemas_of(node: Node, key: str) -> list[Schema | None]:
    return steps.stepwise(backend_of(node.config).schema_prefixes.schemas_of)([key])


@pytest.mark.parametrize("is_refreshed", [True, False])
def test_each_key_gets_its_schema_as_soon_as_that_is_registered(
    node: Node, monkeypatch: pytest.MonkeyPatch, is_refreshed: bool
) -> None:
    monkeypatch.setattr(schema_prefixes, "LISTED_SCHEMAS", len(PREFIXES) - 2)
    node.config.set("other", 1)
    node.config.revision()  # This read waits for the listeners of the change.
    if not is_refreshed:  # As after a snapshot, or if the caller wakes before the listeners run.
        monkeypatch.setattr(schema_prefixes.SchemaPrefixes, "refresh", lambda self: None)
    for prefix in PREFIXES:
        node.config.register(prefix, Limits)
        assert schemas_of(node, f"{prefix}/size") != [None]
        assert [schemas_of(node, key)[0] for key in KEYS] == read_schemas_of(node._runtime, KEYS)


def test_change_after_another_reads_no_schema_unless_its_key_has_one(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.config.register("limits", Limits)
    node.config.set("other", 1)
    asked: list[str] = []
    monkeypatch.setattr(
        schema_prefixes, "read_schemas_of", lambda host, keys: asked.extend(keys) or read_schemas_of(host, keys)
    )
    for key in ("plain", "limits/size", "limits-of-another-program"):
        node.config.revision()  # This read waits for the listeners of the previous change.
        node.config.set(key, 2)
    assert asked == ["limits/size"]
