"""Recipes: plain-value descriptions from which another process can rebuild a state machine.

That process imports the class by name. It does not execute a script, or a module that is still being imported, because
that would re-run the test. Instead, it extracts only the `definitions` that the class needs from the file.
"""

import ast
import importlib.util
import os
import sys
from contextlib import suppress
from functools import reduce
from types import ModuleType
from typing import Any, NamedTuple

from raftcluster.internal.annotations import signature_of
from raftcluster.machine import StateMachine
from raftcluster.objects import Replicated
from raftcluster.testing.definitions import definitions


class Recipe(NamedTuple):
    """Instructions for rebuilding a state machine. Equal state machines have equal recipes."""

    name: str
    tables: tuple[str, ...]
    is_object: bool
    module: str
    file: str
    class_name: str
    is_script: bool
    """True if importing the module might re-run the test."""
    is_constructed: bool = True
    """True to call the class without arguments, False to create the instance without running `__init__`."""
    attributes: str = "{}"
    """A dict literal of the attributes to set on the new instance."""
    obstacle: str = ""
    """Why another process cannot rebuild this state machine, and the remedy. Empty if it can."""


def recipe_of(machine: StateMachine) -> Recipe:
    """Return the recipe for a state machine, capturing its current attributes."""
    kind = type(machine)
    module = sys.modules.get(kind.__module__)
    file = getattr(module, "__file__", None) or ""
    is_being_imported = getattr(getattr(module, "__spec__", None), "_initializing", False)
    recipe = Recipe(
        name=machine.name,
        tables=tuple(machine.tables),
        is_object=isinstance(machine, Replicated),
        module=kind.__module__,
        file=os.path.abspath(file),
        class_name=_name_in(module, kind),
        is_script=kind.__module__ == "__main__" or is_being_imported,
    )
    if not os.path.isfile(file) or _find(module, recipe.class_name) is not kind:
        return recipe._replace(obstacle="another process cannot import it; define it at the top level of a file")
    if recipe.is_object:
        return recipe
    attributes = _attributes(machine)
    literals = {name: value for name, value in attributes.items() if _is_literal(value)}
    others = sorted(attributes.keys() - literals.keys())
    if others and _has_parameters(kind):
        obstacle = f"its attribute {others[0]} cannot be copied; use a subclass whose constructor has no parameters"
        return recipe._replace(obstacle=obstacle)
    return recipe._replace(is_constructed=bool(others), attributes=repr(literals))


def _name_in(module: ModuleType | None, kind: type) -> str:
    """Return the class's name within `module`. For a class created by `named`, that is the name of its variable."""
    if module is None or not kind.__qualname__.startswith("named("):
        return kind.__qualname__
    return next((name for name, value in vars(module).items() if value is kind), kind.__qualname__)


def _find(module: object, class_name: str) -> Any:
    return reduce(lambda owner, name: getattr(owner, name, None), class_name.split("."), module)


def _attributes(machine: object) -> dict[str, object]:
    """Return the attributes of an instance, including those in slots."""
    state: Any = object.__getstate__(machine)
    parts = state if isinstance(state, tuple) else [state]
    return {name: value for part in parts for name, value in dict(part or {}).items()}


def _is_literal(value: object) -> bool:
    try:
        copy = ast.literal_eval(repr(value))
        return type(copy) is type(value) and bool(copy == value)
    except Exception:  # noqa: BLE001 - A program's object may raise anything.
        return False


def _has_parameters(kind: type) -> bool:
    try:
        return bool(signature_of(kind).parameters)
    except ValueError:  # Some built-in classes have no signature.
        return True


# The following functions run in the replay process.


def make_machine(recipe: Recipe) -> StateMachine:
    """Build the state machine from its recipe. Errors from importing its module or from its constructor propagate."""
    module = _load_definitions(recipe) if recipe.is_script else _import(recipe)
    kind = _find(module, recipe.class_name)
    if kind is None:
        raise ImportError(f"it is not defined at the top level of {recipe.file}")
    machine: StateMachine = kind() if recipe.is_constructed else object.__new__(kind)
    for name, value in ast.literal_eval(recipe.attributes).items():
        object.__setattr__(machine, name, value)
    return machine


def _import(recipe: Recipe) -> ModuleType:
    """Import the module by its name, or else from its file, as test runners do for modules outside `sys.path`."""
    with suppress(ImportError, ValueError):
        found = importlib.util.find_spec(recipe.module)
        if found is not None and found.origin is not None and os.path.abspath(found.origin) == recipe.file:
            return importlib.import_module(recipe.module)
    spec = importlib.util.spec_from_file_location(recipe.module, recipe.file)
    if spec is None or spec.loader is None:
        raise ImportError(f"{recipe.file} is not a Python module")
    module = importlib.util.module_from_spec(spec)
    sys.modules[recipe.module] = module
    try:
        spec.loader.exec_module(module)
    except BaseException:
        del sys.modules[recipe.module]
        raise
    return module


def _load_definitions(recipe: Recipe) -> ModuleType:
    """Return a module that contains only the script's definitions that the recipe's class needs."""
    with open(recipe.file, "rb") as file:
        script = ast.parse(file.read(), recipe.file)
    outermost, _, _ = recipe.class_name.partition(".")
    module = ModuleType(recipe.module)
    module.__file__ = recipe.file
    sys.modules[recipe.module] = module
    code = compile(definitions(script, outermost), recipe.file, "exec", dont_inherit=True)
    exec(code, vars(module))  # noqa: S102 - This is the program's own source.
    return module
