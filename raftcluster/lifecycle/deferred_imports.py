"""Performs the imports that an application's commands have deferred, before its node starts.

A host that lacks such a module would fail a command that the others apply. Stopping the node at that point is no
remedy: if all hosts lack the module, or a caller chooses its name, one call would stop them all. Refusing to start
costs only this host, and installing the module cures it.

The search follows names from the commands to the functions of the same package. It leaves out code that mentions
`ImportError`, and an import statement that not every call of its function reaches, because those modules are optional.
"""

from __future__ import annotations

__lazy_modules__ = ["raftcluster.objects.methods"]

import dis
import importlib
import inspect
import sys
import types
from collections.abc import Iterator, Mapping
from itertools import takewhile
from typing import Any, Final

from raftcluster.errors import Refusal
from raftcluster.machine import StateMachine
from raftcluster.objects.methods import Method

_LAZY: Final[Any] = getattr(types, "LazyImportType", ())  # Python 3.14 has no lazy imports.
_HANDLERS: Final = frozenset({"ImportError", "ModuleNotFoundError"})
_SELF: Final = object()
"""Stands for the instance or class that a method is called on."""


def perform_imports(machine: StateMachine) -> None:
    """Import what the commands of `machine` would import later. Raises `Refusal` if that fails."""
    classes = [each for each in type(machine).__mro__ if _package(each.__module__) not in ("raftcluster", "builtins")]
    attributes = {name: value for each in reversed(classes) for name, value in vars(each).items()}
    packages = {_package(each.__module__) for each in classes}
    pending = [each for each in attributes.values() if isinstance(each, Method) and each.is_command]
    pending += [attributes[name] for name in ("apply", "tick") if name in attributes]
    seen = set()
    while pending:
        function = _function_of(pending.pop())
        if function is not None and function not in seen and _package(function.__module__) in packages:
            seen.add(function)
            try:
                pending += _used_by(function.__code__, function.__globals__, attributes)
            except ImportError as error:
                text = f"the state machine {machine.name!a} needs a module in {function.__qualname__}: {error}"
                raise Refusal(text, subject=machine.name, remedy="install that module on this host") from error


def _function_of(value: object) -> types.FunctionType | None:
    if type(value) is Method:
        value = value.function
    if type(value) in (staticmethod, classmethod, types.FunctionType):
        value = inspect.unwrap(value)  # type: ignore[arg-type]
    return value if type(value) is types.FunctionType else None


def _used_by(code: types.CodeType, module: dict[str, Any], attributes: Mapping[str, Any]) -> Iterator[Any]:
    """Perform the deferred imports of `code`, and yield the objects that it names."""
    if not _HANDLERS.isdisjoint(code.co_names):
        return
    instructions = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
    if not code.co_exceptiontable:  # Any handler might catch the error.
        for position, each in enumerate(takewhile(_goes_straight_on, instructions)):
            if each.opname == "IMPORT_NAME":
                level = instructions[position - 2].argval
                importlib.import_module("." * level + each.argval, module.get("__package__"))
    found: Any = None
    for each in instructions:
        if each.opname == "LOAD_GLOBAL":
            found = module.get(each.argval)
        elif each.opname == "LOAD_ATTR":
            found = _attribute(found, each.argval, attributes)
        elif each.opname == "LOAD_SUPER_ATTR":
            found = attributes.get(each.argval)
        else:
            found = _SELF if _loads_self(each) else None
        if type(found) is _LAZY:
            found = found.resolve()
        yield found
    for inner in code.co_consts:
        if isinstance(inner, types.CodeType):
            yield from _used_by(inner, module, attributes)


def _goes_straight_on(instruction: dis.Instruction) -> bool:
    return instruction.opcode not in dis.hasjump and instruction.opname != "RETURN_VALUE"


def _loads_self(instruction: dis.Instruction) -> bool:
    if "LOAD_FAST" not in instruction.opname and instruction.opname != "LOAD_DEREF":
        return False
    names = instruction.argval  # One instruction may handle two variables.
    return (names[-1] if type(names) is tuple else names) in ("self", "cls")


def _attribute(owner: Any, name: str, attributes: Mapping[str, Any]) -> Any:
    """Return an attribute of a module, a class or `_SELF`, which has the `attributes`. Otherwise return None."""
    if owner is _SELF:
        return attributes.get(name)
    if type(owner) is types.ModuleType and f"{owner.__name__}.{name}" in getattr(sys, "lazy_modules", ()):
        if not hasattr(owner, name):  # After `lazy import a.b`, this lookup imports `a.b` if it can.
            importlib.import_module(f"{owner.__name__}.{name}")
    return vars(owner).get(name) if type(owner) in (types.ModuleType, type) else None


def _package(module: str | None) -> str:
    return (module or "").partition(".")[0]
