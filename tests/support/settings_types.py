"""Defines the same type of settings with msgspec or with pydantic."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
import pydantic

LIBRARIES = ("msgspec", "pydantic")


def define(library: str, fields: Mapping[str, tuple[Any, Any]], *, doc: str = "", is_strict: bool = False) -> Any:
    """Return a type with these fields, each of which is given as its annotation and its default.

    If it has the fields `low` and `high`, a validator keeps them in order. A strict type forbids unknown fields.
    """
    title = "".join(name.title() for name in fields)  # A type within another needs a name of its own.
    if library == "msgspec":
        return msgspec.defstruct(
            title,
            [(name, *field) for name, field in fields.items()],
            namespace={"__doc__": doc, "__post_init__": _check_order},
            forbid_unknown_fields=is_strict,
        )
    arguments: dict[str, Any] = {
        "__doc__": doc,
        "__config__": pydantic.ConfigDict(extra="forbid" if is_strict else "ignore", strict=is_strict),
        "__validators__": {"check_order": pydantic.model_validator(mode="after")(_check_order)},
        **fields,
    }
    return pydantic.create_model(title, **arguments)


def _check_order(settings: Any) -> Any:
    if hasattr(settings, "low") and settings.low > settings.high:
        raise ValueError("low is above high")
    return settings
