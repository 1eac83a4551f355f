"""The replicated state machine for the greylist's lists.

Tables
    entries   "LIST/KIND/PATTERN" -> [effect, comment, author, node, time added, expiry time or None]
              LIST is `opt` or `rule`.
    changes   revision (8 bytes) -> `ListChange` without its revision
              `history_limits` says which changes are kept.
    state     "revision" -> the number of changes
              "entries" -> the number of rows in `entries`, including expired ones
    The tables for imported files are described in `file_tables`.

Commands, each applied atomically
    ["add", [[effect, kind, pattern, comment, lifetime in ms or None], ...], author, node, reason, replace] -> revision
    ["remove", [[list, kind, pattern], ...], author, node, reason]                                          -> revision
    ["upload", version, number, part]                                                                       -> None
    ["import", name, previous version, version, [[what, entries, number], ...], author, node, reason]       -> revision

Patterns arrive in normal form. Expired entries are ignored, and are deleted only when new entries need their room,
so that unchanged lists add no work to a log entry.
"""

from functools import lru_cache
from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.machines.confinement import has_safe_defaults
from raftcluster.internal.machines.feature_gate import FeatureGate, GatedMachine
from raftcluster.internal.machines.history_limits import trim_trail
from raftcluster.internal.machines.machine_parts import NUMBER, STATE, check_counter, put_number, read_number
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist.lists import file_tables
from raftcluster.mail.greylist.lists.rules import (
    COMMENT_CHARACTERS,
    ListEntry,
    check_effect,
    is_printable,
    list_of,
    normal_pattern,
    wide_pattern,
)
from raftcluster.mail.greylist.machine.features import FEATURES

NAME: Final = "lists"
ENTRIES: Final = "entries"
CHANGES: Final = "changes"
FEATURE: Final = "raftcluster.greylist-list-files"
"""The feature required for imported files, and for the *wide* patterns of `rules`, such as `/.../`."""

ENTRIES_MAX: Final = 10_000
"""Maximum number of entries, not counting imported files. Every node except an arbiter rereads them after a change."""
CHANGE_ENTRIES: Final = 20
"""Maximum number of entries that a `ListChange` lists individually."""
COMMAND_ENTRIES: Final = 500
"""Maximum number of entries in one command, which bounds its size and the work of `apply`."""
LIFETIME_MAX: Final = 10 * 365 * 86_400_000
"""Maximum lifetime of an entry, in milliseconds: ten years."""

_REVISION: Final = b"revision"
_HELD: Final = b"entries"


class ListChange(NamedTuple):
    """One change to the lists."""

    revision: int
    what: str
    """What was done to the entries: `added` or `removed`."""
    entries: list[list[str]]
    """The first `CHANGE_ENTRIES` entries of the change, each as [effect, kind, pattern, comment]."""
    number: int
    """The total number of entries in the change."""
    author: str
    node: str
    reason: str
    time: int
    """The time of the change, in milliseconds of cluster time."""


class ListsMachine(GatedMachine):
    """The state machine that keeps the entries of the lists, and the history of their changes."""

    name = NAME
    schema = 2
    features = FEATURES
    tables = (ENTRIES, CHANGES, STATE, *file_tables.TABLES)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        match self.gate.command(NAME, command):
            case ["add", list(items), author, node, reason, bool(replace)] if 0 < len(items) <= COMMAND_ENTRIES:
                _check_origin(author, node, reason)
                revision = _add(tables, time, items, author, node, replace, self.gate)
                what = "added"
                named = [item[:4] for item in items]
            case ["remove", list(items), author, node, reason] if 0 < len(items) <= COMMAND_ENTRIES:
                _check_origin(author, node, reason)
                revision, named = _remove(tables, time, items)
                what = "removed"
            case ["upload", str(version), int(number), part]:
                file_tables.upload(tables, time, version, number, part)
                return None
            case ["import", str(name), str(previous), str(version), [_] | [_, _] as changes, author, node, reason]:
                _check_origin(author, node, reason)
                file_tables.replace(tables, time, name, previous, version, author, node)
                for change in changes:
                    _check_change(change)
                    revision = _count_change(tables, read_number(tables, _HELD))
                    _put_change(tables, revision, [*change, author, node, reason, time])
                return read_revision(tables)
            case _:
                raise Rejected(
                    f"malformed lists command, or not of 1 to {COMMAND_ENTRIES} entries", subject="greylist lists"
                )
        _put_change(tables, revision, [what, named[:CHANGE_ENTRIES], len(named), author, node, reason, time])
        return revision

    def tick(self, tables: Tables, time: int) -> None:
        """Do nothing, because expired entries are deleted only when space is needed."""

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        if table == STATE:
            check_counter(key, value, _REVISION, _HELD)
        elif table in file_tables.TABLES:
            file_tables.inspect(table, key, value)
        elif table == CHANGES:
            change = ListChange(NUMBER.unpack(key)[0], *codec.unpack(value))
            _check_origin(change.author, change.node, change.reason)
            if change.what not in ("added", "removed") or not 0 < len(change.entries) <= min(
                CHANGE_ENTRIES, change.number
            ):
                raise ValueError("the change is none")
        else:
            entry = _entry(key, value)
            check_effect(entry.effect, entry.kind)
            if _key(entry.list, entry.kind, entry.pattern) != key:  # Earlier versions had other normal forms.
                raise ValueError("the entry is not in its place")
            for text in (entry.comment, entry.author, entry.node):
                _check_text("text", text, COMMENT_CHARACTERS)
            if type(entry.added) is not int or not (entry.expires is None or type(entry.expires) is int):
                raise ValueError("the entry's times are none")


def read_revision(tables: ReadTables) -> int:
    return read_number(tables, _REVISION)


def read_changes(tables: ReadTables, after: int, limit: int) -> list[ListChange]:
    """Return up to `limit` changes after the revision `after`, in order."""
    rows = tables.scan(CHANGES, NUMBER.pack(after + 1), limit=limit)
    return [ListChange(NUMBER.unpack(key)[0], *codec.unpack(row)) for key, row in rows]


def read_entries(tables: ReadTables, after: bytes, limit: int) -> tuple[list[ListEntry], bytes]:
    """Return up to `limit` entries after the key `after`, and the key of the last one.

    Entries are ordered by list, kind and pattern.
    """
    rows = tables.scan(ENTRIES, after + b"\0" if after else b"", limit=limit)
    return [_entry(key, row) for key, row in rows], rows[-1][0] if rows else after


def has_entry(tables: ReadTables, which: str, kind: str, pattern: str) -> bool:
    """Return True if there is an entry with exactly this pattern, expired or not."""
    key = _key(which, kind, pattern)
    return len(key) <= limits.KEY_BYTES and tables.get(ENTRIES, key) is not None


def _add(
    tables: Tables, time: int, items: list[Value], author: str, node: str, replace: bool, gate: FeatureGate
) -> int:
    held = read_number(tables, _HELD) - _delete_expired(tables, time, len(items))
    for item in items:
        match item:
            case [effect, kind, pattern, comment, lifetime]:
                check_effect(effect, kind, gate)
            case _:
                raise Rejected("malformed entry", subject="greylist lists")
        wide = None if gate.is_hidden("lists rule", "wide-patterns") else wide_pattern(kind, pattern)
        if (wide or normal_pattern(kind, pattern)) != pattern:
            raise Rejected(f"{kind} {pattern} is not in its normal form", subject=kind)
        _check_text("comment", comment, COMMENT_CHARACTERS)
        if lifetime is not None and not (type(lifetime) is int and 0 < lifetime <= LIFETIME_MAX):
            raise Rejected(f"an entry lives above 0, at most {LIFETIME_MAX // 1000} s", subject="expires")
        key = _key(list_of(effect), kind, pattern)
        row = tables.get(ENTRIES, key)
        if row is None:
            held += 1
        elif not replace and (known := _entry(key, row)).alive(time):
            error = Rejected(
                f"there is an entry: {known.effect} {kind} {pattern}",
                subject=pattern,
                remedy="replace it, or remove it",
            )
            error.code = "entry-exists"
            raise error
        expires = None if lifetime is None else time + lifetime
        tables.put(ENTRIES, key, codec.pack([effect, comment, author, node, time, expires]))
    if held > ENTRIES_MAX:
        raise Rejected(f"the lists take {ENTRIES_MAX} entries, not {held}", subject="greylist lists")
    return _count_change(tables, held)


def _remove(tables: Tables, time: int, items: list[Value]) -> tuple[int, list[list[str]]]:
    """Remove entries. Return the new revision, and the removed entries in the form of `ListChange.entries`."""
    held = read_number(tables, _HELD)
    removed = []
    for item in items:
        match item:
            case [str(which), str(kind), str(pattern)]:
                key = _key(which, kind, pattern)
            case _:
                raise Rejected("malformed entry", subject="greylist lists")
        row = tables.get(ENTRIES, key) if len(key) <= limits.KEY_BYTES else None
        entry = None if row is None else _entry(key, row)
        if entry is None or not entry.alive(time):
            raise Rejected(f"there is no {which} entry {kind} {pattern:.80}", subject="greylist lists")
        tables.delete(ENTRIES, key)
        removed.append([entry.effect, kind, pattern, entry.comment])
        held -= 1
    return _count_change(tables, held), removed


def _delete_expired(tables: Tables, time: int, added: int) -> int:
    """Delete expired entries if there may be no room for `added` more, and return how many were deleted."""
    room = added if has_safe_defaults() else COMMAND_ENTRIES
    if read_number(tables, _HELD) + room <= ENTRIES_MAX:
        return 0
    expired = [key for key, row in tables.scan(ENTRIES, limit=ENTRIES_MAX) if not _entry(key, row).alive(time)]
    for key in expired:
        tables.delete(ENTRIES, key)
    return len(expired)


def _count_change(tables: Tables, held: int) -> int:
    revision = read_revision(tables) + 1
    put_number(tables, _REVISION, revision)
    put_number(tables, _HELD, held)
    return revision


def _put_change(tables: Tables, revision: int, row: list[Value]) -> None:
    tables.put(CHANGES, NUMBER.pack(revision), codec.pack(row))
    trim_trail(tables, CHANGES, revision, row[-1], lambda stored: codec.unpack(stored)[-1])


def _check_change(change: Value) -> None:
    """Raise `Rejected` unless `change` is the [what, entries, number] of a valid `ListChange`."""
    match change:
        case ["added" | "removed", list(named), int(number)] if 0 < len(named) <= min(number, CHANGE_ENTRIES):
            if all(type(entry) is list and list(map(type, entry)) == 4 * [str] for entry in named):
                return
    raise Rejected("malformed change", subject="greylist lists")


def _check_origin(author: Value, node: Value, reason: Value) -> None:
    _check_text("author", author, limits.NAME_BYTES)
    _check_text("node", node, limits.NAME_BYTES)
    _check_text("reason", reason, COMMENT_CHARACTERS)


def _check_text(what: str, text: Value, characters: int) -> None:
    if type(text) is not str or len(text) > characters or not is_printable(text):
        raise Rejected(f"{what} takes one line of at most {characters} printable characters", subject=what)


def _key(which: str, kind: str, pattern: str) -> bytes:
    return f"{which}/{kind}/{pattern}".encode("utf-8", "replace")


@lru_cache(ENTRIES_MAX + COMMAND_ENTRIES)  # After each change, the tick thread reads all entries again.
def _entry(key: bytes, row: bytes) -> ListEntry:
    _, kind, pattern = key.decode().split("/", 2)
    effect, comment, author, node, added, expires = codec.unpack(row)
    return ListEntry(effect, kind, pattern, comment, author, node, added, expires)
