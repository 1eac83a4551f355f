"""Schema registration that lets several releases of an application run side by side.

The state machine compares documents literally, and requires a field for every key that is set. Before proposing a
schema, the node therefore decides whether it is really new. If the new type drops a field whose key is still set, the
node copies that field from the previous schema.

If the new type changes a field while members run other releases of the product, the node also keeps the field's former
rules, under the names of those releases. A new value must then fit both (`check_former_rules`).
"""

# Only the functions that run in the node use these, so workers do not load them.
__lazy_modules__ = ["raftcluster.config.machine", "raftcluster.config.schema"]

import re
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Final

from raftcluster.codec import Value
from raftcluster.config import limits
from raftcluster.config.machine import NAME, read_schema
from raftcluster.config.results import Schema
from raftcluster.config.rules import InvalidValue, canonical, check_key, override, pack_value, shared_key
from raftcluster.config.schema import Validation, check_document, check_setting
from raftcluster.errors import Rejected, Unavailable
from raftcluster.internal.error_classes import NOT_ENABLED, try_again
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.retries.request_ids import outside_once

NEW_NAME_REMEDY: Final = (
    "if the field's type has changed, give the field a new name, so that hosts on the earlier version keep their "
    "value; otherwise correct or delete the value"
)
CONFIRM_SECONDS: Final = 2.0
"""Timeout for the linearizable read that checks whether the cluster's type really is newer than this process's."""
_TITLE: Final = "version {} of the type"
_VERSION_TITLE: Final = re.compile(_TITLE.format(r"(\d{1,10})"), re.ASCII)
"""Pattern of a schema title that records the application's version of the type.

Such a title is added if that version differs from the stored version number. See `_successor`.
"""
_DECIMAL_PATTERN: Final = "^(?!^[-+.]*$)"
"""Start of the pattern with which some versions of pydantic describe a `Decimal`."""
_DROPPED: Final = "only an earlier version has this field"
"""Value of the `deprecated` keyword in a field that was kept for the application's previous release."""
_ANNOTATION_KEYWORDS: Final = ("title", "description", "default", "examples", "deprecated")
"""Annotation keywords, which do not affect validation."""
_OMITTED_KEYWORDS: Final = ("uniqueItems", "writeOnly", "readOnly")
"""JSON Schema keywords that the nodes neither support nor need.

For example, `uniqueItems` is unnecessary because loading a list into a set drops the duplicates.
"""

type Products = Callable[[], Mapping[str, str]]
"""Returns the product that each member runs, with its version, by the member's name."""

log = get_logger("raftcluster.config")


def register_schema(host: Host, products: Products, prefix: str, document: Value, version: int, deadline: float) -> int:
    """Propose the schema, unless the cluster already has it or a newer one. Return the version in effect."""
    check_key(prefix)
    if type(version) is not int or not 0 < version < 2**31:
        raise Rejected(f"{version!r:.40} is not a valid schema version", subject=prefix, remedy="use 1, 2, 3, ...")
    pack_value(document, limits.CONFIG_INLINE_BYTES)
    document = to_supported(document)  # A caller other than `register` may not have done this.
    check_document(document, patterns=True)
    end = time.monotonic() + deadline
    kept: dict[str, Value] = {}
    known = _read_known(host, prefix)
    if known is not None and version_of(known) > version:
        # The newer type may have been unregistered while this node was down. Without a quorum, start anyway.
        with suppress(Unavailable):
            known = _read_known(host, prefix, "linearizable", min(deadline / 2, CONFIRM_SECONDS))
    while known is None or not is_covered_by(known, document, version):
        running = products()
        fields = _with_former_rules(document["properties"], known, {*running.values()} - {running.get(host.name, "")})
        proposed = _successor(known, prefix, version, {**document, "properties": fields | kept})
        if not _is_value(proposed.document, limits.CONFIG_INLINE_BYTES):  # The former rules must not block the upgrade.
            proposed = _successor(known, prefix, version, {**document, "properties": document["properties"] | kept})
        before = known
        try:
            if _propose(host, proposed, end):
                _warn_of_dropped_fields(proposed)
                return version
            known = _read_known(host, prefix)
        except Rejected as error:
            # The node has applied the log up to the rejection, so it now has any schema that it lacked before.
            known = _read_known(host, prefix)
            if error.code != InvalidValue.code or known is None:
                raise
            if known != before:
                continue
            name = shared_key(error.subject).removeprefix(f"{prefix}/")
            former = known.document["properties"].get(name)
            if version_of(known) == version or former is None:
                raise
            if name in proposed.document["properties"]:
                raise InvalidValue(error.message, subject=error.subject, remedy=NEW_NAME_REMEDY) from error
            # Only the rejection reliably shows that a dropped field is set, since keys can change concurrently.
            kept[name] = {**former, "deprecated": _DROPPED}
    return version_of(known)


def _with_former_rules(fields: Mapping[str, Value], known: Schema | None, others: Collection[str]) -> dict[str, Value]:
    """Return the new `fields`, each with the rules of the `others` among the product's releases, where they differ."""
    annotated = dict(fields)
    for name, present in (known.document["properties"] if known else {}).items():
        if name in fields:
            former = {each: _rewrite(_former_rules(present).get(each, present), _rules) for each in sorted(others)}
            if differing := {each: rules for each, rules in former.items() if rules != _rewrite(fields[name], _rules)}:
                annotated[name] = {**fields[name], "deprecated": differing}
    return annotated


def _former_rules(field: Value) -> Mapping[str, Value]:
    """Return a field's rules in earlier releases, by product. They use a keyword that the state machine ignores."""
    return former if isinstance(former := field.get("deprecated"), dict) else {}


def check_former_rules(schema: Schema, key: str, value: Value, products: Products) -> None:
    """Raise `TryAgain` if a member still runs a release whose type cannot read `value`, which `schema` accepts."""
    name = shared_key(key).removeprefix(f"{schema.prefix}/")
    former = _former_rules(schema.document["properties"][name])
    # Members that all run one release are not being upgraded, whichever type that release has.
    if not former or len(set((running := products()).values())) < 2:
        return
    problems = {}
    for member, product in sorted(running.items()):
        if product in former and key in (shared_key(key), override(member, shared_key(key))):
            try:
                document = {"properties": {name: former[product]}}
                check_setting(document, schema.prefix, shared_key(key), value, Validation(patterns=True))
            except InvalidValue as error:
                problems[member] = error.message
    if problems:
        text = f"in the release on {', '.join(problems)}, {next(iter(problems.values()))}"
        raise try_again(NOT_ENABLED, text, subject=key, remedy="set this value when all members run the new release")


def unregister_schema(host: Host, prefix: str, deadline: float) -> int:
    """Set the schema's version to 0, so that any registration replaces it. Return its previous version."""
    check_key(prefix)
    end = time.monotonic() + deadline
    known = _read_known(host, prefix, "linearizable", deadline)
    while known is not None:
        # Require no field, so that any key whose value blocks registering the earlier type can be deleted.
        fields = {"properties": known.document["properties"]}
        if version_of(known) == 0 or _propose(host, _successor(known, prefix, 0, fields), end):
            return version_of(known)
        known = _read_known(host, prefix)
    raise Rejected(f"no type is registered for {prefix}", subject=prefix, remedy="see `raftcluster config schema`")


def version_of(schema: Schema) -> int:
    """Return the version under which the application registered the type, or 0 if it was unregistered."""
    match = _VERSION_TITLE.fullmatch(str(schema.document.get("title")))
    return int(match[1]) if match else schema.version


def _successor(known: Schema | None, prefix: str, version: int, document: dict[str, Value]) -> Schema:
    """Return the schema to propose for `version` of a type, given the currently stored schema `known`.

    The state machine accepts only increasing version numbers. Once a type has been unregistered, the stored numbers run
    ahead of the application's versions, and the title holds the real version. For example, after registering 1 and 2,
    unregistering, and registering 1 again, the stored number is 4.
    """
    number = version
    if known is not None:
        # A different type with the same version gets the same number, so that the state machine rejects it.
        number = known.version if version_of(known) == version else max(version, known.version + 1)
    if number != version:
        document = {**document, "title": _TITLE.format(version)}
    return Schema(prefix, number, document)


def to_supported(document: Value) -> Value:
    """Return the document without the keywords and defaults that the nodes cannot or must not store."""
    return _rewrite(document, _supported_keywords)


def _read_known(
    host: Host, prefix: str, consistency: Consistency = "local", deadline: float = CONFIRM_SECONDS
) -> Schema | None:
    schema = host.query(NAME, lambda tables, _: read_schema(tables, prefix), consistency=consistency, deadline=deadline)
    return schema if schema is not None and schema.prefix == prefix else None


def _propose(host: Host, schema: Schema, end: float) -> bool:
    """Propose the schema. Return True if it took effect, False if another process stored a higher number first."""
    with outside_once():
        number = host.propose(NAME, ["schema", *schema], deadline=max(end - time.monotonic(), 0.001))
    return bool(number == schema.version)


def _warn_of_dropped_fields(schema: Schema) -> None:
    dropped = [name for name, field in schema.document["properties"].items() if _is_dropped(field)]
    for name in dropped:
        log.warning(
            "%s/%s is set, but version %d of the type has no such field. If you have renamed the field, set its new "
            "key. Delete the old key when all hosts are upgraded",
            schema.prefix,
            name,
            version_of(schema),
        )


def _is_dropped(field: Value) -> bool:
    return bool(field.get("deprecated") == _DROPPED)


def is_covered_by(known: Schema, document: Value, version: int) -> bool:
    """Return True if the cluster's schema is newer, or has this version and accepts the same values."""
    if version_of(known) != version:
        return version_of(known) > version
    return _rules_by_field(known.document) == _rules_by_field(document)


def _rules_by_field(document: Value) -> dict[str, Value]:
    return {name: _rewrite(field, _rules) for name, field in document["properties"].items() if not _is_dropped(field)}


def _rules(schema: dict[str, Value]) -> dict[str, Value]:
    """Return a schema's validation rules in a normal form that can be compared.

    Different versions of msgspec and pydantic express the same rules differently.
    """
    rules = {keyword: value for keyword, value in schema.items() if keyword not in _ANNOTATION_KEYWORDS}
    if "const" in rules:
        rules["enum"] = [rules.pop("const")]
    if "enum" in rules:
        rules.pop("type", None)
    if "prefixItems" in rules:  # msgspec versions disagree on whether an item with a default counts.
        rules.pop("minItems", None)
    if rules.get("pattern", "").startswith(_DECIMAL_PATTERN):
        del rules["pattern"]
    for keyword, value in list(rules.items()):
        if keyword in ("items", "additionalProperties") and value in (True, {}):
            del rules[keyword]
        elif keyword in ("enum", "required", "anyOf", "oneOf"):
            rules[keyword] = sorted(value, key=canonical)
        elif isinstance(value, float) and value.is_integer() and abs(value) < 2**63:
            rules[keyword] = int(value)
    return rules


def _supported_keywords(schema: dict[str, Value]) -> dict[str, Value]:
    supported = {keyword: value for keyword, value in schema.items() if keyword not in _OMITTED_KEYWORDS}
    # Only newer versions of the libraries list the allowed dict keys. `typed_settings` checks them instead.
    if isinstance(keys := schema.get("propertyNames"), dict) and keys.keys() & {"enum", "const"}:
        del supported["propertyNames"]
    # A secret's default must stay on its host. Other defaults, such as a tuple or infinity, cannot be stored.
    if schema.get("writeOnly") or not _is_value(schema.get("default")):
        supported.pop("default", None)
    return supported


def _is_value(value: Value, most: int = limits.CONFIG_VALUE_BYTES) -> bool:
    try:
        pack_value(value, most)
    except Rejected:
        return False
    return True


def _rewrite(schema: Value, change: Callable[[dict[str, Value]], dict[str, Value]]) -> Value:
    """Apply `change` to a schema and its subschemas, without mistaking a field name for a keyword."""
    if not isinstance(schema, dict):
        return schema
    rewritten = dict(schema)
    for keyword, value in schema.items():
        if keyword == "properties" and isinstance(value, dict):
            rewritten[keyword] = {name: _rewrite(field, change) for name, field in value.items()}
        elif keyword in ("anyOf", "oneOf", "prefixItems") and isinstance(value, list):
            rewritten[keyword] = [_rewrite(part, change) for part in value]
        elif keyword in ("items", "additionalProperties"):
            rewritten[keyword] = _rewrite(value, change)
    return change(rewritten)
