"""Verification of the hash chain formed by the configuration's changes. This module does no I/O.

Each row of `changes` holds the SHA-256 of the previous row and of every version that the change created. `state` holds
the digest of the newest row. A damaged row, version or part of a large value can therefore be detected and identified
by its revision. A single digest recorded elsewhere, such as on another node, authenticates everything before it. Only
such a digest can reveal a chain that was rewritten entirely.

The chain starts at the oldest change that is still listed. Nothing can be proven about versions that were dropped from
the history.
"""

from itertools import islice
from typing import NamedTuple

from raftcluster import codec
from raftcluster.config.blobs import read_packed
from raftcluster.config.machine import (
    BLOB,
    CHANGES,
    DELETED,
    DROPPED,
    HEAD,
    HISTORY,
    NO_DIGEST,
    VALUES,
    digest_of,
    read_kept,
    read_revision,
)
from raftcluster.config.paging import PageBudget
from raftcluster.config.results import Proof
from raftcluster.errors import FrameError
from raftcluster.internal.machines.machine_parts import NUMBER, STATE, read_number, scan_lazily
from raftcluster.machine import ReadTables


class ProofPosition(NamedTuple):
    """The progress of an incremental verification of the hash chain."""

    revision: int = 0
    """The revision of the last change that was verified."""
    digest: bytes | None = None
    """The digest of the last verified change, or None before the first."""
    key: bytes = b""
    """The scan position in the `history` and `values` tables, which are checked after all changes."""
    done: bool = False
    bad: int | None = None
    """The first revision found to be altered, if any."""
    reason: str = ""


def read_proof(tables: ReadTables, position: ProofPosition) -> Proof:
    """Return the result of the verification. Call this once `position.done` is true."""
    head = tables.get(STATE, HEAD) or NO_DIGEST
    return Proof(read_number(tables, DROPPED) + 1, read_revision(tables), head.hex(), position.bad, position.reason)


def prove(tables: ReadTables, position: ProofPosition, limit: int) -> ProofPosition:
    """Verify about `limit` more rows, and return the new position. The configuration may change between calls."""
    if position.revision < read_revision(tables):
        return _verify_changes(tables, position, limit)
    if position.digest is not None and position.digest != tables.get(STATE, HEAD):
        return _failed(position, position.revision, "the record of this change was altered")
    return _verify_rows(tables, position, limit)


def _verify_changes(tables: ReadTables, position: ProofPosition, limit: int) -> ProofPosition:
    """Verify that the next changes, and the versions that they created, are unaltered."""
    dropped = read_number(tables, DROPPED)
    if position.revision < dropped or position.digest is None:
        position = ProofPosition(dropped)
    versions = 0
    budget = PageBudget()
    for stamp, row in islice(scan_lazily(tables, CHANGES, NUMBER.pack(position.revision + 1)), limit):
        revision = position.revision + 1
        if stamp != NUMBER.pack(revision):
            break
        digest = digest_of(stamp + row)
        try:
            before, _, changed = codec.unpack(row)
            if position.digest is not None and before != position.digest:
                altered = revision - 1 if digest == _expected_digest(tables, revision) else revision
                return _failed(position, altered, "the record of this change was altered")
            for key, number, expected in changed:
                problem, read = _check_version(tables, key.encode(), stamp, number, expected)
                if problem:
                    return _failed(position, revision, f"{key}: {problem}")
                budget.spend(0, unpacked=read)
                versions += 1
        except (ValueError, TypeError, AttributeError, FrameError) as error:
            return _failed(position, revision, f"the record of this change cannot be read: {error}"[:200])
        position = position._replace(revision=revision, digest=digest)
        if budget.is_spent or versions >= limit:
            return position
    following = position.revision + 1
    if following <= read_revision(tables) and tables.get(CHANGES, NUMBER.pack(following)) is None:
        return _failed(position, following, "the record of this change is missing")
    return position


def _check_version(tables: ReadTables, name: bytes, stamp: bytes, number: int, expected: bytes) -> tuple[str, int]:
    """Check the version of the key `name` that one change created.

    Return the problem found, or "" if there is none, and the number of bytes read.
    """
    version = tables.get(HISTORY, name + b"\0" + stamp)
    kept = read_kept(tables, name)
    if number <= kept.forgotten:
        return ("", 0) if version is None else ("a dropped version exists", 0)
    if version is None:
        return "its version is missing", 0
    if digest_of(version) != expected:
        return "its version was altered", 0
    _, kind, content, *_ = codec.unpack(version)
    if kind == BLOB and digest_of(read_packed(tables, content[0])) != content[0]:
        return "the parts of its value were altered", 0
    if number == kept.changes and tables.get(VALUES, name) != (None if kind == DELETED else version):
        return "its value differs from its newest version", 0
    return "", len(version) + (content[1] if kind == BLOB else 0)


def _verify_rows(tables: ReadTables, position: ProofPosition, limit: int) -> ProofPosition:
    """Verify the next rows of `history` and `values`: each must have been created by a recorded change."""
    dropped = NUMBER.pack(read_number(tables, DROPPED))
    keys_of: dict[bytes, set[str]] = {}  # cache by revision, since many rows share one
    budget = PageBudget()
    for table, mark in ((HISTORY, b"h"), (VALUES, b"v")):
        if position.key[:1] > mark:
            continue
        rows = scan_lazily(tables, table, position.key[1:] if position.key[:1] == mark else b"")
        for count, (key, row) in enumerate(rows, 1):
            name, _, stamp = key.partition(b"\0") if table == HISTORY else (key, b"", NUMBER.pack(_revision_of(row)))
            if stamp not in keys_of:
                change = tables.get(CHANGES, stamp)
                keys_of[stamp] = set() if change is None else {each[0] for each in codec.unpack(change)[2]}
                budget.spend(len(change or b""))
            text = name.decode(errors="replace")
            is_listed = text in keys_of[stamp] or stamp <= dropped
            if not is_listed or tables.get(HISTORY, name + b"\0" + stamp) != row:
                return _failed(
                    position, int.from_bytes(stamp[:8]), f"{text}: its row in {table} was not created by any change"
                )
            budget.spend(0, unpacked=len(row))
            if count == limit or budget.is_spent:
                return position._replace(key=mark + key + b"\0")
        position = position._replace(key=bytes([mark[0] + 1]))
    return position._replace(done=True)


def _expected_digest(tables: ReadTables, revision: int) -> bytes | None:
    """Return the digest of the change `revision` as recorded by the next change, or by `HEAD` for the newest."""
    following = tables.get(CHANGES, NUMBER.pack(revision + 1))
    return tables.get(STATE, HEAD) if following is None else bytes(codec.unpack(following)[0])


def _revision_of(version: bytes) -> int:
    """Return the revision of a packed version. If it is unreadable, return 0, which is never a change's revision."""
    try:
        revision = codec.unpack(version)[0]
    except FrameError, TypeError, IndexError, KeyError:
        return 0
    return revision if type(revision) is int and 0 <= revision < 2**63 else 0


def _failed(position: ProofPosition, revision: int, reason: str) -> ProofPosition:
    return position._replace(done=True, bad=revision, reason=reason)
