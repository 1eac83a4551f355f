"""Typed settings, described by one of the application's dataclasses, msgspec structs or pydantic models.

The type is converted to a schema that all nodes enforce: see `schema`. The type itself also validates the changes made
by this process, because only it knows the constraints between its fields.
"""

# A node needs `registration` only for a schema. Only the node uses the others, so workers do not load them.
__lazy_modules__ = [
    "raftcluster.config.machine",
    "raftcluster.config.paging",
    "raftcluster.config.registration",
    "raftcluster.config.schema",
]

import dataclasses
import enum
import re
import sys
import time
import types
import typing
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import deepcopy
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, Protocol, overload

from raftcluster.codec import Value
from raftcluster.config.machine import NAME, SCHEMAS, VALUES, read_schema
from raftcluster.config.paging import PageBudget
from raftcluster.config.prefix_copy import PrefixCopy, read_update
from raftcluster.config.registration import NEW_NAME_REMEDY, to_supported
from raftcluster.config.results import Schema
from raftcluster.config.rules import InvalidValue, override, shared_key
from raftcluster.config.schema import Validation, check_setting
from raftcluster.config.usable_values import Version, usable_values
from raftcluster.errors import OutcomeUnknown, Refusal, Rejected, Unavailable
from raftcluster.internal.annotations import FROZEN_DICT, Namespace
from raftcluster.internal.error_classes import is_other_type, with_code
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.limits import CALL_SECONDS
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.retries.cluster_binding import ClusterBinding
from raftcluster.internal.retries.request_ids import outside_once
from raftcluster.internal.waiting import steps
from raftcluster.internal.waiting.cursors import FellBehind
from raftcluster.internal.waiting.deadlines import Deadline
from raftcluster.machine import ReadTables

_REFERENCE: Final = "#/$defs/"
REPORT_SECONDS: Final = 5.0
"""While the stored values do not fit, `load` searches their history and renews the alarm at most this often."""

_KEYS_TITLE: Final = "a dict whose keys match "
"""Prefix of a schema title that carries the pattern for a dict's keys.

The title is used for this because all releases store titles, and the state machine ignores them.
"""
_INTEGER_PATTERN: Final = "0|-?[1-9][0-9]{0,18}"
_PYDANTIC_INTEGER_PATTERN: Final = "[-+]?[0-9]+"
"""Pattern for integer dict keys in a pydantic model. Unlike msgspec, pydantic accepts leading zeros and any length."""
_RAISE_VERSION: Final = "if the program's type allows this now, register it with a higher version"

ReadValues = Callable[[str, str | None, Consistency], Mapping[str, Value]]
"""A function that runs `read_values` on the node."""

_CLUSTER: Final = ""
"""Placeholder node name for the cluster-wide values."""
_Layers = dict[str, dict[str, Value]]
"""The values below one prefix, by node name and then by field.

A node's name maps to that node's overrides, and `_CLUSTER` maps to the cluster-wide values.
"""

log = get_logger("raftcluster.config")


class AsyncLoad(Protocol):
    """The overloads of `aload`, which `to_async` cannot pass on to type checkers."""

    @overload
    async def __call__[Model](
        self,
        prefix: str,
        model: type[Model],
        *,
        version: int = 1,
        node: str | None = None,
        consistency: Consistency = "local",
    ) -> Model: ...
    @overload
    async def __call__(
        self, prefix: str, model: None = None, *, node: str | None = None, consistency: Consistency = "local"
    ) -> Any: ...


class _Registration(NamedTuple):
    """A type that this process has registered, and the cluster in which it did so."""

    model: type
    version: int
    binding: ClusterBinding


class _Substitute(NamedTuple):
    """The values that `load` uses in place of stored ones that do not fit."""

    model: type
    stored: Mapping[str, Value]
    usable: dict[str, Value] | None
    until: float


class TypedSettings:
    """The settings types that this process has registered. Thread-safe."""

    def __init__(
        self,
        register: Callable[[str, Value, int, float], int],
        values: Callable[..., Mapping[str, Value]],
        history: Callable[[str], Sequence[Version]],
        node_name: Callable[[], str],
        report: Callable[[str, str], None],
    ) -> None:
        """Create an empty registry.

        `register` runs `register_schema` on the node, and `values` runs `read_values` there. In a worker, both are
        remote calls. `history` returns the kept versions of a key. `report(source, problem)` raises the node's alarm,
        or ends it if `problem` is empty.
        """
        self._register = register
        self._values = values
        self._history = history
        self._node_name = node_name
        self._report = report
        self._registrations: dict[str, _Registration] = {}
        # By prefix and node, while their stored values do not fit.
        self._substitutes: dict[tuple[str, str | None], _Substitute] = {}

    def register(self, prefix: str, model: type, version: int, deadline: float) -> int:
        """Register `model` as the type of the keys below `prefix`. See `Config.register`."""
        registration = _Registration(model, version, ClusterBinding())
        document = document_of(model)
        with registration.binding.active():
            version = self._register(prefix, document, version, deadline)
        self._registrations[prefix] = registration
        return version

    def has_types(self) -> bool:
        """Return True if this process has registered a type."""
        return bool(self._registrations)

    def has_type(self, prefix: str) -> bool:
        """Return True if this process has registered a type for this prefix."""
        return prefix in self._registrations

    def applies_to(self, key: str) -> bool:
        """Return True if this process has registered a type that has this key or override as a field."""
        return _split_key(key).prefix in self._registrations

    def load(
        self,
        prefix: str,
        model: type | None,
        version: int,
        node: str | None,
        consistency: Consistency,
        deadline: Deadline,
    ) -> Any:
        """Return the values below `prefix` as an instance of their type. See `Config.load`.

        If `model` has to be registered first, the registration and the read share `deadline`.
        """
        read = self._values
        if model is not None and prefix not in self._registrations:
            # Threads that get here together each register the type. That is idempotent, and a lock would make one
            # thread wait for another's deadline, and could stay locked in a forked child.
            with _as_refusal():
                self._register_implicitly(prefix, model, version, deadline.seconds)
            read = partial(read, deadline=deadline.left())
        if prefix not in self._registrations:
            remedy = "pass the type to load, or register it first"
            raise Rejected(f"no type was registered for {prefix}", subject=prefix, remedy=remedy)
        registered = self._registrations[prefix].model
        if model is not None and model is not registered:
            raise Rejected(
                f"this process has registered {registered!r:.80} for {prefix}, and not {model!r:.80}",
                subject=prefix,
                remedy="use one class for a prefix, or call config.register to replace it",
            )
        with _as_refusal():
            stored = self._where_registered(prefix, partial(read, prefix, node, consistency), deadline)
        try:
            settings = instance_of(registered, prefix, stored)
        except InvalidValue as error:
            usable = self._substitute(registered, prefix, node, stored, error.message)
            if usable is None:
                raise with_code(Refusal, error.code, error.message, subject=prefix, remedy=NEW_NAME_REMEDY) from None
            return instance_of(registered, prefix, deepcopy(usable))  # The caller may change its instance.
        if self._substitutes.pop((prefix, node), None) is not None:
            self._report(f"load {prefix} {node}", "")
        return settings

    def _where_registered[T](self, prefix: str, read: Callable[[], T], deadline: Deadline) -> T:
        """Return the result of `read`. If the node has changed its cluster, first register the type in the new one."""
        while True:
            model, version, binding = self._registrations[prefix]
            with suppress(FellBehind), binding.active():
                return read()
            with outside_once():  # A repetition of the enclosing block would not register again.
                self._register_implicitly(prefix, model, version, deadline.left())

    def _substitute(
        self, model: type, prefix: str, node: str | None, stored: Mapping[str, Value], problem: str
    ) -> dict[str, Value] | None:
        """Report the `problem` of the `stored` values, and return those to use instead, or None if there are none."""
        known = self._substitutes.get((prefix, node))
        if known is not None and known.model is model and known.stored == stored and time.monotonic() < known.until:
            return known.usable
        layers = {False: prefix}
        if node != _CLUSTER:
            layers[True] = override(node or self._node_name(), prefix)
        names = {*stored, *document_of(model).get("properties", ())}
        histories = {
            (is_override, name): self._history(f"{start}/{name}")
            for is_override, start in layers.items()
            for name in names
        }
        usable = usable_values(histories, partial(_fits, model, prefix))
        if usable is not None:
            problem = f"{problem}, so config.load uses earlier values"
            if known is None or known.stored != stored:
                log.warning("%s", problem)
        self._report(f"load {prefix} {node}", problem)
        self._substitutes[prefix, node] = _Substitute(model, stored, usable, time.monotonic() + REPORT_SECONDS)
        return usable

    def _register_implicitly(self, prefix: str, model: type, version: int, deadline: float) -> None:
        """Register `model`, and raise errors that make sense to a caller who did not ask for that."""
        try:
            self.register(prefix, model, version, deadline)
        except OutcomeUnknown as error:  # The next `load` registers again, so the outcome does not matter.
            raise Unavailable(error.message, subject=prefix, remedy="try again") from error
        except Rejected as error:
            if not is_other_type(error):
                raise
            raise InvalidValue(
                f"the fields of {model.__name__} differ from those that the cluster has "
                f"for version {version} of {prefix}",
                subject=prefix,
                remedy=f'raise the version: config.load("{prefix}", {model.__name__}, version={version + 1})',
            ) from error

    def check(
        self,
        changes: Sequence[Sequence[Value]],
        read: ReadValues,
        read_overrides: Callable[[], Sequence[str]],
        is_member: Callable[[str], bool],
        deadline: Deadline,
    ) -> None:
        """Raise `InvalidValue` unless the types accept `changes`. Malformed changes are left to `Config.transact`.

        `read_overrides` waits until the node has caught up with the cluster, and returns the keys of all overrides.
        `is_member` returns whether the node with a given name is a member. `deadline` is for registering a type again.
        """
        touched: dict[str, list[Sequence[Value]]] = {}
        for change in changes:
            match change:
                case ["set", str(key), _] | ["delete", str(key)]:
                    prefix = _split_key(key).prefix
                    if prefix in self._registrations:
                        touched.setdefault(prefix, []).append(change)
        if touched:
            overrides = [_split_key(key) for key in read_overrides()]
            for prefix, changed in touched.items():
                read_layers = partial(_read_layers, prefix, overrides, read)
                before = self._where_registered(prefix, read_layers, deadline)
                _check_on_all_nodes(self._registrations[prefix].model, prefix, changed, before, is_member)


@contextmanager
def _as_refusal() -> Iterator[None]:
    """Raise a misfit of a type and the cluster as a `Refusal`: the work that needs the settings is not at fault."""
    try:
        yield
    except InvalidValue as error:
        raise with_code(Refusal, error.code, error.message, subject=error.subject, remedy=error.remedy) from error


class _KeyParts(NamedTuple):
    """The parts of a setting's key."""

    node: str
    """The node that the override is for, or `_CLUSTER` if the key is not an override."""
    prefix: str
    name: str


def _split_key(key: str) -> _KeyParts:
    shared = shared_key(key)
    prefix, _, name = shared.rpartition("/")
    return _KeyParts(_CLUSTER if shared == key else key.split("/")[1], prefix, name)


def _read_layers(prefix: str, overrides: Sequence[_KeyParts], read: ReadValues) -> _Layers:
    layers = {_CLUSTER: dict(read(prefix, _CLUSTER, "local"))}
    for node in {place.node for place in overrides if place.prefix == prefix}:
        values = read(prefix, node, "local")
        layers[node] = {name: value for name, value in values.items() if _KeyParts(node, prefix, name) in overrides}
    return layers


def _check_on_all_nodes(
    model: type, prefix: str, changes: Sequence[Sequence[Value]], before: _Layers, is_member: Callable[[str], bool]
) -> None:
    """Raise `InvalidValue` if the changes would leave the cluster or a node with values that `model` rejects.

    A node that is not a member counts only if the changes set one of its overrides. Values that were already invalid
    are tolerated on a node whose overrides the changes do not touch.
    """
    after = {node: dict(values) for node, values in before.items()}
    addressed = set()
    given_values = {_CLUSTER}
    for change in changes:
        node, _, name = _split_key(change[1])
        addressed.add(node)
        values = after.setdefault(node, {})
        if change[0] == "set":
            values[name] = change[2]
            given_values.add(node)
        else:
            values.pop(name, None)

    def problem_on(node: str, layers: _Layers) -> str:
        try:
            instance_of(model, prefix, layers[_CLUSTER] | layers[node])
        except InvalidValue as error:
            return error.message
        return ""

    for node in sorted(addressed):
        # A host's overrides may be set before it joins, and deleted one by one after it has left.
        if (problem := problem_on(node, after)) and (node in given_values or is_member(node)):
            raise InvalidValue(problem, subject=prefix)
    for node in sorted(after.keys() - addressed):
        # A node whose values are already invalid must not block changes for all other nodes.
        if (problem := problem_on(node, after)) and not problem_on(node, before):
            problem = f"{problem}, with the overrides of {node}"
            remedy = f"change or delete the keys below {override(node, prefix)}/"
            if is_member(node):
                raise InvalidValue(problem, subject=prefix, remedy=f"{remedy} first, or in the same transaction")
            log.warning("%s, which is not a member; %s before it joins", problem, remedy)


def check_schemas(
    schemas: Sequence[Schema | None], changes: Sequence[Sequence[Value]], has_type: Callable[[str], bool]
) -> None:
    """Raise `InvalidValue` unless each change is accepted by its schema from `read_schemas_of`.

    If this process has a type for a prefix (`has_type`), dict keys are left to that type, which may allow more than the
    schema.
    """
    validation = Validation(patterns=True)
    for change, schema in zip(changes, schemas, strict=True):
        if schema is not None and change[0] == "set":
            check_setting(schema.document, schema.prefix, shared_key(str(change[1])), change[2], validation)
            if not has_type(schema.prefix):
                _check_keys(schema, shared_key(str(change[1])), change[2])


@steps.stepwise
async def read_schemas_of(host: Host, keys: Sequence[str]) -> list[Schema | None]:
    """Return the schema that applies to each key, reading them in pages."""
    found: list[Schema | None] = []

    def read(tables: ReadTables, now: int) -> list[Schema | None]:
        page: list[Schema | None] = []
        budget = PageBudget()
        schema = None
        for key in keys[len(found) :]:
            # Schemas are never nested, so the previous key's schema applies to everything below its prefix.
            if schema is None or not shared_key(key).startswith(f"{schema.prefix}/"):
                schema = read_schema(tables, key)
                row = tables.get(SCHEMAS, schema.prefix.encode()) if schema else None
                budget.spend(0, unpacked=len(key) + len(row or b""))
            page.append(schema)
            if budget.is_spent:
                break
        return page

    while len(found) < len(keys):
        found += await steps.look_up(host, NAME, read)
    return found


def _check_keys(schema: Schema, key: str, value: Value) -> None:
    title = str(schema.document["properties"][_split_key(key).name].get("title"))
    if title.startswith(_KEYS_TITLE) and isinstance(value, dict):
        for name in value:
            if not re.fullmatch(title.removeprefix(_KEYS_TITLE), name):
                raise InvalidValue(f"{key} takes {title}, not the key {name!a:.60}", subject=key, remedy=_RAISE_VERSION)


def check_required(
    host: Host,
    changes: Sequence[Sequence[Value]],
    has_type: Callable[[str], bool],
    is_member: Callable[[str], bool],
    deadline: float,
) -> None:
    """Raise `InvalidValue` if `changes` would leave the cluster or a member without a value for a required field.

    If this process has a type for a prefix (`has_type`), that type decides instead, since the field may have gained a
    default.
    """
    keys = (str(change[1]) for change in changes if change[0] == "delete")
    deleted = [key for key in keys if not has_type(_split_key(key).prefix)]
    given = {change[1] for change in changes if change[0] == "set"}

    def is_last_value(tables: ReadTables, key: str) -> bool:
        shared = shared_key(key)
        has_fallback = shared != key and (shared in given or tables.get(VALUES, shared.encode()) is not None)
        return not has_fallback and tables.get(VALUES, key.encode()) is not None

    def read_needed() -> list[str]:
        required = [
            key
            for key, schema in zip(deleted, read_schemas_of(host, deleted), strict=True)
            if schema is not None and _split_key(key).name in schema.document.get("required", ())
        ]
        if not required:
            return []
        return host.query(NAME, lambda tables, _: [key for key in required if is_last_value(tables, key)])

    if read_needed():
        host.query(NAME, lambda tables, _: None, consistency="linearizable", deadline=deadline)
        for key in read_needed():
            node = _split_key(key).node
            if node == _CLUSTER or is_member(node):
                raise InvalidValue(
                    f"{key} cannot be deleted, because the field has no default",
                    subject=key,
                    remedy=f"give {shared_key(key)} another value instead; {_RAISE_VERSION}",
                )


def read_values(
    host: Host, /, prefix: str, node: str | None, consistency: Consistency, deadline: float = CALL_SECONDS
) -> dict[str, Value]:
    """Return the values below `prefix` that are in effect on `node`, by field name.

    For `node`, None means this node, and "" the cluster's values without any overrides.
    """
    schema = host.query(NAME, lambda tables, _: read_schema(tables, prefix), consistency=consistency, deadline=deadline)
    if schema is None:
        return {}
    # The state machine accepts no other keys below the prefix than the schema's fields.
    copy = PrefixCopy()
    copy.merge(read_update(host, f"{prefix}/", host.name if node is None else node))
    return {key.removeprefix(f"{prefix}/"): value for key, value in copy.values().items()}


def document_of(model: type) -> dict[str, Value]:
    """Return the schema document of a dataclass, a msgspec struct or a pydantic model.

    Raises `InvalidValue` if the type is none of these, or if it is recursive.
    """
    try:
        if _is_for_msgspec(model):
            import msgspec

            schema = msgspec.json.schema(model)
        elif _inherits(model, "pydantic", "BaseModel"):
            schema = model.model_json_schema()  # type: ignore[attr-defined]
        else:
            raise InvalidValue(f"{model!r:.80} is no dataclass, msgspec struct or pydantic model", subject="schema")
    except ModuleNotFoundError as error:
        remedy = "install it; the extra raftcluster[schema] has msgspec"
        raise InvalidValue(f"{model!r:.80} needs {error.name}", subject="schema", remedy=remedy) from error
    except (NameError, TypeError, ValueError, RuntimeError) as error:  # a field's type is undefined or has no schema
        raise InvalidValue(
            f"{model!r:.80} has no schema: {' '.join(str(error).split())[:300]}", subject="schema"
        ) from error
    whole = _resolve(schema, schema.get("$defs", {}), ())
    kept = {name: whole[name] for name in ("title", "description", "required") if whole.get(name)}
    is_pydantic = _inherits(model, "pydantic", "BaseModel")
    if is_pydantic and _may_fill_in_fields(model):
        kept.pop("required", None)
    fields = whole.get("properties", {})
    for name, annotation in _annotations(model).items():
        if name in fields and (key_pattern := _key_pattern(annotation, Namespace().body_of(model))):
            is_lenient = is_pydantic and key_pattern == _INTEGER_PATTERN
            fields[name]["title"] = _KEYS_TITLE + (_PYDANTIC_INTEGER_PATTERN if is_lenient else key_pattern)
    return dict(to_supported({**kept, "properties": fields}))


def _is_for_msgspec(model: object) -> bool:
    """Return whether msgspec describes and builds this type."""
    return _inherits(model, "msgspec", "Struct") or (isinstance(model, type) and dataclasses.is_dataclass(model))


def _may_fill_in_fields(model: Any) -> bool:
    """Return whether a pydantic model has a validator that runs before its fields are checked."""
    return any(each.info.mode != "after" for each in model.__pydantic_decorators__.model_validators.values())


def _key_pattern(annotation: Any, namespace: Namespace) -> str | None:
    """Return the pattern for the keys of a dict annotation, if they are integers, or the strings of an enum or literal.

    The schemas from msgspec and pydantic allow any string for such keys. The dict may be optional. For any other
    annotation, and for an enum that defines `_missing_`, return None.
    """
    try:
        annotation, namespace, _ = namespace.resolve(annotation)
        kind = typing.get_origin(annotation)
        arguments = [each for each in typing.get_args(annotation) if each is not types.NoneType]
        if kind is typing.Union and len(arguments) == 1:
            return _key_pattern(arguments[0], namespace)
        if kind not in (dict, FROZEN_DICT, Mapping) or len(arguments) != 2:
            return None
        keys, _, constraints = namespace.resolve(arguments[0])
    except NameError:  # pydantic also finds the local names of the function that defines the model.
        return None
    if constraints:  # A validator may accept other keys.
        return None
    if keys is int:
        return _INTEGER_PATTERN
    if isinstance(keys, type) and issubclass(keys, enum.Enum):
        if any("_missing_" in vars(each) for each in keys.__mro__ if each.__module__ != "enum"):
            return None  # The enum accepts additional spellings.
        choices = [each.value for each in keys]
    elif typing.get_origin(keys) is typing.Literal:
        choices = list(typing.get_args(keys))
    else:
        return None
    if not all(type(choice) is str for choice in choices):
        return None
    return "|".join(map(re.escape, choices))


def _annotations(model: Any) -> dict[str, Any]:
    """Return the annotations of the model's fields, keyed by their names in the configuration."""
    if _inherits(model, "pydantic", "BaseModel"):
        return {field.alias or name: field.annotation for name, field in model.model_fields.items()}
    if dataclasses.is_dataclass(model):
        return {field.name: field.type for field in dataclasses.fields(model)}
    return {field.encode_name: field.type for field in sys.modules["msgspec"].structs.fields(model)}


def _fits(model: type, prefix: str, values: Mapping[str, Value]) -> bool:
    try:
        instance_of(model, prefix, deepcopy(values))  # A validator may change its input.
    except InvalidValue:
        return False
    return True


def instance_of(model: Any, prefix: str, values: Mapping[str, Value]) -> Any:
    """Build an instance of `model` from `values`, using defaults for the missing fields.

    Raises `InvalidValue` with the model's own message if validation fails.
    """
    if (names := _allowed_names(model)) is not None:  # The other values belong to another version of the type.
        values = {name: value for name, value in values.items() if name in names}
    try:
        if _is_for_msgspec(model):
            import msgspec

            return msgspec.convert(dict(values), model, str_keys=True)
        # The schema has checked the types. A strict model would reject a list for a set, or a string for a secret.
        return model.model_validate(dict(values), strict=False)
    except ValueError as error:  # The base of both libraries' errors.
        problem = " ".join(_describe(error).split())[:500]
    raise InvalidValue(f"{prefix}: {problem}", subject=prefix)


@lru_cache
def _allowed_names(model: Any) -> frozenset[str] | None:
    """Return the field names if the model forbids extra fields, and otherwise None."""
    if _inherits(model, "msgspec", "Struct"):
        forbids_others = model.__struct_config__.forbid_unknown_fields
    else:
        forbids_others = getattr(model, "model_config", {}).get("extra") == "forbid"
    return frozenset(document_of(model)["properties"]) if forbids_others else None


def _describe(error: Any) -> str:
    """Return the message for a validation error.

    For pydantic, the message is rebuilt, because the original quotes the values, which may be secret.
    """
    if not _inherits(type(error), "pydantic", "ValidationError"):
        return str(error)
    return "; ".join(f"{'.'.join(map(str, problem['loc']))} {problem['msg']}" for problem in error.errors())


def _inherits(model: object, library: str, base: str) -> bool:
    """Return whether `model` is a subclass of the class `base` in `library`.

    The library is not imported here: if the application has such a class, it has already imported it.
    """
    module = sys.modules.get(library)
    return module is not None and isinstance(model, type) and issubclass(model, getattr(module, base))


def _resolve(schema: Any, definitions: Mapping[str, Any], above: tuple[str, ...]) -> Any:
    """Return `schema` with its references inlined, and with JSON's binary strings replaced by the type `bytes`."""
    if isinstance(schema, list):
        return [_resolve(each, definitions, above) for each in schema]
    if not isinstance(schema, dict):
        return schema
    reference = schema.get("$ref")
    if isinstance(reference, str):
        name = reference.removeprefix(_REFERENCE)
        if name in above:
            raise InvalidValue(f"{name} contains itself, which a schema cannot describe", subject="schema")
        beside = {keyword: each for keyword, each in schema.items() if keyword in ("description", "default", "title")}
        return {**_resolve(definitions[name], definitions, (*above, name)), **_resolve(beside, definitions, above)}
    if schema.get("contentEncoding") == "base64" or schema.get("format") == "binary":
        return {"type": "bytes"}
    left = {keyword: each for keyword, each in schema.items() if keyword not in ("$defs", "discriminator")}
    return {keyword: _resolve(each, definitions, above) for keyword, each in left.items()}
