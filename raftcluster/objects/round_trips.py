"""Refusal of values that would come back changed, because their class runs code whenever it is decoded.

Decoding a record calls its class. A `__post_init__` that checks or normalizes a field is harmless: the value is
stored as it comes back. One that hashes or multiplies a field would do so again for each read.

This module is pure: it uses no clock and does no input or output.
"""

import dataclasses
import inspect
from collections.abc import Callable
from operator import attrgetter
from typing import Any

from raftcluster.codec import Value, pack, unpack
from raftcluster.internal.error_classes import REFUSALS
from raftcluster.internal.machines.confinement import HOST_FAULTS, has_consistent_results, has_safe_defaults
from raftcluster.objects.encoding import Encoding, Mismatch


def checking_encoder(encoding: Encoding) -> Callable[[Any], Value]:
    """Return a function like `encoding.encode`, which also raises `Mismatch` for a value that would not come back."""
    names = sorted({each.record.__name__ for each in encoding.walk() if each.record and _runs_own_code(each.record)})
    if not names:
        return encoding.encode
    classes = " or ".join(names)
    remedy = "let __post_init__ only check or normalize fields, and convert them in a class method"

    def read_back(packed: bytes) -> Value:
        try:
            return encoding.encode(encoding.decode(unpack(packed)))
        except (*REFUSALS, *HOST_FAULTS):
            raise
        except Exception as error:
            text = f"it could not be read back, because creating {classes} raises {type(error).__name__}"
            raise Mismatch(text, "give its fields values that the class accepts") from error

    def encode(value: Any) -> Value:
        plain = encoding.encode(value)
        if not has_safe_defaults():
            return plain
        packed = pack(plain)  # Packed values are compared, because `==` fails for a NaN, and with `eq=False`.
        normalized = read_back(packed)
        again = pack(normalized)
        if again == packed:
            return plain
        if has_consistent_results() and pack(read_back(again)) == again:
            return normalized
        raise Mismatch(f"it would be read back changed, because creating {classes} changes a field", remedy)

    return encode


def _runs_own_code(record: Any) -> bool:
    """Return whether creating a record may run the application's code."""
    if not dataclasses.is_dataclass(record):
        return issubclass(record, tuple) and "_fields" not in vars(record)  # A subclass of a named tuple.
    kind: Any = record
    attributes = [inspect.getattr_static(kind, each.name, None) for each in dataclasses.fields(kind)]
    return (
        hasattr(kind, "__post_init__")
        or kind.__new__ is not object.__new__
        or (kind.__setattr__ is not object.__setattr__ and not kind.__dataclass_params__.frozen)
        or any(inspect.isdatadescriptor(each) and not inspect.ismemberdescriptor(each) for each in attributes)
        or not _only_stores_fields(kind)
    )


def _only_stores_fields(kind: Any) -> bool:
    """Return whether the `__init__` of a dataclass has the code that `dataclass` generates for its fields."""
    fields = [
        (
            each.name,
            Any,
            dataclasses.field(default=each.default, default_factory=each.default_factory, kw_only=each.kw_only),
        )
        for each in dataclasses.fields(kind)
    ]
    frozen = kind.__dataclass_params__.frozen
    plain: Any = dataclasses.make_dataclass("Plain", fields, repr=False, eq=False, frozen=frozen)
    describe = attrgetter("co_code", "co_names", "co_varnames", "co_consts")
    return inspect.isfunction(kind.__init__) and describe(kind.__init__.__code__) == describe(plain.__init__.__code__)
