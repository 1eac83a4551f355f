"""Definitions as the source has them: signatures, members and docstrings.

The source is read, not the objects: their `repr` has addresses and differs between versions of Python, and they have
lost the docstrings of their fields.
"""

import ast
import copy
import inspect
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from itertools import pairwise
from operator import attrgetter

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Definition:
    """A class, function, method, field or constant."""

    module: str
    name: str
    node: ast.stmt
    doc: str

    @property
    def decorators(self) -> list[str]:
        return [ast.unparse(each) for each in getattr(self.node, "decorator_list", [])]

    @property
    def is_field(self) -> bool:
        """True for what is read without a call."""
        return not isinstance(self.node, Function | ast.ClassDef) or any("property" in each for each in self.decorators)

    @property
    def annotation(self) -> str:
        """The type of a field, or else its value."""
        found = [getattr(self.node, part, None) for part in ("annotation", "returns", "value")]
        return next((ast.unparse(each) for each in found if each is not None), "")

    def signature(self) -> tuple[list[str], str]:
        """A function's parameters, with the values of defaults that are constants; and its result."""
        assert isinstance(self.node, Function)
        given = copy.deepcopy(self.node.args)
        positional = [*given.posonlyargs, *given.args]
        defaults = [None] * (len(positional) - len(given.defaults)) + list(given.defaults)
        found = [self._parameter(*each) for each in zip(positional, defaults, strict=True)]
        if given.vararg or given.kwonlyargs:
            found.append("*" + (self._parameter(given.vararg) if given.vararg else ""))
        found += [self._parameter(*each) for each in zip(given.kwonlyargs, given.kw_defaults, strict=True)]
        if given.kwarg:
            found.append(f"**{self._parameter(given.kwarg)}")
        return [each for each in found if each not in ("self", "cls", "load_mail: LoadMail")], self.annotation

    def _parameter(self, name: ast.arg, default: ast.expr | None = None) -> str:
        if default is None:
            return ast.unparse(name)
        text = ast.unparse(default)
        if isinstance(default, ast.Name | ast.Attribute) and text.rpartition(".")[2].isupper():
            value = attrgetter(text)(import_module(self.module))
            text = repr(value) if type(value) in (int, float, str, bytes, bool) else text
        return f"{ast.unparse(name)} = {text}"

    def bases(self) -> list[Definition]:
        """The base classes that are the library's."""
        names = [ast.unparse(each).partition("[")[0] for each in getattr(self.node, "bases", [])]
        return [found for name in names if (found := find(self.module, name))]

    def members(self) -> dict[str, Definition]:
        """What a class or module defines itself, in order; of overloads, the implementation."""
        body = getattr(self.node, "body", [])
        found = {each.name: each for each in _definitions(self.module, body)}
        if "__init__" in found:
            inner = _definitions(self.module, getattr(found["__init__"].node, "body", []), owner="self.")
            found |= {each.name: each for each in inner if each.doc and each.name not in found}
        return found


def find(module: str, name: str) -> Definition | None:
    """The definition that `name` stands for in `module`, through imports; None if it is not the library's."""
    if module.partition(".")[0] != "raftcluster":
        return None
    tree = _tree(module)
    for each in reversed(list(_definitions(module, tree.body))):
        if each.name == name:
            return _unwrapped(each)
    for node in ast.walk(tree):
        for alias in node.names if isinstance(node, ast.ImportFrom) else []:
            if (alias.asname or alias.name) == name:
                return find(getattr(node, "module", ""), alias.name)
    return None


def _unwrapped(definition: Definition) -> Definition | None:
    """Return the function behind `name = _with_mail(module.function)`, and any other definition as it is."""
    match definition.node:
        case ast.Assign(value=ast.Call(func=ast.Name(id="_with_mail"))):
            wrapped = inspect.unwrap(getattr(import_module(definition.module), definition.name))
            return find(wrapped.__module__, wrapped.__name__)
    return definition


@cache
def _tree(module: str) -> ast.Module:
    """Return the module's syntax tree, with quoted annotations like the others."""
    tree = ast.parse(inspect.getsource(import_module(module)))
    for node in ast.walk(tree):
        for part in ("annotation", "returns"):
            match getattr(node, part, None):
                case ast.Constant(value=str(quoted)):
                    setattr(node, part, ast.parse(quoted, mode="eval").body)
    return tree


def _definitions(module: str, body: list[ast.stmt], owner: str = "") -> Iterator[Definition]:
    """With `owner`, the assignments to its attributes."""
    for node, following in pairwise([*body, ast.Pass()]):
        if isinstance(node, Function | ast.ClassDef) and not owner:
            if not any(ast.unparse(each).endswith(".setter") for each in node.decorator_list):
                yield Definition(module, node.name, node, ast.get_docstring(node) or "")
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            text = following.value if isinstance(following, ast.Expr) else None
            doc = inspect.cleandoc(str(text.value)) if isinstance(text, ast.Constant) else ""
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            for name in map(ast.unparse, getattr(target, "elts", [target])):
                if name.startswith(owner):
                    yield Definition(module, name.removeprefix(owner), node, doc)
