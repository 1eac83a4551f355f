"""Queries on the configuration's history, which read the local tables in small steps to avoid stalling the node."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.config import limits
from raftcluster.config.change_chain import Proof, ProofPosition, prove, read_proof
from raftcluster.config.machine import (
    NAME,
    ChangePage,
    ConfigVersion,
    read_at,
    read_changed_keys,
    read_log,
    read_revision,
)
from raftcluster.config.rules import KeyFilter, any_key, check_prefix, check_revision
from raftcluster.errors import Rejected
from raftcluster.internal.host import Host
from raftcluster.internal.machines.absence import look_up

KEYS: Final = 50  # keys read per step; each takes up to a millisecond on the tick thread
ACCESS_LINKS: Final = "help-desk/links/"
"""Prefix of the keys that hold help desk links, which grant access and are not settings.

A rollback without a prefix leaves them unchanged.
"""
SHARED_FILE_NAME: Final = r"[^/.]*\.[^/]*$"
"""Pattern of the names below `files/` that are reserved for shared files. The other keys there are an application's."""
RECENT_CHANGES: Final = 200
"""Up to this many changes apart, two revisions are compared only in the keys that changed between them."""
ROWS: Final = 100  # rows verified per step


class Difference(NamedTuple):
    """A key with different values at two revisions."""

    key: str
    before: ConfigVersion | None
    """The version at the first revision, or None if the key was not set."""
    after: ConfigVersion | None


def list_changes(
    host: Host, prefix: str, limit: int, before: int | None = None, is_visible: KeyFilter = any_key
) -> list[ConfigVersion]:
    """Return the latest changes, newest first. See `Config.log`."""

    def read(before: int, limit: int) -> ChangePage:
        return host.query(NAME, lambda tables, _: read_log(tables, prefix, before, limit))

    check_prefix(prefix)
    reached = newest_revision(host) + 1
    if before is not None:
        check_revision(before)
        reached = min(before, reached)
    found: list[ConfigVersion] = []
    while reached > 1 and len(found) < limit:
        page = read(reached, limit - len(found))
        found += [each for each in page.changes if is_visible(each.key)]
        reached = page.reached
    return found


def values_at(host: Host, revision: int, prefix: str) -> dict[str, ConfigVersion]:
    """Return the versions that the keys with `prefix` had at `revision`. See `Config.at`."""

    def read(after: str) -> list[ConfigVersion]:
        return host.query(NAME, lambda tables, _: read_at(tables, prefix, revision, after, KEYS))

    check_prefix(prefix)
    _check_reached(host, revision)
    found: dict[str, ConfigVersion] = {}
    after = ""
    while page := read(after):
        found |= {each.key: each for each in page if not each.deleted}
        after = page[-1].key
    return found


def differences(host: Host, first: int, second: int | None, prefix: str) -> list[Difference]:
    """Return the keys whose values differ between two revisions. See `Config.diff`."""
    check_prefix(prefix)
    _check_reached(host, first)
    last = newest_revision(host) if second is None else second
    _check_reached(host, last)
    low, high = sorted((first, last))
    changed = host.query(NAME, lambda tables, _: read_changed_keys(tables, low, high, RECENT_CHANGES))
    if changed is None:
        before, after = (values_at(host, revision, prefix) for revision in (first, last))
    else:
        keys = sorted(key for key in changed if key.startswith(prefix))
        before, after = (_versions_at(host, revision, keys) for revision in (first, last))
    pairs = [Difference(key, before.get(key), after.get(key)) for key in sorted(before.keys() | after.keys())]
    return [each for each in pairs if _packed(each.before) != _packed(each.after)]


def reversal(found: Sequence[Difference]) -> tuple[list[list[Value]], list[list[Value]]]:
    """Return the conditions and changes of a transaction that reverts these differences.

    Raises `Rejected` if there are too many for one transaction.
    """
    if len(found) > limits.TRANSACTION_KEYS:
        text = f"{len(found)} keys would change, more than {limits.TRANSACTION_KEYS} at once"
        raise Rejected(text, subject="rollback", remedy="specify a prefix")
    conditions = [[key, "revision", after.revision if after else 0] for key, _, after in found]
    return conditions, [["set", key, before.value] if before else ["delete", key] for key, before, _ in found]


def verify(host: Host) -> Proof:
    """Verify the hash chain of the history, step by step. See `Config.verify`."""

    def advance(position: ProofPosition) -> ProofPosition:
        return host.query(NAME, lambda tables, _: prove(tables, position, ROWS))

    position = ProofPosition()
    while not position.done:
        position = advance(position)
    return host.query(NAME, lambda tables, _: read_proof(tables, position))


def newest_revision(host: Host) -> int:
    """Return the newest revision that this node has applied."""
    return host.query(NAME, lambda tables, _: read_revision(tables))


def _check_reached(host: Host, revision: int) -> None:
    """Raise `Rejected` unless the revision exists."""

    def check() -> None:
        if revision > (last := newest_revision(host)):
            raise Rejected(f"there is no revision {revision}", subject="revision", remedy=f"the newest is {last}")

    check_revision(revision)
    look_up(host, NAME, check)


def _versions_at(host: Host, revision: int, keys: Sequence[str]) -> dict[str, ConfigVersion]:
    """Like `values_at`, for keys that have a history. Such a key is the first of those that begin with it."""

    def read(key: str) -> list[ConfigVersion]:
        return host.query(NAME, lambda tables, _: read_at(tables, key, revision, "", 1))

    return {each.key: each for key in keys for each in read(key) if not each.deleted}


def _packed(version: ConfigVersion | None) -> bytes:
    """Return the version's value packed for comparison. A direct comparison would treat `True` as equal to 1."""
    return b"" if version is None else codec.pack(version.value)
