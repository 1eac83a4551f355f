"""Wraps an application's methods in the rules of the feature `raftcluster.safe-defaults`.

* Each call gets its own copy of a parameter's default. Python's shared object would carry changes from one call to the
  next, but not across a restart, and a set in it would have the process's own order.
* A command fails if it leaves a change unstored. See `copies`.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Callable
from typing import Any

from raftcluster.codec import plain_copy
from raftcluster.objects.copies import ValueCopies, is_constant
from raftcluster.objects.methods import Signature


def safe_function(method: Signature, subject: str, *, has_mutable_values: bool) -> Callable[..., Any]:
    """Return the function that runs `method` once the feature is enabled. That is its own if no rule concerns it.

    `subject` names the method in errors. `has_mutable_values` says whether a table's values can be changed in place.
    """
    function = _with_own_defaults(method)
    if method.is_command and has_mutable_values and not method.is_ready_made:
        return _with_stored_changes(function, subject)
    return function


def _with_own_defaults(method: Signature) -> Callable[..., Any]:
    function = method.function
    _, *parameters = method.python_signature.parameters.values()
    shared = [
        (position, each.name, encoding.decode, encoding.encode(each.default))
        for position, (each, encoding) in enumerate(zip(parameters, method.decoded, strict=True))
        if each.default is not each.empty and not is_constant(each.default)
    ]
    if not shared:
        return function

    def call(owner: Any, /, *arguments: Any, **named: Any) -> Any:
        for position, name, decode, plain in shared:
            if position >= len(arguments) and name not in named:
                named[name] = decode(plain_copy(plain))
        return function(owner, *arguments, **named)

    return call


def _with_stored_changes(function: Callable[..., Any], subject: str) -> Callable[..., Any]:
    def call(owner: Any, /, *arguments: Any, **named: Any) -> Any:
        frame = owner._context
        if frame.copies is not None:  # The calling command may still store the changes, and is checked itself.
            return function(owner, *arguments, **named)
        frame.copies = copies = ValueCopies()
        try:
            result = function(owner, *arguments, **named)
        finally:
            frame.copies = None
        if (key := copies.unstored_key()) is not None:
            table = key[: key.index(0)].decode()
            raise RuntimeError(
                f"{subject} has changed a value of the table {table} without storing it; "
                "assign the value to its row afterwards, or change a copy.deepcopy() of it"
            )
        return result

    return call
