"""Queries on the configuration's history, which read the local tables in small steps to avoid stalling the node."""

__lazy_modules__ = ["raftcluster.config.change_chain"]

import re
from collections.abc import Iterator, Sequence
from typing import Final

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.config import limits
from raftcluster.config.change_chain import ProofPosition, prove, read_proof
from raftcluster.config.machine import (
    NAME,
    ChangePage,
    KeyVersions,
    read_at,
    read_changed_keys,
    read_log,
    read_revision,
)
from raftcluster.config.results import ConfigVersion, Difference, Proof
from raftcluster.config.rules import KeyFilter, any_key, check_prefix, check_revision
from raftcluster.errors import Rejected
from raftcluster.internal.arguments import to_count
from raftcluster.internal.host import Host
from raftcluster.internal.machines.absence import look_up

KEYS: Final = 100  # keys read per step, which takes a millisecond or two on the tick thread
ACCESS_LINKS: Final = "help-desk/links/"
"""Prefix of the keys that hold help desk links, which grant access and are not settings."""
SHARED_FILE_NAME: Final = r"[^/.]*\.[^/]*$"
"""Pattern of the names below `files/` that are reserved for shared files. The other keys there are an application's."""
OWN_KEYS: Final = (("files/", re.compile(f"files/{SHARED_FILE_NAME}")), (ACCESS_LINKS, re.compile(ACCESS_LINKS)))
"""The folder and the pattern of the keys that have commands of their own. A rollback of a wider prefix omits them."""
RECENT_CHANGES: Final = 200
"""Up to this many changes apart, two revisions are compared only in the keys that changed between them."""
ROWS: Final = 100  # rows verified per step


class History:
    """The history of the keys that have a prefix, and that the reader may see.

    Each query has a form that yields its result in pages of bounded size, so that a listing need not fit in memory.
    """

    def __init__(self, host: Host, prefix: str, is_visible: KeyFilter = any_key) -> None:
        check_prefix(prefix)
        self._host = host
        self._prefix = prefix
        self._is_visible = is_visible

    def log(self, limit: int, before: int | None = None) -> list[ConfigVersion]:
        """Return the latest changes, newest first. See `Config.log`."""
        return [each for page in self.log_pages(limit, before) for each in page]

    def at(self, revision: int) -> dict[str, ConfigVersion]:
        """Return the versions that the keys had at `revision`. See `Config.at`."""
        return {each.key: each for page in self.at_pages(revision) for each in page}

    def diff(self, first: int, second: int | None) -> list[Difference]:
        """Return the keys whose values differ between two revisions. See `Config.diff`."""
        return [each for page in self.diff_pages(first, second) for each in page]

    def log_pages(self, limit: int, before: int | None) -> Iterator[list[ConfigVersion]]:
        """Yield the result of `log` in pages."""

        def read(before: int, limit: int) -> ChangePage:
            return self._host.query(NAME, lambda tables, _: read_log(tables, self._prefix, before, limit))

        missing = to_count(limit, "limit")
        reached = newest_revision(self._host) + 1
        if before is not None:
            check_revision(before)
            reached = min(before, reached)
        while reached > 1 and missing > 0:
            changes, reached = read(reached, missing)
            visible = [each for each in changes if self._is_visible(each.key)]
            missing -= len(visible)
            yield visible

    def at_pages(self, revision: int) -> Iterator[list[ConfigVersion]]:
        """Yield the result of `at` in pages."""
        _check_reached(self._host, revision)
        for page in self._all_keys([revision]):
            yield [version for key, (version,) in page if version and self._is_visible(key)]

    def diff_pages(self, first: int, second: int | None) -> Iterator[list[Difference]]:
        """Yield the result of `diff` in pages."""
        _check_reached(self._host, first)
        last = newest_revision(self._host) if second is None else second
        _check_reached(self._host, last)
        revisions = [first, last]
        low, high = sorted(revisions)
        changed = self._host.query(NAME, lambda tables, _: read_changed_keys(tables, low, high, RECENT_CHANGES))
        for page in self._all_keys(revisions) if changed is None else self._changed_keys(revisions, changed):
            yield [
                Difference(key, before, after)
                for key, (before, after) in page
                if _packed(before) != _packed(after) and self._is_visible(key)
            ]

    def _all_keys(self, revisions: list[int]) -> Iterator[list[KeyVersions]]:
        after = ""
        while page := self._read_at(self._prefix, revisions, after, KEYS):
            yield page
            after = page[-1].key

    def _changed_keys(self, revisions: list[int], keys: set[str]) -> Iterator[list[KeyVersions]]:
        # A key that has a history is the first of those that begin with it.
        return (self._read_at(key, revisions, "", 1) for key in sorted(keys) if key.startswith(self._prefix))

    def _read_at(self, prefix: str, revisions: list[int], after: str, limit: int) -> list[KeyVersions]:
        return self._host.query(NAME, lambda tables, _: read_at(tables, prefix, revisions, after, limit))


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


def _packed(version: ConfigVersion | None) -> bytes:
    """Return the version's value packed for comparison. A direct comparison would treat `True` as equal to 1."""
    return b"" if version is None else codec.pack(version.value)
