"""Values round-trip with their annotated types, and keys sort as Python sorts them."""

import enum
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, TypedDict, TypeVar
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.codec import pack, unpack
from raftcluster.objects.encoding import Mismatch, Scope, encoding_of
from raftcluster.objects.keys import END, decode_key, encode_key

T = TypeVar("T")
UserId = NewType("UserId", int)


class Colour(enum.Enum):
    RED = 1
    BLUE = 2


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


@dataclass(frozen=True)
class Mail:
    sender: str
    sizes: list[int] = field(default_factory=list)
    colour: Colour | None = None


@dataclass
class Twin:
    sender: str


@dataclass
class Box(Generic[T]):  # noqa: UP046 - programs still use this spelling
    content: T


class Point(NamedTuple):
    x: float
    y: float = 0.0


class Row(TypedDict):
    name: str
    age: NotRequired[int]


@dataclass
class Tree:
    children: list[Tree]


VALUES = [
    (None, None),
    (bool, True),
    (int, -(2**63)),
    (float, math.inf),
    (str, "Jürgen"),
    (bytes, b"\xff"),
    (UserId, 7),
    (Annotated[int, "seconds"], 7),
    (Literal["a", 1], 1),
    (Colour, Colour.BLUE),
    (Rights, Rights.READ | Rights.WRITE),
    (datetime, datetime(2026, 1, 2, 3, 4, 5, 6, UTC)),
    (date, date(2026, 1, 2)),
    (timedelta, timedelta(days=-1, microseconds=3)),
    (Decimal, Decimal("1.10")),
    (UUID, UUID(int=5)),
    (tuple[str, int], ("a", 1)),
    (tuple[int, ...], (1, 2)),
    (Sequence[Point], [Point(1.5)]),
    (set[str], {"a", "b"}),
    (frozenset[tuple[int, int]], frozenset({(1, 2)})),
    (dict[tuple[str, str], int], {("anna", "example.org"): 1}),
    (Mapping[str, Any], {"a": [1, {"b": None}]}),
    (Mail, Mail("a", [1], Colour.RED)),
    (Box[Box[date]], Box(Box(date(2026, 1, 2)))),
    (Row, {"name": "a"}),
    (list[int | float | str | bool | None], [1, 1.0, "1", True, None]),
    (list[Mail | Twin | str | date | None], [Mail("a"), Twin("a"), "2026-01-02", date(2026, 1, 2), None]),
]


@pytest.mark.parametrize(("annotation", "value"), VALUES, ids=lambda each: "")
def test_value_round_trips_with_its_type(annotation, value):
    encoding = encoding_of(annotation, Scope())
    back = encoding.decode(unpack(pack(encoding.encode(value))))
    assert back == value
    assert isinstance(back, type(value)) if isinstance(value, set | frozenset) else type(back) is type(value)
    if isinstance(value, list):
        assert list(map(type, back)) == list(map(type, value))


def test_encoded_form_is_stable():
    """Nodes with other versions of Python or of this library must write these bytes and announce these texts."""
    encoding = encoding_of(dict[str, Twin | set[str] | Mail | None], Scope())
    value = {"a": {"y", "x"}, "b": Mail("m", colour=Colour.RED), "c": None}
    assert encoding.encode(value) == [
        ["a", ["set", ["x", "y"]]],
        ["b", ["Mail", {"colour": "RED", "sender": "m", "sizes": []}]],
        ["c", None],
    ]
    assert encoding.text == (
        "dict[str, None | Mail {colour: None | enum(BLUE, RED), sender: str, sizes: list[int]} | Twin {sender: str}"
        " | set set[str]]"
    )


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (int, "1", "str where int is expected"),
        (int, 2**64, "more than 64 bits"),
        (str, "\udcff", "surrogates"),
        (list[str], "abc", r"str where list\[str\]"),
        (date, datetime(2026, 1, 2, tzinfo=UTC), "datetime where date"),
        (tuple[int, int], (1,), "1 items"),
        (Literal["a"], "b", "one of 'a'"),
        (Mail | None, Mail("a", ["x"]), "sizes: str where int"),
        (Mail, Twin("a"), "Twin where Mail"),
        (Row, {"name": "a", "typo": 1}, "other keys than Row"),
        (Any, {(1, 2): 3}, "plain value"),
        (dict, {(1, 2): 3}, "a tuple as the key"),
        (int | str, 1.5, r"float where int \| str"),
    ],
)
def test_encoding_a_value_of_the_wrong_type_raises_mismatch(annotation, value, text):
    with pytest.raises(Mismatch, match=text):
        encoding_of(annotation, Scope()).encode(value)


@pytest.mark.parametrize(
    ("annotation", "text"),
    [(complex, "complex cannot"), (list[object], "object cannot"), (Tree, "itself"), (list[int] | list[str], "two")],
)
def test_unsupported_type_error_suggests_a_fix(annotation, text):
    with pytest.raises(Mismatch, match=text) as caught:
        encoding_of(annotation, Scope())
    assert caught.value.remedy


PLAIN = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | st.text(max_size=4) | st.binary(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["sender", "name", "x"]), inner),
    max_leaves=5,
)


@pytest.mark.slow
@given(PLAIN)
def test_decoding_arbitrary_values_raises_no_unexpected_errors(value):
    for annotation, _ in VALUES:
        encoding = encoding_of(annotation, Scope())
        try:
            decoded = encoding.decode(value)
        except Mismatch:
            continue
        if "Any" not in encoding.text:
            plain = encoding.encode(decoded)
            assert pack(encoding.encode(encoding.decode(plain))) == pack(plain)


NUMBERS = st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False) | st.integers(2**53, 2**53 + 3)
TEXTS = st.text("a\0\x01ÿ\U0010ffff", max_size=3)


@pytest.mark.slow
@given(
    st.lists(NUMBERS)
    | st.lists(TEXTS)
    | st.lists(st.tuples(TEXTS, NUMBERS) | st.tuples(TEXTS) | st.tuples(TEXTS, NUMBERS, TEXTS))
)
def test_encoded_keys_preserve_python_sort_order(keys):
    assert [decode_key(each) for each in sorted(set(map(encode_key, keys)))] == sorted(set(keys))


@pytest.mark.slow
@given(st.lists(TEXTS, max_size=2).map(tuple), st.lists(TEXTS, max_size=3).map(tuple))
def test_tuple_prefix_matches_only_whole_elements(prefix, key):
    assert (encode_key(prefix) <= encode_key(key) < encode_key(prefix) + END) == (key[: len(prefix)] == prefix)


def test_caller_does_not_silently_drop_an_unknown_flag():
    rights = enum.Flag("Rights", "READ WRITE")
    encoding = encoding_of(rights, Scope())
    assert encoding.decode(3) == rights.READ | rights.WRITE
    with pytest.raises(Mismatch):
        encoding.decode(5)
    assert encoding_of(enum.IntFlag("Kept", "READ WRITE"), Scope()).decode(5) == 5
