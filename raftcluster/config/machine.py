"""The configuration's state machine: a key-value store with a single revision counter for all keys.

A version of a key is stored as [revision, kind, content, author, reason, node, time, number], where `number` counts the
key's changes. The content is the value, None for a deletion, or [digest, size] for a large value (see `blobs`).

Tables
    values   key -> its current version
    history  key + zero byte + revision (8 bytes) -> version. Each key keeps the versions that `history_limits`
             specifies, up to a total of `HISTORY_BYTES`.
    kept     key -> the fields of `KeyHistory`
    changes  revision -> [digest of the previous change, time, [[key, number, digest of the version], ...]]. The rows
             form a hash chain (see `change_chain`), and cover at most the newest `CONFIG_CHANGES` key changes.
    schemas  prefix -> [version, document] (see `schema`)
    reports  node id -> [node, revision, problem, time] (see `ApplyReport`)
    state    counters and the newest digest (see `LAST` and the constants after it)

The machine also has the tables of `blobs`.

Commands
    ["set", key, value, author, reason, node, expected revision or None]            -> revision
    ["delete", key, author, reason, node, expected revision or None]                -> revision
    ["transact", [[key, "revision" | "value", expected], ...],
                 [["set", key, value] | ["blob", key, digest] | ["delete", key], ...], author, reason, node] -> revision
    ["part", digest, size, number, bytes]                                           -> whether the value is complete
    ["piece", digest, size, number, start, bytes]                                   -> whether the value is complete
    ["schema", prefix, version, document]                                           -> version in effect
    ["report", node id, node, revision, problem]                                    -> None

The expected revision is the key's own; 0 means that the key is not set. All changes of a transaction share one
revision. If a condition does not hold or a change is rejected, none of them is made. `blob` sets a value that was
uploaded in parts.

A reader of `changes` sees each change after a given revision exactly once, unless that revision is below the one stored
under `FORGOTTEN`. In that case a change may be missing, and the reader must start over from the current values.

Schemas are replicated, so all nodes validate against the same ones, whichever application version they run. A schema
with a lower version than the stored one is ignored, so nodes can be upgraded one by one.

This module is pure: it uses no clock and does no input or output.
"""

from bisect import bisect_right
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import cache
from hashlib import sha256
from itertools import islice
from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.config import blobs, limits
from raftcluster.config.paging import PageBudget
from raftcluster.config.results import ApplyReport, ConfigVersion, Schema
from raftcluster.config.rules import (
    NODES,
    Forgotten,
    InvalidValue,
    RevisionMismatch,
    ValueTooLarge,
    canonical,
    check_key,
    check_note,
    override,
    pack_value,
    shared_key,
    weigh,
)
from raftcluster.config.schema import Validation, check_document, check_setting
from raftcluster.errors import Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.error_classes import OTHER_TYPE_REMEDY
from raftcluster.internal.limits import MIB
from raftcluster.internal.machines.backward_scan import scan_back
from raftcluster.internal.machines.confinement import has_safe_defaults
from raftcluster.internal.machines.feature_gate import FeatureTable, GatedMachine
from raftcluster.internal.machines.history_limits import DROPS_PER_CHANGE, is_outdated
from raftcluster.internal.machines.machine_parts import (
    NUMBER,
    STATE,
    check_counter,
    check_marker,
    put_number,
    read_number,
    scan_lazily,
)
from raftcluster.machine import ReadTables, Tables

CONFIG_CHANGES: Final = 100_000
"""Maximum number of key changes retained in the `changes` table, which lists them by revision with their digests."""
CONFIG_REPORTS: Final = 128
"""Maximum number of `ApplyReport`s kept, several times the number of members. On overflow, the oldest is evicted."""
HISTORY_BYTES: Final = 16 * MIB
"""Maximum total size of a key's retained versions. It bounds how long reading them can delay the next log entry."""

assert limits.CONFIG_VALUE_BYTES < HISTORY_BYTES, "The history of a key holds the largest value."
assert limits.TRANSACTION_KEYS < CONFIG_CHANGES, "The list of changes holds the largest transaction."


NAME: Final = "config"
VALUES: Final = "values"
HISTORY: Final = "history"
KEPT: Final = "kept"
CHANGES: Final = "changes"
SCHEMAS: Final = "schemas"
REPORTS: Final = "reports"

PIECES_FEATURE: Final = "raftcluster.config-pieces"
FEATURES: Final = FeatureTable({PIECES_FEATURE: ["config command piece"]})

PLAIN, DELETED, BLOB = range(3)
"""The kinds of version: an inline value, a deletion, or a reference to a large value."""
LAST: Final = b"revision"
"""Key in the `state` table for the newest revision."""
HEAD: Final = b"head"
"""Key in the `state` table for the digest of the newest change."""
DROPPED: Final = b"dropped"
"""Key in the `state` table for the newest revision that was dropped from `changes`."""
LISTED: Final = b"listed"
"""Key in the `state` table for the number of key changes that are retained in `changes`."""
FORGOTTEN: Final = b"forgotten"
"""Key in the `state` table for the highest revision that was dropped from a key's history or from `changes`."""
NO_DIGEST: Final = bytes(blobs.DIGEST_BYTES)
"""The digest that stands in for the predecessor of the first change."""
_END: Final = b"\xff"  # greater than any character of a key


class KeyHistory(NamedTuple):
    """Counters that describe the history of one key."""

    changes: int = 0
    """The number of times the key was changed."""
    forgotten: int = 0
    """The number of versions that were dropped from the history."""
    bytes: int = 0
    """The total size of the retained versions."""


class PackedVersion(NamedTuple):
    """A version as it is stored. Unpacking costs far more than copying, so it is best done off the tick thread."""

    key: str
    row: bytes
    large_value: bytes
    """The packed value if the row only refers to it, and otherwise empty."""

    def unpack(self) -> ConfigVersion:
        """Return the decoded version."""
        revision, kind, content, author, reason, node, time, number = codec.unpack(self.row)
        value = codec.unpack(self.large_value) if kind == BLOB else content
        return ConfigVersion(self.key, revision, value, author, reason, node, time, number, kind == DELETED)

    @property
    def has_intact_large_value(self) -> bool:
        """True if `large_value` is what was checked at its upload, and can therefore be passed on still packed."""
        return bool(self.large_value) and sha256(self.large_value).digest() == codec.unpack(self.row)[2][0]


class KeyVersions(NamedTuple):
    """The versions that a key had at some revisions."""

    key: str
    versions: list[ConfigVersion | None]
    """One for each revision, or None if the key was not set then."""


class ChangePage(NamedTuple):
    """One page of changes, in order."""

    changes: list[ConfigVersion]
    reached: int
    """The last revision that the page covers. The next page continues from there."""


class ConfigMachine(GatedMachine):
    """The `raftcluster.machine.StateMachine` that applies configuration commands."""

    name = NAME
    schema = 3
    features = FEATURES
    _has_methods = True
    tables = (
        VALUES, HISTORY, KEPT, CHANGES, blobs.BLOBS, blobs.PARTS, blobs.UPLOADS, SCHEMAS, REPORTS, STATE
    )  # fmt: skip

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Apply one of the commands listed in the module docstring."""
        match self.gate.command(NAME, command):
            case ["set", key, value, author, reason, node, expected]:
                return _transact(tables, time, _unchanged(key, expected), [["set", key, value]], author, reason, node)
            case ["delete", key, author, reason, node, expected]:
                return _transact(tables, time, _unchanged(key, expected), [["delete", key]], author, reason, node)
            case ["transact", list(conditions), list(changes), author, reason, node]:
                return _transact(tables, time, conditions, changes, author, reason, node)
            case ["part", digest, size, number, part]:
                return blobs.add_part(tables, time, digest, size, number, part)
            case ["piece", digest, size, number, start, piece]:
                return blobs.add_piece(tables, time, digest, size, number, start, piece)
            case ["schema", prefix, version, document]:
                return _register(tables, prefix, version, document)
            case ["report", str(node_id), str(node), int(revision), str(problem)]:
                return _report(tables, node_id, [node, revision, problem, time])
            case _:
                raise malformed()

    def tick(self, tables: Tables, time: int) -> None:
        """Remove expired uploads."""
        blobs.sweep(tables, time)

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """Raise an exception if a stored row is malformed. See `raftcluster.machine.Inspectable`."""
        if table == blobs.PARTS:
            _check_digest(key[: -blobs.PART_NUMBER.size])
            _check(0 < len(value) <= limits.CONFIG_PART_BYTES)
        elif table == blobs.UPLOADS:
            _check_digest(key[NUMBER.size :])
            check_marker(value)
        elif table == blobs.BLOBS:
            _check_digest(key)
            _check_numbers(*blobs.Blob(*codec.unpack(value)))
        elif table == STATE and key == HEAD:
            _check_digest(value)
        elif table == STATE:
            check_counter(key, value, LAST, FORGOTTEN, DROPPED, LISTED, blobs.UPLOADING)
        elif table == CHANGES:
            before, time, changed = codec.unpack(value)
            _check_digest(before)
            _check_numbers(time)
            _check(len(key) == NUMBER.size and bool(changed))
            for name, number, digest in changed:
                check_key(name)
                _check_numbers(number)
                _check_digest(digest)
        elif table == REPORTS:
            node, revision, problem, time = codec.unpack(value)
            check_note(node, problem)
            _check_numbers(revision, time)
            _check(key.decode().isascii())
        elif table == HISTORY:
            name = key[: -NUMBER.size - 1]
            revision = key[-NUMBER.size :]
            check_key(name.decode())
            _check(NUMBER.pack(_check_version(codec.unpack(value))) == revision)
        else:
            check_key(key.decode())
            fields = codec.unpack(value)
            if table == VALUES:
                _check_version(fields)
                _check(fields[1] != DELETED)
            elif table == KEPT:
                kept = KeyHistory(*fields)
                _check_numbers(*kept)
                _check(kept.forgotten < kept.changes)
            elif table == SCHEMAS:
                version, document = fields
                _check_numbers(version)
                check_document(document)


def read_reports(tables: ReadTables) -> list[ApplyReport]:
    """Return the reports of all nodes, sorted by node id."""
    return [
        ApplyReport(key.decode(), *codec.unpack(row)) for key, row in tables.scan(REPORTS, limit=core_limits.SCAN_ROWS)
    ]


def read_revision(tables: ReadTables) -> int:
    """Return the revision of the newest change, or 0 when there was none."""
    return read_number(tables, LAST)


def read_kept(tables: ReadTables, name: bytes) -> KeyHistory:
    """Return the history counters of the key `name`."""
    row = tables.get(KEPT, name)
    return KeyHistory() if row is None else KeyHistory(*codec.unpack(row))


def read_entry(tables: ReadTables, key: str) -> ConfigVersion | None:
    """Return the current version of `key`, or None when it is not set."""
    row = tables.get(VALUES, key.encode())
    return None if row is None else entry_of(tables, key, row)


def read_first(tables: ReadTables, keys: Iterable[str]) -> PackedVersion | None:
    """Return the current version of the first of these keys that is set, or None."""
    for key in keys:
        if (row := tables.get(VALUES, key.encode())) is not None:
            return read_packed_version(tables, key, row)
    return None


def entry_of(tables: ReadTables, key: str, row: bytes) -> ConfigVersion:
    """Decode a row of `values` or `history`, loading its value from `blobs` if it is a large one."""
    return read_packed_version(tables, key, row).unpack()


def read_packed_version(tables: ReadTables, key: str, row: bytes) -> PackedVersion:
    """Return a row of `values` or `history` with any large value that it refers to, without decoding the value."""
    _, kind = codec.unpack_head(row, lengths=[8], scalars=2)
    return PackedVersion(key, row, blobs.read_packed(tables, codec.unpack(row)[2][0]) if kind == BLOB else b"")


def size_of(row: bytes) -> int:
    """Return the size of a stored version in bytes, including any large value that it refers to."""
    _, kind, content, *_ = codec.unpack(row)
    return len(row) + (content[1] if kind == BLOB else 0)


def read_sizes(tables: ReadTables, keys: Iterable[str]) -> list[int]:
    """Return the packed size of the value of each of these keys that is set, without loading any large value."""
    versions = (codec.unpack(row) for key in keys if (row := tables.get(VALUES, key.encode())) is not None)
    return [content[1] if kind == BLOB else len(codec.pack(content)) for _, kind, content, *_ in versions]


def read_values(tables: ReadTables, prefix: str) -> Iterator[tuple[str, bytes]]:
    """Yield all rows of `values` whose keys begin with `prefix`, in order."""
    start = prefix.encode()
    while rows := tables.scan(VALUES, start, prefix.encode() + _END, limit=core_limits.SCAN_ROWS):
        yield from ((name.decode(), row) for name, row in rows)
        start = rows[-1][0] + b"\0"


def read_keys(tables: ReadTables, prefix: str, after: str, limit: int) -> list[str]:
    """Return up to `limit` keys that begin with `prefix` and come after `after`, in order."""
    start = max(prefix.encode(), after.encode() + b"\0" if after else b"")
    return [key.decode() for key, _ in islice(scan_lazily(tables, VALUES, start, prefix.encode() + _END), limit)]


def read_history(tables: ReadTables, key: str, limit: int) -> list[PackedVersion]:
    """Return the newest `limit` versions of `key`, newest first."""
    name = key.encode()
    rows = scan_back(tables, HISTORY, name + b"\0", name + b"\1", max(0, min(limit, core_limits.HISTORY_REVISIONS)))
    return [read_packed_version(tables, key, row) for _, row in rows]


def read_changes(tables: ReadTables, prefix: str, after: int, limit: int) -> ChangePage | None:
    """Return the next changes after the revision `after` to keys with `prefix`, oldest first.

    The page ends after the revision that brings it to `limit` changes or spends its `PageBudget`. The result is None if
    any change after `after` is no longer kept, even a change to a key without `prefix`.
    """
    if after < read_number(tables, FORGOTTEN):
        return None
    newest = read_revision(tables)
    return _page(tables, range(after + 1, newest + 1), prefix, limit, max(after, newest))


def read_log(tables: ReadTables, prefix: str, before: int, limit: int) -> ChangePage:
    """Return the changes before the revision `before` to keys with `prefix`, newest first.

    The page ends as in `read_changes`. On the last page, `reached` is 1.
    """
    return _page(tables, range(before - 1, read_number(tables, DROPPED), -1), prefix, limit, 1)


def read_at(tables: ReadTables, prefix: str, revisions: Sequence[int], after: str, limit: int) -> list[KeyVersions]:
    """Return the next `limit` keys with `prefix` after the key `after`, with their versions at the `revisions`.

    The list is shorter if the values are large, and empty if no keys remain. Raises `Forgotten` if a version is no
    longer kept.
    """
    found: list[KeyVersions] = []
    budget = PageBudget()

    def version_at(name: bytes, kept: bytes, current: ConfigVersion | None, revision: int) -> ConfigVersion | None:
        # The current version settles most keys, and costs far less than a search of the history.
        if current and current.revision <= revision:
            return current
        if current and current.number == 1:
            return None
        for _, row in scan_back(tables, HISTORY, name + b"\0", name + b"\0" + NUMBER.pack(revision + 1), 1):
            version = _unpack_within(budget, tables, name.decode(), row)
            return None if version.deleted else version
        if KeyHistory(*codec.unpack(kept)).forgotten:
            key = name.decode()
            raise Forgotten(f"what {key} was at revision {revision} is no longer kept", subject=key)
        return None

    start = max(prefix.encode(), after.encode() + b"\1" if after else b"")
    for name, kept in tables.scan(KEPT, start, prefix.encode() + _END, limit=limit):
        key = name.decode()
        row = tables.get(VALUES, name)
        current = None if row is None else _unpack_within(budget, tables, key, row)
        found.append(KeyVersions(key, [version_at(name, kept, current, revision) for revision in revisions]))
        if budget.is_spent:
            break
    return found


def read_changed_keys(tables: ReadTables, first: int, last: int, limit: int) -> set[str] | None:
    """Return the keys that changed after the revision `first`, up to `last`.

    Returns None if there were more than `limit` changes, or if they are no longer all listed.
    """
    if last - first > limit or first < read_number(tables, DROPPED):
        return None
    keys: list[str] = []
    for revision in range(first + 1, last + 1):
        row = tables.get(CHANGES, NUMBER.pack(revision))
        if row is None:
            return None
        keys += [key for key, _, _ in codec.unpack(row)[2]]
        if len(keys) > limit:
            return None
    return set(keys)


def read_revision_at(tables: ReadTables, time: int) -> int:
    """Return the revision that was current at the cluster time `time`, given in milliseconds.

    Raises `Forgotten` if that revision was dropped from `changes`.
    """

    def time_of(revision: int) -> int:
        row = tables.get(CHANGES, NUMBER.pack(revision))
        assert row is not None, "changes are dropped oldest first"
        return int(codec.unpack(row)[1])

    oldest = next((int(NUMBER.unpack(key)[0]) for key, _ in tables.scan(CHANGES, limit=1)), 1)
    number = bisect_right(range(oldest, read_revision(tables) + 1), time, key=time_of)  # times never decrease
    if not number and oldest > 1:
        raise Forgotten(f"changes before revision {oldest} are no longer listed", subject="time")
    return oldest - 1 + number


def read_schema(tables: ReadTables, key: str, unpack: Callable[[bytes], Value] = codec.unpack) -> Schema | None:
    """Return the schema that applies to `key` and its overrides, or None if there is none.

    A caller with many keys passes a caching `unpack`.
    """
    name = shared_key(key)
    while name:
        row = tables.get(SCHEMAS, name.encode())
        if row is not None:
            return Schema(name, *unpack(row))
        name = name.rpartition("/")[0]
    return None


def read_schemas(tables: ReadTables, after: str) -> list[Schema]:
    """Return the next page of schemas whose prefixes come after `after`, in order. It is empty if none remain."""
    found = []
    budget = PageBudget()
    for prefix, row in scan_lazily(tables, SCHEMAS, after.encode() + b"\0"):
        found.append(Schema(prefix.decode(), *codec.unpack(row)))
        budget.spend(0, unpacked=len(row))
        if budget.is_spent:
            break
    return found


def _page(tables: ReadTables, revisions: Iterable[int], prefix: str, limit: int, end: int) -> ChangePage:
    """Return a page of the retained versions that these revisions created.

    `end` is the revision that the page reaches if it covers all of them.
    """
    found: list[ConfigVersion] = []
    budget = PageBudget()
    for revision in revisions:
        stamp = NUMBER.pack(revision)
        change = tables.get(CHANGES, stamp)
        for key, _, _ in codec.unpack(change)[2] if change else ():
            row = tables.get(HISTORY, key.encode() + b"\0" + stamp) if key.startswith(prefix) else None
            if row is None:
                budget.spend(0)
            else:
                found.append(_unpack_within(budget, tables, key, row))
        if len(found) >= limit or budget.is_spent:
            return ChangePage(found, revision)
    return ChangePage(found, end)


def _unpack_within(budget: PageBudget, tables: ReadTables, key: str, row: bytes) -> ConfigVersion:
    """Like `entry_of`, and charge the work to a page's budget."""
    packed = read_packed_version(tables, key, row)
    budget.spend(0, unpacked=len(row) + len(packed.large_value))
    return packed.unpack()


def _unchanged(key: Value, expected: Value) -> list[Value]:
    return [] if expected is None else [[key, "revision", expected]]


def _transact(
    tables: Tables, time: int, conditions: list[Value], changes: list[Value], author: Value, reason: Value, node: Value
) -> int:
    check_note(author, reason)
    if type(node) is not str or len(node) > core_limits.NAME_BYTES or not changes:
        raise malformed()
    if max(len(conditions), len(changes)) > limits.TRANSACTION_KEYS:
        raise Rejected(f"more than {limits.TRANSACTION_KEYS} keys in a transaction", subject=NAME)
    for condition in conditions:
        _check_condition(tables, condition)
    _check_size(tables, changes)
    revision = read_revision(tables) + 1
    validation = Validation()
    histories: dict[str, KeyHistory] = {}
    changed: list[Value] = []
    unpack_schema = codec.unpack if len(changes) == 1 else cache(codec.unpack)
    kind: int
    content: Value
    for change in changes:
        match change:
            case ["set", key, value]:
                _check_change(key, histories)
                kind = PLAIN
                content = value
            case ["blob", key, bytes(digest)]:
                _check_change(key, histories)
                kind = BLOB
                content = [digest, blobs.read_complete(tables, digest).size]
            case ["delete", key]:
                _check_change(key, histories)
                kind = DELETED
                content = None
            case _:
                raise malformed()
        if kind != DELETED and (schema := read_schema(tables, key, unpack_schema)) is not None:
            value = codec.unpack(blobs.read_packed(tables, content[0])) if kind == BLOB else content
            check_setting(schema.document, schema.prefix, shared_key(key), value, validation)
        histories[key], digest = _store(tables, key, [revision, kind, content, author, reason, node, time])
        changed.append([key, histories[key].changes, digest])
    for key, kept in histories.items():  # trim last: a large value that one key drops may be another key's new one
        _trim(tables, key.encode(), kept, time)
    _append_change(tables, revision, time, changed)
    put_number(tables, LAST, revision)
    return revision


def _check_size(tables: ReadTables, changes: list[Value]) -> None:
    """Raise `Rejected` if a transaction's values are so large that applying it would take too long."""
    size = items = 0
    for change in changes:
        match change:
            case ["set", _, value]:
                items += weigh(value, limits.CONFIG_INLINE_BYTES)[1]
            case ["blob", _, bytes(digest)]:
                blob = blobs.read_complete(tables, digest)
                size += blob.size
                items += blob.items
        if size > limits.TRANSACTION_BYTES or items > limits.TRANSACTION_ITEMS:
            raise ValueTooLarge(
                f"more than {limits.TRANSACTION_ITEMS} items, or {limits.TRANSACTION_BYTES} bytes of large values, "
                "in one transaction",
                subject=NAME,
                remedy="change fewer keys at once",
            )


def _check_condition(tables: ReadTables, condition: Value) -> None:
    match condition:
        case [key, "revision", expected]:
            check_key(key)
            row = tables.get(VALUES, key.encode())
            revision = 0 if row is None else codec.unpack(row)[0]
            if type(expected) is not int or expected != revision:
                found = f"at revision {revision}" if revision else "not set"
                raise RevisionMismatch(f"{key} is {found}, not at the expected revision {expected!a:.40}", subject=key)
        case [key, "value", expected]:
            check_key(key)
            pack_value(expected, limits.CONFIG_INLINE_BYTES)
            entry = read_entry(tables, key)
            if entry is None or canonical(entry.value) != canonical(expected):
                raise RevisionMismatch(f"{key} has not the expected value", subject=key)
        case _:
            raise malformed()


def _check_change(key: Value, changed: Container[str]) -> None:
    check_key(key)
    if key in changed:
        raise Rejected(f"{key} is changed twice in one transaction", subject=key)


def _store(tables: Tables, key: str, version: list[Value]) -> tuple[KeyHistory, bytes]:
    """Store `version` as the newest version of `key`. Return the key's new counters, and the version's digest."""
    name = key.encode()
    deleted = version[1] == DELETED
    if deleted and tables.get(VALUES, name) is None:
        raise Rejected(f"{key} is not set", subject=key)
    changes, forgotten, size = read_kept(tables, name)
    row = codec.pack([*version, changes + 1])
    size += len(row)
    if version[1] == BLOB:
        blobs.add_reference(tables, version[2][0])
        size += version[2][1]
    if deleted:
        tables.delete(VALUES, name)
    else:
        tables.put(VALUES, name, row)
    tables.put(HISTORY, name + b"\0" + NUMBER.pack(version[0]), row)
    tables.put(KEPT, name, codec.pack([changes + 1, forgotten, size]))
    return KeyHistory(changes + 1, forgotten, size), digest_of(row)


def _trim(tables: Tables, name: bytes, kept: KeyHistory, time: int) -> None:
    """Drop the oldest versions of a key that are outdated, or beyond `HISTORY_BYTES`."""
    changes, forgotten, size = kept
    while changes - forgotten > 1 and (changes - forgotten > core_limits.HISTORY_REVISIONS or size > HISTORY_BYTES):
        ((oldest, row),) = tables.scan(HISTORY, name + b"\0", name + b"\1", limit=1)
        _, kind, content, *_, changed_at, _ = codec.unpack(row)
        is_due = is_outdated(changes - forgotten, time - changed_at) and forgotten - kept.forgotten < DROPS_PER_CHANGE
        if has_safe_defaults() and size <= HISTORY_BYTES and not is_due:
            return
        tables.delete(HISTORY, oldest)
        if kind == BLOB:
            blobs.remove_reference(tables, content[0])
        _forget(tables, oldest[len(name) + 1 :])
        size -= size_of(row)
        forgotten += 1
        tables.put(KEPT, name, codec.pack([changes, forgotten, size]))


def _append_change(tables: Tables, revision: int, time: int, changed: list[Value]) -> None:
    """Append a revision to the `changes` table, and drop the oldest revisions beyond `CONFIG_CHANGES` key changes.

    `changed` has a [key, number, digest of the version] for each changed key.
    """
    stamp = NUMBER.pack(revision)
    row = codec.pack([tables.get(STATE, HEAD) or NO_DIGEST, time, changed])
    tables.put(CHANGES, stamp, row)
    tables.put(STATE, HEAD, digest_of(stamp + row))
    listed = read_number(tables, LISTED) + len(changed)
    while listed > CONFIG_CHANGES:
        ((oldest, dropped),) = tables.scan(CHANGES, limit=1)
        listed -= len(codec.unpack(dropped)[2])
        tables.delete(CHANGES, oldest)
        tables.put(STATE, DROPPED, oldest)
        _forget(tables, oldest)
    put_number(tables, LISTED, listed)


def _forget(tables: Tables, stamp: bytes) -> None:
    """Record that a version or change was dropped. `stamp` is its packed revision."""
    if stamp > (tables.get(STATE, FORGOTTEN) or b""):
        tables.put(STATE, FORGOTTEN, stamp)


def digest_of(row: bytes) -> bytes:
    """Return the SHA-256 of a packed version, a packed large value, or a change row prefixed with its revision."""
    return sha256(row).digest()


def _register(tables: Tables, prefix: Value, version: Value, document: Value) -> int:
    check_key(prefix)
    if shared_key(prefix) != prefix or type(version) is not int or not 0 < version < 2**31:
        raise malformed()
    pack_value(document, limits.CONFIG_INLINE_BYTES)
    check_document(document)
    known = read_schema(tables, prefix)
    if known is not None and known.prefix == prefix:
        if version < known.version:
            return known.version
        if version == known.version:
            if known.document != document:
                raise InvalidValue(
                    f"the schema of {prefix} has version {version} and is another",
                    subject=prefix,
                    remedy=OTHER_TYPE_REMEDY,
                )
            return version
    below = prefix.encode() + b"/", prefix.encode() + b"0"
    if (known is not None and known.prefix != prefix) or tables.scan(SCHEMAS, *below, limit=1):
        raise Rejected(f"a part of {prefix}, or what it is a part of, has a schema", subject=prefix)
    for start in (prefix, *(override(node, prefix) for node in _overriding(tables))):
        for key, row in read_values(tables, f"{start}/"):
            try:
                check_setting(document, prefix, shared_key(key), entry_of(tables, key, row).value, Validation())
            except InvalidValue as error:
                problem = error.message if start == prefix else f"{key}: {error.message}"
                raise InvalidValue(problem, subject=key, remedy=error.remedy) from error
    tables.put(SCHEMAS, prefix.encode(), codec.pack([version, document]))
    return version


def _overriding(tables: ReadTables) -> Iterator[str]:
    """Yield the names of the nodes that have overrides. Raise `Rejected` if there are more than `SCAN_ROWS`."""
    start = f"{NODES}/".encode()
    stop = f"{NODES}0".encode()
    for _ in range(core_limits.SCAN_ROWS):
        rows = tables.scan(VALUES, start, stop, limit=1)
        if not rows:
            return
        node = rows[0][0].decode().split("/")[1]
        yield node
        start = f"{NODES}/{node}0".encode()
    raise Rejected(
        f"more than {core_limits.SCAN_ROWS} nodes have values of their own", subject=NODES, remedy="delete some"
    )


def _report(tables: Tables, node_id: str, row: list[Value]) -> None:
    check_note(row[0], row[2])
    good = 0 < len(node_id) <= core_limits.NAME_BYTES and node_id.isascii()
    if not good or type(row[1]) is not int or not 0 <= row[1] <= read_revision(tables):
        raise malformed()
    known = read_reports(tables)
    if len(known) >= CONFIG_REPORTS and all(each.node_id != node_id for each in known):
        tables.delete(REPORTS, min(known, key=lambda each: each.time).node_id.encode())
    tables.put(REPORTS, node_id.encode(), codec.pack(row))


def malformed() -> Rejected:
    """Return the rejection for a malformed command, such as a transaction without changes."""
    return Rejected("malformed or unknown configuration command", subject=NAME)


def _check_version(version: list[object]) -> int:
    """Check a stored version, and return its revision."""
    revision, kind, content, author, reason, node, time, number = version
    _check_numbers(revision, time, number)
    _check(type(node) is str)
    check_note(author, reason)
    if kind == BLOB and isinstance(content, list):
        digest, size = content
        _check_digest(digest)
        _check_numbers(size)
    elif kind == PLAIN:
        pack_value(content, limits.CONFIG_INLINE_BYTES)
    else:
        _check(kind == DELETED and content is None)
    assert isinstance(revision, int)
    return revision


def _check_numbers(*numbers: object) -> None:
    _check(all(type(each) is int and each >= 0 for each in numbers))


def _check_digest(digest: object) -> None:
    _check(type(digest) is bytes and len(digest) == blobs.DIGEST_BYTES)


def _check(is_sound: bool) -> None:
    if not is_sound:
        raise ValueError("the row is malformed")
