"""The backlog: the held messages that this host lacks, and what is known about where they are.

A missing message starts in the group *to fetch*. It becomes *lost* if all members report that they do not have it. It
becomes *away* if no linked member has it and some other member has no link, unless the message dates from before this
host joined. A message that was held a moment ago is not *due* yet and is not counted, because ordinary traffic must not
make a host unready. Nor does it become due while it is arriving, however long that takes.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from raftcluster.mail.quarantine.id_set import IdSet

_BATCH_IDS: Final = 1_000
"""Maximum number of ids moved per acquisition of the lock."""


class Count(NamedTuple):
    """A number of messages, and the id of one as an example, normally the oldest. The id is empty if there are none."""

    number: int = 0
    example: str = ""

    def plus(self, other: Count) -> Count:
        """Return the sum of both counts."""
        return Count(self.number + other.number, self.example or other.example)


class Tally(NamedTuple):
    """Counts of the messages that this host should have by now but does not, for each group of the `Backlog`."""

    to_fetch: Count
    away: Count
    lost: Count
    is_complete: bool
    """False while the cluster may hold messages that this host should have, but does not know about yet."""


class _Pending(NamedTuple):
    """A recently held message that is not counted yet. It joins `group` at the monotonic time `due`."""

    due: float
    group: IdSet
    is_arriving: bool = False


class Backlog:
    """The messages that have a record but no file on this host. One thread changes it; any thread may call `tally`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # Messages that are not due yet, by id.
        self._pending: dict[str, _Pending] = {}
        self._to_fetch = IdSet()
        self._away = IdSet()
        self._lost = IdSet()
        self._groups = (self._to_fetch, self._away, self._lost)
        self._is_complete = False

    def tally(self) -> Tally:
        """Count the missing messages in each group, except those that were held too recently to be due."""
        with self._lock:
            self._promote_due()
            return Tally(count(self._to_fetch), count(self._away), count(self._lost), self._is_complete)

    def batches(self, size: int) -> Iterator[list[str]]:
        """Yield the ids of all messages, due or not, in lists of up to `size`."""
        with self._lock:
            pending = IdSet(self._pending)
        for group in (pending, *self._groups):
            yield from group.batches(size)

    def among(self, ids: Sequence[str]) -> set[str]:
        """Return the subset of `ids` that is in the backlog."""
        with self._lock:
            return self._due_among(ids) | (self._pending.keys() & ids)

    def due_among(self, ids: Sequence[str]) -> set[str]:
        """Return the subset of `ids` that is in the backlog and should have arrived by now."""
        with self._lock:
            self._promote_due()
            return self._due_among(ids)

    def add(self, seconds: Mapping[str, float]) -> None:
        """Add missing messages, unless they are already in the backlog.

        `seconds` maps each id to the grace period after which the message counts as missing.
        """
        now = time.monotonic()
        new = seconds.keys() - self.among(list(seconds))
        with self._lock:
            self._pending.update(
                {message_id: _Pending(now + seconds[message_id], self._to_fetch) for message_id in new}
            )
            self._promote_due()

    def set_arriving(self, ids: Sequence[str], is_arriving: bool) -> None:
        """Record whether a transfer of these messages is under way. This does not affect those that are already due."""
        with self._lock:
            for message_id in self._pending.keys() & ids:
                self._pending[message_id] = self._pending[message_id]._replace(is_arriving=is_arriving)
            self._promote_due()

    def mark_complete(self) -> None:
        """Record that all missing messages have now been added."""
        self._is_complete = True

    def mark_arrived(self, message_id: str) -> bool:
        """Remove a message that was fetched.

        If it was *away* or *lost*, the other messages in that group may be available too, so they move back to *to
        fetch*. Return True if the group had any others.
        """
        with self._lock:
            self._promote_due()
            self._pending.pop(message_id, None)
            group = next((each for each in self._groups if message_id in each), None)
            if group is None:
                return False
            self._is_complete = False  # More may have been held while this host was fetching what was due.
            group.remove([message_id])
        if not group or group is self._to_fetch:
            return False
        self._requeue(group)
        return True

    def mark_away(self, ids: Sequence[str]) -> None:
        """Record that no linked member has these messages. Lost messages remain lost."""
        self._move(ids, self._to_fetch, self._away)

    def mark_lost(self, ids: Sequence[str]) -> None:
        """Record that no member has these messages."""
        self._move(ids, self._to_fetch, self._lost)
        self._move(ids, self._away, self._lost)

    def expect_away(self) -> None:
        """Move the *away* messages back to *to fetch*, because a member that may have them has connected."""
        self._requeue(self._away)

    def remove(self, ids: Sequence[str]) -> None:
        """Forget these messages."""
        with self._lock:
            for message_id in ids:
                self._pending.pop(message_id, None)
            for group in self._groups:
                group.remove(ids)

    def _due_among(self, ids: Sequence[str]) -> set[str]:
        return {message_id for group in self._groups if group for message_id in group.among(ids)}

    def _promote_due(self) -> None:
        now = time.monotonic()
        due = {
            message_id: pending.group
            for message_id, pending in self._pending.items()
            if pending.due <= now and not pending.is_arriving
        }
        for group in self._groups:
            group.add(message_id for message_id in due if due[message_id] is group)
        for message_id in due:
            del self._pending[message_id]

    def _requeue(self, group: IdSet) -> None:
        with self._lock:
            pending = list(self._pending)
        self._move(pending, group, self._to_fetch)
        for ids in group.batches(_BATCH_IDS):
            self._move(ids, group, self._to_fetch)

    def _move(self, ids: Sequence[str], source: IdSet, target: IdSet) -> None:
        with self._lock:
            moved = source.among(ids)
            target.add(moved)
            source.remove(moved)
            for message_id in self._pending.keys() & ids:
                if self._pending[message_id].group is source:
                    self._pending[message_id] = self._pending[message_id]._replace(group=target)


def count(ids: IdSet) -> Count:
    """Return the number of `ids`, with the oldest as the example."""
    return Count(len(ids), "".join(ids.after("", 1)))
