"""Every spelling of a type has one stored form, and a type that cannot be stored is refused by its name."""

import builtins
import enum
import os
from dataclasses import dataclass
from datetime import date
from random import Random
from typing import Annotated, Any, Final, NamedTuple, Union

import pytest

from raftcluster import Rejected
from raftcluster.internal import limits
from raftcluster.objects import Dict, Replicated, StoredAs, Table, command, read
from raftcluster.objects.encoding import Mismatch, Scope, encoding_of
from raftcluster.objects.type_changes import Fault, faults
from tests.objects.hosts import handle
from tests.objects.spellings import Speller, module_of, random_type, value_source
from tests.support.helpers import SEED

CASES = 60 * int(os.environ.get("SCALE", "1"))


def stored_form(source, value):
    """Store a value through the module's class, check that it comes back, and return the signatures and rows."""
    module = module_of(source)
    box, host = handle(module.Box)
    expected = eval(value, vars(module))  # noqa: S307
    assert repr(box.put(expected)) == repr(expected), source
    assert repr(box.rows["key"]) == repr(expected), source
    return module.Box._definition.signatures, host.stored("box", "rows")


@pytest.mark.slow
def test_equivalent_spellings_have_the_same_signatures_and_rows():
    random = Random(SEED)
    for _ in range(CASES):
        kind = random_type(random, random.randint(1, 3))
        value = value_source(random, kind)
        plain = stored_form(Speller(None).source(kind), value)
        for _ in range(2):
            source = Speller(random).source(kind)
            assert stored_form(source, value) == plain, source


@dataclass
class Message:
    class Kind(enum.Enum):
        HAM = 1

    body: bytes
    kind: "Kind"
    bytes: int = 0
    date: date | None = None


class Size(NamedTuple):
    body: bytes
    bytes: int = 0


def test_method_or_default_does_not_hide_the_type_of_its_name():
    class Messages(Replicated, name="messages"):
        rows = Table(tuple[Message, Size])

        @command
        def set(self, message: Message, size: Size) -> set[str]:
            self.rows["key"] = (message, size)
            return {"stored"}

    messages, _ = handle(Messages)
    row = (Message(b"text", Message.Kind.HAM, 4, date(2027, 1, 2)), Size(b"text", 4))
    assert messages.set(*row) == {"stored"}
    assert messages.rows["key"] == row
    assert "message" in repr(messages.set)


def test_class_may_name_a_type_that_follows_it_in_a_function():
    class Early(Replicated, name="early"):
        @read
        def echo(self, first: Late, second: "Late") -> list[Late]:
            return [first, second]

    @dataclass
    class Late:
        day: date

    late = Late(date(2027, 1, 2))
    assert handle(Early)[0].echo(late, late) == [late, late]


def test_name_that_stays_undefined_is_refused_on_first_use():
    class Early(Replicated, name="early"):
        @command
        def put(self, value: Missing) -> None: ...  # noqa: F821

    with pytest.raises(Rejected, match="Early: name 'Missing' is not defined"):
        Early()


def test_stored_name_is_found_in_an_alias():
    type Quota = Annotated[int, StoredAs("quota")]

    @dataclass
    class User:
        limit: Final[Quota]

    assert encoding_of(User, Scope()).encode(User(5)) == {"quota": 5}


type Json = bool | int | float | str | list[Json] | JsonObject | None
type JsonObject = dict[str, Json]
QuotedJson = Union[bool, int, float, str, list["QuotedJson"], dict[str, "QuotedJson"], None]  # noqa: UP007
type Tree[T] = T | list[Tree[T]]


def test_recursive_alias_has_one_form_in_all_spellings():
    class Documents(Dict[str, JsonObject], name="documents"): ...

    documents, _ = handle(Documents)
    documents["key"] = document = {"a": [1, 1.5, {"b": [None, True, "text"]}], "c": {}}
    assert repr(documents["key"]) == repr(document)
    spellings = [JsonObject, dict[str, Json], dict[str, QuotedJson]]
    assert len({encoding_of(each, Scope().body_of(Documents)).text for each in spellings}) == 1


def test_recursive_value_is_refused_beyond_the_nesting_limit():
    class Trees(Dict[str, Tree[date]], name="trees"): ...

    trees, _ = handle(Trees)
    tree: Any = date(2027, 1, 2)
    for _ in range(limits.NESTING):
        tree = [tree]
    trees["key"] = tree
    circular: list[Any] = []
    circular += [circular, circular]
    for value in ([tree], circular):
        with pytest.raises(Rejected, match="nested deeper than"):
            trees["key"] = value
    assert trees["key"] == tree


def test_field_that_is_added_within_a_recursive_type_needs_an_upgrade():
    def tree(*, has_size):
        @dataclass
        class Leaf:
            name: str
            if has_size:
                size: int = 0

        return encoding_of(Tree[Leaf], Scope())

    assert faults(tree(has_size=False).text, tree(has_size=True)) == [Fault("unreadable", ("size",))]


def test_mapping_is_stored_alike_in_every_type_that_python_has_for_it():
    kind = getattr(builtins, "frozendict", dict)
    encoding = encoding_of(kind[str, date], Scope())
    value = kind(day=date(2027, 1, 2))
    assert encoding.text == "dict[str, date]"
    assert repr(encoding.decode(encoding.encode(value))) == repr(value)


@pytest.mark.parametrize(
    ("definitions", "annotation", "text"),
    [
        ("@dataclass\nclass Box[T]:\n    item: T", "Box", "item: the type variable T is not bound"),
        ("@dataclass\nclass Box[T]:\n    item: T\nclass Mine(Box[complex]): ...", "Mine", "item: complex cannot"),
        ("type Loop = Loop", "Loop", "Loop is defined as itself"),
        ("type Loop = int | Loop", "Loop", "is a member of itself"),
        ("type Deep[T] = T | list[Deep[list[T]]]", "Deep[int]", "contains itself with other types"),
        ("type Wrong = int[str]", "Wrong", "Wrong cannot be evaluated"),
        ("", "tuple[int, *tuple[str, ...]]", r"\*tuple\[str, ...\] cannot"),
        ("", "tuple[int, Unpack[tuple[str, ...]]]", "Unpack.* cannot"),
        ("", "dict[str]", r"dict\[str\] cannot"),
        ("", "Final", "Final cannot"),
        ("", "list['a b']", "a b cannot be evaluated"),
        ("from ipaddress import IPv4Address", "IPv4Address | None", "IPv4Address cannot"),
        ("from typing_extensions import TypedDict as Open", "Open('Keys', {}, extra_items=int)", "Keys"),
    ],
)
def test_type_that_cannot_be_stored_is_refused_with_its_name(definitions, annotation, text):
    module = module_of(f"from dataclasses import dataclass\nfrom typing import *\n{definitions}\nValue = {annotation}")
    with pytest.raises(Rejected, match=text) as caught:

        class Values(Dict[str, module.Value], name="values"): ...

    assert caught.value.remedy


def test_empty_tuple_takes_no_items():
    with pytest.raises(Mismatch):
        encoding_of(tuple[()], Scope()).encode((1,))
