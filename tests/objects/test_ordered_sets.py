"""The sets that the library hands to a command have the same order in every process, and otherwise behave as sets."""

import operator
import os
import pickle
import subprocess
import sys
from dataclasses import dataclass, make_dataclass
from typing import Annotated

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.objects import StoredAs
from raftcluster.objects.encoding import Scope, encoding_of
from tests.support import checkout

CASES = 150
OPERATIONS = [
    *(operator.or_, operator.and_, operator.sub, operator.xor),
    *(operator.ior, operator.iand, operator.isub, operator.ixor),
    *(operator.eq, operator.le, operator.gt),
]


def decoded(annotation, value):
    encoding = encoding_of(annotation, Scope())
    return encoding.decode(encoding.encode(value))


@pytest.mark.slow
def test_processes_with_different_hash_seeds_get_the_same_results_and_tables():
    command = [sys.executable, "-m", "tests.objects.nested_values", str(CASES)]
    first, *others = [
        subprocess.check_output(command, cwd=checkout.ROOT, env=os.environ | {"PYTHONHASHSEED": seed}, text=True)
        for seed in ("1", "2", "3")
    ]
    assert len(first.splitlines()) == CASES
    for other in others:
        assert other.splitlines() == first.splitlines()


@pytest.mark.slow
@given(
    st.sampled_from([set, frozenset]),
    st.sampled_from([set, frozenset]),
    st.sampled_from(OPERATIONS),
    st.sets(st.text("abc", max_size=2)),
    st.sets(st.text("abc", max_size=2)),
)
def test_operations_give_what_those_of_built_in_sets_give(kind, other_kind, operation, left, right):
    expected = operation(kind(left), other_kind(right))
    for other in (other_kind(right), decoded(other_kind[str], right)):
        result = operation(decoded(kind[str], left), other)
        assert result == expected
        assert isinstance(result, type(expected))
        if not isinstance(result, bool):
            assert list(result) == sorted(expected)


def test_pop_returns_each_item_once_while_the_set_changes():
    pending = decoded(set[str], {"b", "d", "f"})
    assert pending.pop() == "b"
    pending.add("a")
    pending.discard("d")
    assert [pending.pop(), pending.pop()] == ["f", "a"]
    with pytest.raises(KeyError):
        pending.pop()


def test_order_does_not_depend_on_the_names_or_the_order_of_attributes():
    old = make_dataclass("Old", [("a", int), ("b", int)], frozen=True)
    new = make_dataclass("New", [("b", int), ("z", Annotated[int, StoredAs("a")])], frozen=True)
    pairs = [(number, -number) for number in range(20)]
    in_old = [(each.a, each.b) for each in decoded(set[old], {old(a, b) for a, b in pairs})]
    assert [(each.z, each.b) for each in decoded(set[new], {new(b, a) for a, b in pairs})] == in_old


def test_set_that_a_dataclass_builds_while_it_is_decoded_is_ordered():
    @dataclass(frozen=True)
    class Group:
        members: frozenset[str] | None

        def __post_init__(self):
            object.__setattr__(self, "members", frozenset(each.lower() for each in self.members))

    names = [f"user{number:02}" for number in range(30)]
    assert list(decoded(Group, Group(frozenset(names))).members) == names


@pytest.mark.parametrize("value", [set(), {1}, frozenset(), frozenset({1})], ids=repr)
def test_set_prints_and_pickles_as_a_built_in_one(value):
    ordered = decoded(type(value)[int], value)
    assert repr(ordered) == repr(value)
    assert pickle.dumps(ordered).count(b"raftcluster") == 0
    assert pickle.loads(pickle.dumps(ordered)) == value


def test_frozen_set_finds_the_same_dict_entry_as_a_built_in_one():
    assert {frozenset("ab"): 1}[decoded(frozenset[str], {"a", "b"})] == 1
