"""Registers the schema of a type so that the releases of a program can run side by side.

The state machine compares documents literally, and wants a field for each key that is set. So the node decides before
its proposal whether a schema is new, and adds the fields that only the program's former release has.
"""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftcluster.codec import Value
from raftcluster.config import limits
from raftcluster.config.machine import NAME, Schema, read_schema
from raftcluster.config.rules import InvalidValue, canonical, check_key, pack_value, shared_key
from raftcluster.config.schema import check_document
from raftcluster.errors import Rejected, Unavailable
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.request_ids import outside_once

NEW_NAME_REMEDY: Final = (
    "if the field's type has changed, give the field a new name, so that hosts of the former version keep their value; "
    "otherwise correct or delete the value"
)
CONFIRM_SECONDS: Final = 2.0
"""A program whose type is older than the cluster's waits this long for a quorum to confirm that."""
_VERSION_TITLE: Final = re.compile(r"version (\d{1,10}) of the type", re.ASCII)
"""A document has this title if the number under which it is stored is not the program's version."""
_DECIMAL_PATTERN: Final = "^(?!^[-+.]*$)"
"""Some versions of pydantic describe a `Decimal` with a pattern that begins like this."""
_DROPPED: Final = "only an earlier version has this field"
"""The keyword `deprecated` has this value in a field that was kept for the program's former release."""
_REMARKS: Final = ("title", "description", "default", "examples", "deprecated")
"""These keywords do not say which values are valid."""
_LEFT_TO_THE_TYPE: Final = ("uniqueItems", "writeOnly", "readOnly")
"""The nodes neither know nor need these keywords. A set, for example, drops repeated items when it is loaded."""

log = logging.getLogger("raftcluster.config")


def register_schema(host: Host, /, prefix: str, document: Value, version: int, deadline: float) -> int:
    """Propose the schema, unless the cluster has it or a newer one. Return the version that is in force."""
    check_key(prefix)
    if type(version) is not int or not 0 < version < 2**31:
        raise Rejected(f"{version!r:.40} is no version of a schema", subject=prefix, remedy="1, 2, 3, ...")
    pack_value(document, limits.CONFIG_INLINE_BYTES)
    document = to_supported(document)  # A worker of an earlier release has not done this.
    check_document(document, patterns=True)
    end = time.monotonic() + deadline
    kept: dict[str, Value] = {}
    known = _read_known(host, prefix)
    if known is not None and version_of(known) > version:
        # The newer type may have been unregistered while this node was down. Without a quorum the program starts, too.
        with suppress(Unavailable):
            known = _read_known(host, prefix, "linearizable", min(deadline / 2, CONFIRM_SECONDS))
    while known is None or not is_covered_by(known, document, version):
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
            # Only the rejection tells for certain that a dropped field is set, because callers go on changing keys.
            kept[name] = {**former, "deprecated": _DROPPED}
    return version_of(known)


def unregister_schema(host: Host, prefix: str, deadline: float) -> int:
    """Give the schema the version 0, so that any registration replaces it. Return the version that it had."""
    check_key(prefix)
    end = time.monotonic() + deadline
    known = _read_known(host, prefix, "linearizable", deadline)
    while known is not None:
        # Each key can then be deleted, because its value may be what keeps the earlier type from being registered.
        fields = {"properties": known.document["properties"]}
        if version_of(known) == 0 or _propose(host, _successor(known, prefix, 0, fields), end):
            return version_of(known)
        known = _read_known(host, prefix)
    raise Rejected(f"no type is registered for {prefix}", subject=prefix, remedy="see `raftcluster config schema`")


def version_of(schema: Schema) -> int:
    """Return the version that the program has given its type. It is 0 if the type was unregistered."""
    match = _VERSION_TITLE.fullmatch(str(schema.document.get("title")))
    return int(match[1]) if match else schema.version


def _successor(known: Schema | None, prefix: str, version: int, document: dict[str, Value]) -> Schema:
    """Return the schema to propose for a version of a type.

    The state machine takes only rising numbers. Once a type was unregistered, they are ahead of the program's versions,
    and the title holds the version: after 1, 2, unregistering and 1 again, the number is 4.
    """
    number = version
    if known is not None:
        # Another type with the same version gets the same number, which the state machine refuses.
        number = known.version if version_of(known) == version else max(version, known.version + 1)
    if number != version:
        document = {**document, "title": f"version {version} of the type"}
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
    """Return True if the schema is in force, and False if another process has stored a higher number meanwhile."""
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
    """Return the rules of a schema in one wording, because the versions of msgspec and pydantic each have their own."""
    rules = {keyword: value for keyword, value in schema.items() if keyword not in _REMARKS}
    if "const" in rules:
        rules["enum"] = [rules.pop("const")]
    if "enum" in rules:
        rules.pop("type", None)
    if "prefixItems" in rules:  # msgspec has changed its mind on whether an item with a default counts.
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
    supported = {keyword: value for keyword, value in schema.items() if keyword not in _LEFT_TO_THE_TYPE}
    # Only later versions of the libraries list the choices for a dict's keys. `typed_settings` has a rule for them.
    if isinstance(keys := schema.get("propertyNames"), dict) and keys.keys() & {"enum", "const"}:
        del supported["propertyNames"]
    # The default of a secret belongs to its host. Other defaults, such as a tuple or infinity, are no values.
    if schema.get("writeOnly") or not _is_value(schema.get("default")):
        supported.pop("default", None)
    return supported


def _is_value(value: Value) -> bool:
    try:
        pack_value(value)
    except Rejected:
        return False
    return True


def _rewrite(schema: Value, change: Callable[[dict[str, Value]], dict[str, Value]]) -> Value:
    """Apply `change` to a schema and to those within it. A field that is named like a keyword is not taken for one."""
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
