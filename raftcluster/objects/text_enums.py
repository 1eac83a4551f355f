"""Detection of classes that use an enum with string members, such as a `StrEnum`.

Release 0.2 could encode such a member but not decode it, so it rejected any command that received or read one. A stored
command must keep its result. A class that uses such an enum therefore announces `TEXT_ENUMS` along with its commands
and tables. The affected commands keep failing as in release 0.2 until the catalog enables `TEXT_ENUMS`. Reads and
handles decode these enums right away.

This module is pure: it uses no clock and does no input or output.
"""

import enum
import inspect
from collections.abc import Iterable
from typing import Final

from raftcluster.objects.encoding import Encoding

TEXT_ENUMS: Final = ".text-enums"
TEXT_ENUMS_SIGNATURE: Final = "of raftcluster 0.3"
"""The signature of `TEXT_ENUMS` in the catalog. A node that lacks support refuses to start and prints this string."""


def has_text_enum(encodings: Iterable[Encoding]) -> bool:
    """Return whether one of these types contains, at any depth, an enum that release 0.2 cannot decode."""
    return any(
        _is_text_enum(each.kind) or has_text_enum([*each.parts, *(each.fields or {}).values()]) for each in encodings
    )


def _is_text_enum(kind: object) -> bool:
    """Return whether `kind` is an enum with subscriptable members: strings, but also bytes or tuples.

    Release 0.2 looks members up with `kind.__getitem__`, which then resolves to the members' method instead of the
    enum's.
    """
    return isinstance(kind, enum.EnumType) and not inspect.ismethod(kind.__getitem__)
