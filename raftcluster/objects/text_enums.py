"""Finds the classes that use an enum whose members are texts, such as a `StrEnum`.

Release 0.2 encodes such a member, but cannot decode it, and so rejects a command that takes or reads one. All nodes
must give a command the same result. So such a class announces `TEXT_ENUMS` beside its commands and tables, and its
commands go on failing in the same way until the catalog has enabled that. Reads and handles decode them at once.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

import enum
import inspect
from collections.abc import Iterable
from typing import Final

from raftcluster.objects.encoding import Encoding

TEXT_ENUMS: Final = ".text-enums"
TEXT_ENUMS_SIGNATURE: Final = "of raftcluster 0.3"
"""The catalog has this text for `TEXT_ENUMS`. A program that lacks it shows both in its refusal to start."""


def has_text_enum(encodings: Iterable[Encoding]) -> bool:
    """Return whether one of these types contains, at any depth, an enum that release 0.2 cannot decode."""
    return any(
        _is_text_enum(each.kind) or has_text_enum([*each.parts, *(each.fields or {}).values()]) for each in encodings
    )


def _is_text_enum(kind: object) -> bool:
    """Return whether this is an enum whose members can be indexed, which also those of bytes or tuples can.

    Release 0.2 looks members up with `kind.__getitem__`, which then is the members' method and not that of the enum.
    """
    return isinstance(kind, enum.EnumType) and not inspect.ismethod(kind.__getitem__)
