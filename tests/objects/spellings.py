"""Random types, and modules that spell them in random but equivalent ways.

A type is a tuple whose first item is its form. `Speller` writes the source of a module that defines a replicated class
for it, and `value_source` writes an expression for a value, so that neither has to ask the library.
"""

import sys
from itertools import count
from random import Random
from types import ModuleType
from typing import Any, Final

Type = tuple[Any, ...]

_HEAD: Final = """
import enum, typing
from dataclasses import dataclass
from datetime import date
from typing import *
from raftcluster.objects import Replicated, StoredAs, Table, command, read

class Signal(enum.StrEnum):
    SPAM = "spam"
"""
_LEAVES: Final = {
    "int": "7",
    "str": "'text'",
    "bytes": "b'x'",
    "date": "date(2027, 1, 2)",
    "Signal": "Signal.SPAM",
    "None": "None",
}
_numbers: Final = count()


def random_type(random: Random, depth: int, names: Any = None) -> Type:
    """Return a type in which containers and records nest at most `depth` deep."""
    names = names or count()
    form = random.choice(["leaf", "literal"] + (["list", "tuple", "dict", "record", "union", "union"] if depth else []))
    if form == "leaf":
        return form, random.choice([each for each in _LEAVES if each != "None"])
    if form == "literal":
        return form, *random.sample(["'a'", "'b'", "'c'", "1"], random.randint(1, 3))
    parts = [random_type(random, depth - 1, names) for _ in range(3)]
    if form == "record":
        kind = random.choice(["dataclass", "dataclass", "NamedTuple", "TypedDict"])
        return form, f"Record{next(names)}", kind, parts[0], parts[1]
    if form == "union":
        members = [member for each in parts for member in (each[1:] if each[0] == "union" else [each])]
        # A value must match one member only: a typed dict is also a dict, and a named tuple also a tuple.
        by_shape = {_shape(each): each for each in [*members, *[("leaf", "None")] * random.randrange(2)]}
        return (form, *by_shape.values()) if len(by_shape) > 1 else members[0]
    return (form, *parts[:2]) if form == "tuple" else (form, parts[0])


def _shape(kind: Type) -> str:
    if kind[0] == "record":
        return {"NamedTuple": "list", "TypedDict": "dict"}.get(kind[2], kind[1])
    if kind[0] == "leaf":
        return "str" if kind[1] == "Signal" else kind[1]
    return "list" if kind[0] == "tuple" else kind[0]


def value_source(random: Random, kind: Type) -> str:
    """Return an expression for a value of the type."""
    match kind:
        case "leaf", name:
            return _LEAVES[name]
        case "literal", *choices:
            return random.choice(choices)
        case "union", *members:
            return value_source(random, random.choice(members))
        case "list", item:
            return f"[{value_source(random, item)}]"
        case "dict", item:
            return f"{{'key': {value_source(random, item)}}}"
        case "tuple", first, second:
            return f"({value_source(random, first)}, {value_source(random, second)})"
    _, name, form, first, second = kind
    fields = [f"first={value_source(random, first)}", f"second={value_source(random, second)}"]
    return f"{name}({', '.join(fields[: random.randint(1, 2)] if form == 'TypedDict' else fields)})"


class Speller:
    """Writes one module. With `random=None`, it uses the plainest spelling of everything."""

    def __init__(self, random: Random | None) -> None:
        self._random = random
        self._definitions: list[str] = []

    def source(self, kind: Type) -> str:
        """Return a module with the class `Box`, which stores a value of the type."""
        value = self._spell(kind)
        table = self._choose(f"Table[str, {value}]", "'Table[str, Value]'", "Rows[Value]", "Final[Rows[Value]]")
        annotation = self._choose(value, "Value", "'Value'")
        box = f"""
class Box(Replicated, name="box"):
    unrelated: ClassVar[{self._choose("int", "OnlyForTypeCheckers")}]
    rows: {table} = Table()

    @command
    def put(self, value: {annotation}) -> {annotation}:
        self.rows["key"] = value
        return self.rows["key"]

    @read
    def {self._choose("all", "list", "dict", "tuple", "date")}(self) -> list[{annotation}]:
        return [*self.rows.values()]
"""
        types = "\n".join([*self._definitions, f"Value = {value}", "type Rows[V] = Table[str, V]"])
        future = self._choose("", "from __future__ import annotations")
        return "\n".join([future, _HEAD, *self._choose([types, box], [types, box], [box, types])])

    def _choose[T](self, plain: T, *others: T) -> T:
        return plain if self._random is None else self._random.choice([plain, *others])

    def _define(self, template: str) -> str:
        """Add a definition in which NAME stands for a new name, and return that name."""
        name = f"Name{len(self._definitions)}"
        self._definitions.append(template.replace("NAME", name))
        return name

    def _spell(self, kind: Type) -> str:
        text = self._spell_form(kind)
        match self._choose("", "", "", "alias", "type", "generic", "default", "annotated"):
            case "alias":
                return self._define(f"NAME = {text}")
            case "type":
                return self._define(f"type NAME = {text}")
            case "generic":
                return f"{self._define('type NAME[T] = T')}[{text}]"
            case "default":
                return self._define(f"type NAME[T = {text}] = T")
            case "annotated":
                return f"Annotated[{text}, 'note']"
        return text

    def _spell_form(self, kind: Type) -> str:
        match kind:
            case "leaf", name:
                return name
            case "literal", *choices:
                split = f"Union[{', '.join(f'Literal[{each}]' for each in choices)}]"
                return self._choose(f"Literal[{', '.join(choices)}]", f"Literal[{', '.join(choices[::-1])}]", split)
            case "union", first, second:
                return f"Union[{', '.join(map(self._spell, self._choose([first, second], [second, first])))}]"
            case "union", first, *others:
                return f"Union[{self._spell(first)}, {self._spell(('union', *others))}]"
            case "list", item:
                inner = self._spell(item)
                return f"{self._choose('list', 'List')}[{self._choose(inner, inner, repr(inner))}]"
            case "dict", item:
                return f"{self._choose('dict', 'Dict')}[str, {self._spell(item)}]"
            case "tuple", first, second:
                return f"{self._choose('tuple', 'Tuple')}[{self._spell(first)}, {self._spell(second)}]"
        _, name, form, first, second = kind
        self._definitions.append(self._record(name, form, self._spell(first), self._spell(second)))
        return name

    def _record(self, name: str, form: str, first: str, second: str) -> str:
        if form == "NamedTuple":
            return f"class {name}(NamedTuple):\n    first: {first}\n    second: {self._choose(second, repr(second))}"
        if form == "TypedDict":
            decorator, root = "", "(TypedDict)"
            second = self._choose(f"NotRequired[{second}]", repr(f"NotRequired[ReadOnly[{second}]]"))
        else:
            decorator, root = "@dataclass\n", ""
            second = self._choose(second, f"Final[{second}]", repr(second))
        if self._choose(True, False):
            return f"{decorator}class {name}{root}:\n    first: {first}\n    second: {second}"
        parameter, arguments = self._choose(("T", f"[{first}]"), (f"T = {first}", ""))
        base = self._define(f"{decorator}class NAME[{parameter}]{root}:\n    first: T")
        return f"{decorator}class {name}({base}{arguments}):\n    second: {second}"


def module_of(source: str) -> ModuleType:
    """Run the source as a module. It stays in `sys.modules`, where the classes' annotations are looked up."""
    module = ModuleType(f"generated{next(_numbers)}")
    sys.modules[module.__name__] = module
    exec(compile(source, f"{module.__name__}.py", "exec", dont_inherit=True), vars(module))  # noqa: S102
    return module
