"""Defines the same type of settings with msgspec or with pydantic."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import msgspec
import pydantic
import pytest

LIBRARIES = ("msgspec", "pydantic")
REQUIRED = ...
"""Marks a field that has no default."""


def define(library: str, fields: Mapping[str, tuple[Any, Any]], *, doc: str = "", is_strict: bool = False) -> Any:
    """Return a type with these fields, each of which is given as its annotation and its default.

    If it has the fields `low` and `high`, a validator keeps them in order. A strict type forbids unknown fields.
    """
    title = "".join(name.title() for name in fields)  # A type within another needs a name of its own.
    if library == "msgspec":
        return msgspec.defstruct(
            title,
            [
                (name, kind, msgspec.NODEFAULT if default is REQUIRED else default)
                for name, (kind, default) in fields.items()
            ],
            kw_only=any(default is REQUIRED for _, default in fields.values()),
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


def _word_tersely(schema: dict[str, Any]) -> None:
    """Imitate msgspec 0.19 and pydantic 2.10: omit the keywords that they lack, and use their order and numbers."""
    schema.pop("propertyNames", None)
    if schema.get("additionalProperties") is True:
        del schema["additionalProperties"]
    if schema.get("type") == "number" and "minimum" in schema:
        schema["minimum"] = float(schema["minimum"])
    if "anyOf" in schema:
        schema["anyOf"].reverse()


def _word_fully(schema: dict[str, Any]) -> None:
    """Add the redundant keywords that the others imply."""
    if "const" in schema:
        schema["enum"] = [schema["const"]]
    if "enum" in schema and all(isinstance(choice, str) for choice in schema["enum"]):
        schema["type"] = "string"
    if schema.get("type") == "array":
        schema.setdefault("items", {})
    if schema.get("type") == "object":
        schema.setdefault("additionalProperties", True)


WORDINGS: dict[str, Callable[[dict[str, Any]], None]] = {
    "installed": lambda schema: None,
    "terse": _word_tersely,
    "full": _word_fully,
}


@contextmanager
def worded(model: Any, wording: str) -> Iterator[None]:
    """Have the model's library describe it as another version of that library might."""

    def reword(part: Any) -> Any:
        if isinstance(part, list):
            return [reword(each) for each in part]
        if isinstance(part, dict):
            part = {keyword: reword(each) for keyword, each in part.items()}
            WORDINGS[wording](part)
        return part

    owner, name = (msgspec.json, "schema") if issubclass(model, msgspec.Struct) else (model, "model_json_schema")
    describe = getattr(owner, name)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, lambda *arguments: reword(describe(*arguments)))
        yield
