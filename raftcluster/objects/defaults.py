"""Detection of dataclass defaults that may differ between calls or hosts, such as `default_factory=uuid4`.

Calling a factory twice would not reveal that `date.today` varies. A factory therefore counts as constant only if
everything it references is known to be constant. Other factories are never called here.

This module is pure: it uses no clock and does no input or output.
"""

import builtins
import collections
import dataclasses
import dis
import enum
import inspect
import types
import typing
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

_CONSTANTS: Final = (
    *(bool, int, float, str, bytes, list, tuple, set, frozenset, dict),
    *(collections.OrderedDict, collections.Counter, collections.defaultdict),
    *(date, datetime, timedelta, UTC, Decimal, UUID),
)
"""Constants, and constructors that return equal values for equal arguments.

Their attributes, such as `datetime.now`, do not count as constant.
"""


def varying_fields(kind: Any) -> frozenset[str]:
    """Return the names of the record's fields whose `default_factory` is not known to be constant."""
    return frozenset(name for name, factory in _factories(kind).items() if not _is_constant(factory, ()))


def constant_defaults(kind: Any) -> dict[str, Any]:
    """Return the defaults of a record's fields by name, without those that may vary."""
    if not dataclasses.is_dataclass(kind):
        return dict(getattr(kind, "_field_defaults", {}))
    found = {each.name: each.default for each in dataclasses.fields(kind) if each.default is not dataclasses.MISSING}
    for name, factory in _factories(kind).items():
        if _is_constant(factory, ()):
            # If the application always passes this field, its factory may be broken without anyone having noticed.
            with suppress(Exception):
                found[name] = factory()
    return found


def _factories(kind: Any) -> dict[str, Any]:
    """Return the default factories of a dataclass by field name. Other record types have none."""
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    return {each.name: each.default_factory for each in fields if each.default_factory is not dataclasses.MISSING}


def _is_constant(factory: Any, callers: tuple[Any, ...]) -> bool:
    """Return whether the factory is known to be constant. `callers` is the chain of factories that led to it."""
    factory = typing.get_origin(factory) or factory
    if any(factory is each for each in _CONSTANTS) or isinstance(factory, enum.EnumType):
        return True
    if any(factory is each for each in callers):
        return False
    if isinstance(factory, type) and (dataclasses.is_dataclass(factory) or hasattr(factory, "_fields")):
        if hasattr(factory, "__post_init__"):
            return False
        return all(_is_constant(each, (*callers, factory)) for each in _factories(factory).values())
    return inspect.isfunction(factory) and _names_only_constants(factory, callers)


def _names_only_constants(function: types.FunctionType, callers: tuple[Any, ...]) -> bool:
    """Return whether a function such as `lambda: [Role.USER]` uses only literals, enum members and constants."""
    code = function.__code__
    if function.__defaults__ or function.__kwdefaults__ or any(map(inspect.iscode, code.co_consts)):
        return False
    try:
        enclosed = [cell.cell_contents for cell in function.__closure__ or ()]
    except ValueError:  # The enclosing function has not assigned the variable yet.
        return False
    names = {**vars(builtins), **function.__globals__, **dict(zip(code.co_freevars, enclosed, strict=True))}
    named = None
    for step in dis.get_instructions(code):
        if step.opname in ("LOAD_GLOBAL", "LOAD_DEREF"):
            named = names.get(step.argval)
            if not _is_constant(named, (*callers, function)):
                return False
        elif step.opcode in dis.hasname:  # An import, or access to an attribute of the last name loaded.
            if not isinstance(named, enum.EnumType) or step.argval not in named.__members__:
                return False
    return True
