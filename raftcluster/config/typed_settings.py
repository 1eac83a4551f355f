"""Gives settings a type of the embedding program, which is a msgspec struct or a pydantic model.

The type becomes a schema for all nodes: see `schema`. It also validates the changes that this process makes itself,
because only the type knows the rules between its fields.
"""

from __future__ import annotations

import enum
import logging
import sys
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.config import limits
from raftcluster.config.machine import NAME, Schema, read_entry, read_schema, read_schemas
from raftcluster.config.rules import InvalidValue, check_key, override, pack_value, shared_key
from raftcluster.config.schema import Validation, check_document, check_setting
from raftcluster.errors import Rejected
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.request_ids import outside_once
from raftcluster.machine import ReadTables

_REFERENCE: Final = "#/$defs/"
_DESCRIBED: Final = (
    *(None, types.NoneType, bool, int, float, str, bytes, Any),
    *(list, tuple, dict, Sequence, Mapping, ..., typing.Union, types.UnionType),
)
"""A schema says all that there is to say about these parts of an annotation."""

ReadValues = Callable[[str, str | None, Consistency], Mapping[str, Value]]
"""Does what `read_values` does at the node."""

log = logging.getLogger("raftcluster.config")


class TypedSettings:
    """The types that this process has registered. Thread: any."""

    def __init__(
        self,
        register: Callable[[str, Value, int, float], int],
        values: ReadValues,
    ) -> None:
        """The arguments are `register_schema` and `read_values` at the node, which may run in another process."""
        self._register = register
        self._values = values
        self._models: dict[str, type] = {}

    def register(self, prefix: str, model: type, version: int, deadline: float) -> int:
        """See `Config.register`."""
        version = self._register(prefix, document_of(model), version, deadline)
        self._models[prefix] = model
        if parsed := parsed_fields(model):
            log.warning(
                "only this process can check %s, so a wrong text from the command line would make config.load fail; "
                "catch InvalidValue there, or use a str with a pattern",
                ", ".join(f"{prefix}/{name}" for name in parsed),
            )
        return version

    def has_types(self) -> bool:
        """Return True if this process has registered a type."""
        return bool(self._models)

    def load(self, prefix: str, node: str | None, consistency: Consistency = "local") -> Any:
        """See `Config.load`."""
        model = self._models.get(prefix)
        if model is None:
            raise Rejected(f"no type was registered for {prefix}", subject=prefix, remedy="register it first")
        return instance_of(model, prefix, self._values(prefix, node, consistency))

    def check(self, changes: Sequence[Sequence[Value]], read: ReadValues) -> None:
        """Raise `InvalidValue` unless the types accept `changes`. Malformed changes are left to `Config.transact`."""
        touched: dict[tuple[str, str], dict[str, Sequence[Value]]] = {}
        for change in changes:
            match change:
                case ["set", str(key), _] | ["delete", str(key)]:
                    shared = shared_key(key)
                    prefix, _, name = shared.rpartition("/")
                    if prefix in self._models:
                        touched.setdefault((prefix, "" if shared == key else key.split("/")[1]), {})[name] = change
        for (prefix, node), changed in touched.items():
            values = {name: value for name, value in read(prefix, node, "local").items() if name not in changed}
            values |= {name: change[2] for name, change in changed.items() if change[0] == "set"}
            instance_of(self._models[prefix], prefix, values)


def register_schema(host: Host, /, prefix: str, document: Value, version: int, deadline: float) -> int:
    """Propose the schema unless the cluster has it, or a newer one; the version in force."""
    check_key(prefix)
    if type(version) is not int or not 0 < version < 2**31:
        raise Rejected(f"{version!r:.40} is no version of a schema", subject=prefix, remedy="1, 2, 3, ...")
    pack_value(document, limits.CONFIG_INLINE_BYTES)
    check_document(document, patterns=True)
    known = {each.prefix: each for each in host.query(NAME, lambda tables, _: read_schemas(tables))}.get(prefix)
    if known is None or known.version < version or (known.version == version and known.document != document):
        with outside_once():
            return int(host.propose(NAME, ["schema", prefix, version, document], deadline=deadline))
    return known.version


def check_schemas(host: Host, changes: Sequence[Sequence[Value]]) -> None:
    """Raise `InvalidValue` unless the cluster's schemas accept `changes`."""

    def read(tables: ReadTables, now: int) -> list[Schema | None]:
        return [read_schema(tables, str(change[1])) for change in changes]

    validation = Validation(patterns=True)
    for change, schema in zip(changes, host.query(NAME, read), strict=True):
        if schema is not None and change[0] == "set":
            check_setting(schema.document, schema.prefix, shared_key(str(change[1])), change[2], validation)


def read_values(host: Host, /, prefix: str, node: str | None, consistency: Consistency) -> dict[str, Value]:
    """The values below `prefix` by name: those that apply on `node`, with None on this one, with "" the cluster's."""
    node = host.name if node is None else node

    def read(tables: ReadTables, now: int) -> dict[str, Value]:
        schema = read_schema(tables, prefix)
        found = {}
        for name in () if schema is None else schema.document["properties"]:
            key = f"{prefix}/{name}"
            entry = (read_entry(tables, override(node, key)) if node else None) or read_entry(tables, key)
            if entry is not None:
                found[name] = entry.value
        return found

    return host.query(NAME, read, consistency=consistency)


def document_of(model: type) -> dict[str, Value]:
    """Return the schema document of a msgspec struct or a pydantic model.

    Raises `InvalidValue` if the type is neither, or if it is recursive.
    """
    try:
        if _inherits(model, "msgspec", "Struct"):
            import msgspec

            schema = msgspec.json.schema(model)
        elif _inherits(model, "pydantic", "BaseModel"):
            schema = model.model_json_schema()  # type: ignore[attr-defined]
        else:
            raise InvalidValue(f"{model!r:.80} is no msgspec struct and no pydantic model", subject="schema")
    except (NameError, TypeError, ValueError, RuntimeError) as error:  # a field's type has no schema, or is not defined
        raise InvalidValue(
            f"{model!r:.80} has no schema: {' '.join(str(error).split())[:300]}", subject="schema"
        ) from error
    whole = _resolve(schema, schema.get("$defs", {}), ())
    kept = {name: whole[name] for name in ("title", "description") if name in whole}
    return {**kept, "properties": whole.get("properties", {})}


def parsed_fields(model: Any) -> list[str]:
    """Return the fields that have a type such as `date`, of which a schema knows only that it is a text."""
    if _inherits(model, "pydantic", "BaseModel"):
        annotations = {name: field.annotation for name, field in model.model_fields.items()}
    else:
        annotations = {field.name: field.type for field in sys.modules["msgspec"].structs.fields(model)}
    return [name for name, annotation in annotations.items() if _is_parsed(annotation)]


def _is_parsed(annotation: Any) -> bool:
    kind = typing.get_origin(annotation) or annotation
    arguments = typing.get_args(annotation)
    if kind is typing.Annotated:
        return _is_parsed(arguments[0])
    if kind is typing.Literal or isinstance(kind, enum.EnumType):
        return False
    if _inherits(kind, "pydantic", "BaseModel") or _inherits(kind, "msgspec", "Struct"):
        return bool(parsed_fields(kind))
    return kind not in _DESCRIBED or any(map(_is_parsed, arguments))


def instance_of(model: type, prefix: str, values: Mapping[str, Value]) -> Any:
    """A `model` with these values by name, and its defaults. Raises `InvalidValue` with the model's own message."""
    try:
        if _inherits(model, "msgspec", "Struct"):
            import msgspec

            return msgspec.convert(dict(values), model)
        return model.model_validate(dict(values))  # type: ignore[attr-defined]
    except ValueError as error:  # the base of both libraries' ValidationError
        problem = " ".join(str(error).split())[:500]
    raise InvalidValue(f"{prefix}: {problem}", subject=prefix)


def _inherits(model: object, library: str, base: str) -> bool:
    """True for a subclass of the library's class `base`. The library was imported, if the program has such a class."""
    module = sys.modules.get(library)
    return module is not None and isinstance(model, type) and issubclass(model, getattr(module, base))


def _resolve(schema: Any, definitions: Mapping[str, Any], above: tuple[str, ...]) -> Any:
    """`schema` without references, and with the type `bytes`, which JSON has as text."""
    if isinstance(schema, list):
        return [_resolve(each, definitions, above) for each in schema]
    if not isinstance(schema, dict):
        return schema
    reference = schema.get("$ref")
    if isinstance(reference, str):
        name = reference.removeprefix(_REFERENCE)
        if name in above:
            raise InvalidValue(f"{name} contains itself: a schema cannot", subject="schema")
        beside = {keyword: each for keyword, each in schema.items() if keyword in ("description", "default", "title")}
        return {**_resolve(definitions[name], definitions, (*above, name)), **_resolve(beside, definitions, above)}
    if schema.get("contentEncoding") == "base64" or schema.get("format") == "binary":
        return {"type": "bytes"}
    left = {keyword: each for keyword, each in schema.items() if keyword not in ("$defs", "discriminator")}
    return {keyword: _resolve(each, definitions, above) for keyword, each in left.items()}
