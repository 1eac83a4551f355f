"""The fast path for commands gives the same results as the conversions and checks that it skips."""

import gc
import weakref
from functools import cache
from typing import Any, Literal

import msgpack
import pytest

from raftcluster.codec import pack
from raftcluster.consensus.applier import result_size
from raftcluster.consensus.operations import DEPTH, DONE, ID_BYTES, decode_operation
from raftcluster.errors import Rejected
from raftcluster.objects import Counter, Replicated, Table, command, table
from raftcluster.objects.encoding import Scope, encoding_of
from tests.objects.hosts import handle

SCALARS = [None, True, False, 0, 1, -(2**63), 2**64 - 1, 1.0, -0.5, "", "a", "é", b"", b"a"]
TYPES = [None, bool, int, float, str, bytes, Any, float | None, int | float, bool | int, Literal[1] | float, list | str]


class Forms(Replicated, name="forms"):
    weights = Table(float)

    @command
    def weigh(self, item: str, weight: float = 1.5, *, count: int = 1) -> str:
        self.weights[item] = weight * count
        return f"{item} {weight!r} {count!r}"


@pytest.mark.parametrize("annotation", TYPES, ids=str)
def test_skipping_decoding_does_not_change_scalar_values(annotation):
    encoding = encoding_of(annotation, Scope())
    skipped = [each for each in SCALARS if type(each) in encoding.scalars]
    assert skipped
    assert [repr(encoding.decode(each)) for each in skipped] == [repr(each) for each in skipped]


def test_scalar_arguments_are_converted_to_their_declared_types():
    _, host = handle(Forms)
    assert host.propose("forms", ["weigh", {"item": "a", "weight": 2, "count": True}]) == "a 2.0 1"


def test_argument_encoding_is_consistent_across_repeated_calls():
    signature = Forms._definition.methods["weigh"]
    for _ in range(2):
        for given in ({"count": 2, "weight": 1.0}, {"weight": 1.0, "count": 2}):
            assert pack(signature.encode(("a",), given)) == pack({"item": "a", **given})
        for arguments, named in [((), {}), (("a", 1, 2), {}), (("a",), {"item": "b"}), (("a",), {"other": 1})]:
            with pytest.raises(TypeError):
                signature.encode(arguments, named)


def test_computed_result_size_equals_the_serialized_size():
    numbers = [sign * 2**bits + step for bits in range(63) for step in (-1, 0, 1) for sign in (1, -1)]
    for value in [*numbers, *(each for each in SCALARS if type(each) is not bytes)]:
        assert result_size(value) == len(pack([[DONE, value]]))


@pytest.mark.parametrize("level", [b"\x91", b"\x81\xa1k", b"\x81\x01"], ids=["lists", "dicts", "dicts of numbers"])
@pytest.mark.parametrize("innermost", [pack(1), pack(msgpack.Timestamp(1))], ids=["number", "timestamp"])
def test_operation_nesting_is_limited_to_the_maximum_depth(level, innermost):
    def nested(levels):
        """Return a packed operation whose lists and dicts nest this deep."""
        head = pack(["forms", bytes(ID_BYTES), 0, [None]])[:-1]
        return head + level * (levels - 2) + innermost

    assert decode_operation(nested(DEPTH - 1)) is not None
    assert decode_operation(nested(DEPTH)) is None


class Cells(Replicated, name="cells"):
    numbers = Table(int)
    texts = Table(str, max_bytes=8)
    weights = Table(float)

    @command
    def put(self, name: str, key: int, value: int, ttl: float | None = None) -> str:
        cells = getattr(self, name)
        before = cells.get(KEYS[key])
        cells.set(KEYS[key], VALUES[value], ttl=ttl)
        return repr([before, cells.get(KEYS[key]), len(cells)])

    @command
    def count(self) -> int:
        self.numbers["calls"] = self._cached_calls() + 1
        return self.numbers["calls"]

    @cache  # noqa: B019 - A program may do this, and all releases must then give the same results.
    def _cached_calls(self) -> int:
        return self.numbers.get("calls", 0)


KEYS = ["", "a", "é", "a" * 493, "a" * 494, "a" * 495, "a" * 496, 1, b"a"]
VALUES = [*SCALARS, 2**64, "\ud800", "a" * 7, "a" * 8]


def outcome_of(apply, call, tables, time):
    tables.begin()
    try:
        return apply(call, tables, time)
    except Rejected as error:
        tables.rollback()
        return error.message, error.remedy


def test_fast_path_gives_the_same_results_and_rows_as_the_general_path(monkeypatch):
    names = ["numbers", "texts", "weights"]
    puts = [
        ["put", {"name": name, "key": key, "value": value, "ttl": ttl}]
        for name in names
        for key in range(len(KEYS))
        for value in range(len(VALUES))
        for ttl in (None, None, 5.0, 9.0, -1.0, None)
    ]
    calls = [*puts, *([".watch", name] for name in names), *puts[::5]]
    _, short = handle(Cells)
    _, general = handle(Cells)
    machine = Cells()
    apply = machine._for_operation(short.tables["cells"], short.now)
    outcomes = [outcome_of(apply, each, short.tables["cells"], short.now) for each in calls]
    monkeypatch.setattr(table, "Frame", None)
    assert outcomes == [outcome_of(machine.apply, each, general.tables["cells"], general.now) for each in calls]
    assert short.tables["cells"].rows == general.tables["cells"].rows
    assert short.tables["cells"].rows["changes"]


def test_each_batched_command_runs_on_a_fresh_instance():
    _, host = handle(Cells)
    tables = host.tables["cells"]
    apply = Cells()._for_operation(tables, host.now)
    assert [apply(["count", {}], tables, host.now) for _ in range(3)] == [1, 2, 3]


def test_method_caching_creates_no_reference_cycle():
    class Visits(Counter, name="visits"):
        pass

    visits, _ = handle(Visits)
    results = []
    visits.add.submit(lambda result, error: results.append(result), 2)
    assert results == [2]
    assert visits.add is visits.add
    reference = weakref.ref(visits)
    gc.disable()
    try:
        del visits
        assert reference() is None
    finally:
        gc.enable()
