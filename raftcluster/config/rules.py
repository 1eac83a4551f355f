"""Validation of configuration keys and values, and the configuration's error classes.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from typing import Final, Literal

from raftcluster import codec
from raftcluster.codec import PlainValue, Value
from raftcluster.config import limits
from raftcluster.errors import Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.error_classes import known_by_code

CONFIG_KEY_BYTES: Final = 240
"""Maximum length of a key. For an override, the `nodes/NAME/` prefix does not count."""

assert core_limits.NAME_BYTES + CONFIG_KEY_BYTES + 16 <= core_limits.KEY_BYTES, (
    "The key of an override's version fits a row."
)


LOCAL: Final = "local"
"""The first segment of keys that belong to one node."""
NODES: Final = "nodes"
"""The first segment of overrides: `nodes/NAME/KEY` overrides `KEY` on the node NAME."""

KeyFilter = Callable[[str], bool]
"""A predicate that selects the keys that a read includes."""

_KEY: Final = re.compile(r"[a-z0-9_.-]+(?:/[a-z0-9_.-]+)*", re.ASCII)
_PREFIX: Final = re.compile(r"[a-z0-9_./-]*", re.ASCII)
_SEGMENT: Final = re.compile(r"[a-z0-9_.-]+", re.ASCII)

ConfigChange = tuple[Literal["set"], str, PlainValue] | tuple[Literal["delete"], str] | list[Value]
"""A change in a transaction. A type checker finds a misspelled verb in a tuple, but not in a list."""
ConfigCondition = tuple[str, Literal["revision"], int] | tuple[str, Literal["value"], PlainValue] | list[Value]
"""A condition of a transaction."""


@known_by_code
class NodeLocal(Rejected):
    """Keys below `local/` cannot be set for the cluster."""

    code = "node-local"


@known_by_code
class InvalidValue(Rejected):
    """The value does not fit its schema, or the schema is invalid."""

    code = "invalid-value"


@known_by_code
class ValueTooLarge(Rejected):
    """The value is too large."""

    code = "value-too-large"


@known_by_code
class CyclicValue(Rejected):
    """The value contains itself."""

    code = "cyclic-value"


@known_by_code
class RevisionMismatch(Rejected):
    """A condition of the change does not hold: the key does not have the expected revision or value."""

    code = "revision-mismatch"


@known_by_code
class Forgotten(Rejected):
    """The revision is no longer in the history."""

    code = "forgotten"


@known_by_code
class BlobMissing(Rejected):
    """The upload of a large value is missing or has expired. `node.config` uploads the value again."""

    code = "blob-missing"


def check_key(key: Value) -> None:
    """Raise `Rejected` unless `key` can be set for the cluster. For a key below `local/`, the error is `NodeLocal`.

    A valid key consists of segments of `a-z 0-9 _ . -` that are joined by `/`, or is an override of such a key. Keys
    below `greylist/` are rejected, because the greylist manages its own settings.
    """
    _check_spelling(key)
    first, _, rest = key.partition("/")
    shared = key
    if first == NODES:
        shared = rest.partition("/")[2]
        first = shared.partition("/")[0]
        if not shared or first == NODES:
            raise Rejected(f"{key} overrides no key", subject=key, remedy=f"{NODES}/NAME/KEY does")
    if first == LOCAL:
        raise NodeLocal(
            f"{shared} is not set for the cluster: it belongs to one node, on purpose: "
            "a scheduled task set for all nodes would start on all of them at once",
            subject=key,
            remedy="set it on the node itself",
        )
    if first == "greylist":
        raise Rejected(
            f"{shared} is not set for the cluster: these are checked together: "
            "they are set with the greylist's own configure",
            subject=key,
        )


def check_local_key(key: Value) -> None:
    """Raise `Rejected` unless `key` is a key below `local/`."""
    _check_spelling(key)
    if not is_local(key):
        raise Rejected(
            f"{key} is a cluster-wide key, not a local one", subject=key, remedy=f"local keys start with {LOCAL}/"
        )


def check_prefix(prefix: Value) -> None:
    """Raise `Rejected` unless `prefix` is a valid key prefix. It may be empty."""
    if type(prefix) is not str or len(prefix) > core_limits.KEY_BYTES // 2 or not _PREFIX.fullmatch(prefix):
        raise Rejected(f"{prefix!a:.300} is not a valid key prefix", subject="prefix", remedy="use a-z 0-9 _ . - and /")


def check_revision(revision: Value) -> None:
    """Raise `Rejected` unless `revision` is a non-negative integer below 2**63."""
    if type(revision) is not int or not 0 <= revision < 2**63:
        raise Rejected(
            f"{revision!a:.40} is not a valid revision", subject="revision", remedy="give a non-negative integer"
        )


def split_position(position: str) -> tuple[int, str]:
    """Return the revision and the key of a `ConfigVersion.position`. Raises `Rejected` if it is none."""
    found = re.fullmatch(r"([1-9][0-9]{0,17}):(.+)", position)
    if found is None:
        raise Rejected(f"{position!a:.40} is not a valid position", subject="since", remedy="give that of a change")
    return int(found[1]), found[2]


def any_key(key: str) -> bool:
    """Return True. This is the `KeyFilter` that accepts every key."""
    return True


def is_local(key: str) -> bool:
    """Return True for keys that belong to one node."""
    return key.startswith(f"{LOCAL}/")


def shared_key(key: str) -> str:
    """Return the key that `key` overrides, or `key` itself if it is not an override."""
    return key.split("/", 2)[2] if key.startswith(f"{NODES}/") and key.count("/") > 1 else key


def override(node: str, key: str) -> str:
    """Return the key that overrides `key` on the node with the name `node`.

    `key` is not checked. Raises `Rejected` if the name cannot be a segment of a key.
    """
    if type(node) is not str or len(node) > core_limits.NAME_BYTES or not _SEGMENT.fullmatch(node):
        raise Rejected(
            f"{node!a:.300} is no name of a node that can have values of its own",
            subject="node",
            remedy=f"a-z 0-9 _ . -, at most {core_limits.NAME_BYTES} characters",
        )
    return f"{NODES}/{node}/{key}"


def _check_spelling(key: Value) -> None:
    rest, most = key, CONFIG_KEY_BYTES  # without `nodes/NAME/`: every key can be overridden on every node
    if type(key) is str and key.startswith(f"{NODES}/"):
        node, _, rest = key.removeprefix(f"{NODES}/").partition("/")
        most = most if len(node) <= core_limits.NAME_BYTES else 0
    if type(key) is not str or len(rest) > most or not _KEY.fullmatch(key):
        raise Rejected(
            f"{key!a:.300} is no configuration key",
            subject="key",
            remedy=f"segments of a-z 0-9 _ . - joined by /, at most {CONFIG_KEY_BYTES} characters",
        )


def pack_value(value: Value, most: int = limits.CONFIG_VALUE_BYTES) -> bytes:
    """Pack `value` into at most `most` bytes. Raise `Rejected` if it is too large or invalid.

    A valid value consists of None, bool, 64-bit int, finite float, str and bytes, and lists and dicts of these. Dict
    keys must be str. The value must be nested less than `NESTING - 4` levels deep, and have at most
    `CONFIG_VALUE_ITEMS` items.
    """
    return weigh(value, most)[0]


def weigh(value: Value, most: int = limits.CONFIG_VALUE_BYTES) -> tuple[bytes, int]:
    """Return the result of `pack_value`, and the number of items in the value."""
    items = _count(value, 0, core_limits.NESTING - 4, set())  # commands nest the value in lists of their own
    try:
        packed = codec.pack(value)
    except (OverflowError, ValueError) as error:
        raise Rejected("the value holds an integer of more than 64 bits or no valid text", subject="value") from error
    if len(packed) > most:
        raise ValueTooLarge(f"the value has {len(packed)} bytes, more than {most}", subject="value")
    return packed, items


def canonical(value: Value) -> bytes:
    """Return a canonical encoding of `value`, for testing equality.

    `True`, 1 and 1.0 all encode differently. The order of a dict's keys is ignored.
    """
    return codec.pack(_sorted(value))


def _sorted(value: Value) -> Value:
    if isinstance(value, dict):
        return {name: _sorted(value[name]) for name in sorted(value)}
    return [_sorted(each) for each in value] if isinstance(value, list) else value


def check_note(author: Value, reason: Value) -> None:
    """Raise `Rejected` unless `author` and `reason` are valid strings of at most 1,024 characters in total."""
    if type(author) is not str or type(reason) is not str or len(author) + len(reason) > core_limits.KIB:
        raise Rejected("author and reason take text, at most 1 KiB together", subject="reason")
    try:
        codec.pack([author, reason])
    except ValueError as error:
        raise Rejected("author or reason is no valid text", subject="reason") from error


def _count(value: Value, items: int, depth: int, above: set[int]) -> int:
    """Validate `value`, which may be any Python object, and return `items` plus the number of items in it.

    `above` holds the ids of the enclosing containers, to detect cycles.
    """
    items += 1
    if items > limits.CONFIG_VALUE_ITEMS:  # a shared item counts once per occurrence
        raise ValueTooLarge(f"the value has more than {limits.CONFIG_VALUE_ITEMS} items", subject="value")
    if isinstance(value, list | dict):
        if id(value) in above:
            raise CyclicValue("the value contains itself", subject="value")
        if depth == 1:
            raise Rejected("the value is nested too deeply", subject="value")
        if isinstance(value, dict):
            for name in value:
                if type(name) is not str:
                    raise Rejected(f"a dict's keys are text, not {name!a:.40}", subject="value")
        above.add(id(value))
        children = value.values() if isinstance(value, dict) else value
        for item in children:
            items = _count(item, items, depth - 1, above)
        above.remove(id(value))
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise Rejected("the value holds a float that is no number", subject="value")
    elif value is not None and type(value) not in (bool, int, str, bytes):
        raise Rejected(f"a value cannot be a {type(value).__name__}", subject="value")
    return items
