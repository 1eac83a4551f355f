"""Registers the schema of a type so that the releases of a program can run side by side.

The state machine compares documents literally, and wants a field for each key that is set. So the node decides before
its proposal whether a schema is new, and adds the fields that only the program's former release has.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Final

from raftcluster.codec import Value
from raftcluster.config import limits
from raftcluster.config.machine import NAME, Schema, read_schema
from raftcluster.config.rules import InvalidValue, check_key, pack_value, shared_key
from raftcluster.config.schema import check_document
from raftcluster.errors import Rejected
from raftcluster.internal.host import Host
from raftcluster.internal.request_ids import outside_once

NEW_NAME_REMEDY: Final = (
    "if the field's type has changed, give the field a new name, so that hosts of the former version keep their value; "
    "otherwise correct or delete the value"
)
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
    started = time.monotonic()
    left = deadline
    kept: dict[str, Value] = {}
    known = _read_known(host, prefix)
    while known is None or not _is_covered_by(known, document, version):
        proposed = {**document, "properties": document["properties"] | kept}
        try:
            return _propose(host, Schema(prefix, version, proposed), left)
        except Rejected as error:
            # The node has applied the log up to the rejection, so it now has any schema that it lacked before.
            known = _read_known(host, prefix)
            if error.code != InvalidValue.code or known is None:
                raise
            if _is_covered_by(known, document, version):
                break
            name = shared_key(error.subject).removeprefix(f"{prefix}/")
            former = known.document["properties"].get(name)
            if known.version == version or former is None:
                raise
            if name in proposed["properties"]:
                raise InvalidValue(error.message, subject=error.subject, remedy=NEW_NAME_REMEDY) from error
            # Only the rejection tells for certain that a dropped field is set, because callers go on changing keys.
            kept[name] = {**former, "deprecated": _DROPPED}
            left = max(deadline - (time.monotonic() - started), 0.001)
    return known.version


def to_supported(document: Value) -> Value:
    """Return the document without the keywords and defaults that the nodes cannot or must not store."""
    return _rewrite(document, _supported_keywords)


def _read_known(host: Host, prefix: str) -> Schema | None:
    schema = host.query(NAME, lambda tables, _: read_schema(tables, prefix))
    return schema if schema is not None and schema.prefix == prefix else None


def _propose(host: Host, schema: Schema, deadline: float) -> int:
    with outside_once():
        version = int(host.propose(NAME, ["schema", *schema], deadline=deadline))
    dropped = [name for name, field in schema.document["properties"].items() if _is_dropped(field)]
    for name in dropped:
        log.warning(
            "%s/%s is set, but version %d of the type has no such field. If you have renamed the field, set its new "
            "key. Delete the old key when all hosts are upgraded",
            schema.prefix,
            name,
            schema.version,
        )
    return version


def _is_dropped(field: Value) -> bool:
    return bool(field.get("deprecated") == _DROPPED)


def _is_covered_by(known: Schema, document: Value, version: int) -> bool:
    """Return True if the cluster's schema is newer, or has this version and accepts the same values."""
    if known.version != version:
        return known.version > version
    return _rules_by_field(known.document) == _rules_by_field(document)


def _rules_by_field(document: Value) -> dict[str, Value]:
    return {name: _rewrite(field, _rules) for name, field in document["properties"].items() if not _is_dropped(field)}


def _rules(schema: dict[str, Value]) -> dict[str, Value]:
    rules = {keyword: value for keyword, value in schema.items() if keyword not in _REMARKS}
    for unordered in rules.keys() & {"enum", "required", "anyOf", "oneOf"}:
        rules[unordered] = sorted(rules[unordered], key=repr)
    return rules


def _supported_keywords(schema: dict[str, Value]) -> dict[str, Value]:
    supported = {keyword: value for keyword, value in schema.items() if keyword not in _LEFT_TO_THE_TYPE}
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
