"""Diagnosis of a decorator that stands above `@command` or `@read`, and so hides the method from its class.

Such a class is not refused, because its other methods work and a released program may use only those. Nor is `Method`
made callable to raise a better error: a class decorator that wraps every callable would then start to wrap commands.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from types import FunctionType
from typing import Any

from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.objects.methods import Method

log = get_logger("raftcluster.objects")


def report_hidden_methods(kind: type) -> None:
    """Warn of each hidden method of `kind` and its bases, and add the remedy to the error that calling it raises."""
    for owner in kind.__mro__:
        if owner.__module__.partition(".")[0] in ("builtins", "typing", "raftcluster"):
            continue
        for name, value in list(vars(owner).items()):
            method = _method_behind(value)
            if method is None or method.is_reported:
                continue
            method.is_reported = True
            marker = "command" if method.is_command else "read"
            advice = (
                f"{owner.__name__}.{name} is not a {marker}, because another decorator is above @{marker}. "
                f"Move that decorator below @{marker}, or onto an ordinary method that calls this one."
            )
            # `warnings.warn` would stop a program that treats warnings as errors.
            log.warning("%s: %s", owner.__module__, advice)
            if type(value) is FunctionType and not inspect.iscoroutinefunction(value):
                setattr(owner, name, _with_advice(value, advice))


def _method_behind(attribute: object) -> Method[..., Any] | None:
    """Return the command or read that `attribute` wraps, unless that method is also an attribute of a class."""
    # `isinstance` and `getattr` would evaluate the application's lazy objects, so neither is used.
    unvisited = [attribute]
    visited = set()
    while unvisited:
        value = unvisited.pop()
        if id(value) in visited:
            continue
        visited.add(id(value))
        if type(value) is Method and not value.name and value is not attribute:
            return value
        unvisited.append(inspect.getattr_static(value, "__wrapped__", None))
        if type(value) is FunctionType:
            for cell in value.__closure__ or ():
                with suppress(ValueError):  # The variable has no value yet.
                    unvisited.append(cell.cell_contents)
    return None


def _with_advice(wrapper: Callable[..., Any], advice: str) -> Callable[..., Any]:
    @wraps(wrapper)
    def call(*arguments: Any, **named: Any) -> Any:
        try:
            return wrapper(*arguments, **named)
        except TypeError as error:
            # A note leaves the message as it is. Inside a command, it must be the same on nodes of every release.
            error.add_note(advice)
            raise

    return call
