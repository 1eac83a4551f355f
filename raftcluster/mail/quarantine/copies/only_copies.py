"""Detection of held messages that exist only on this host's disk.

The hosts that lack a message cannot be relied on to report that, since they may not run a quarantine. This host
therefore asks the members about each of its messages until one of them confirms that it has a copy. The confirmation
remains valid while that member is down. It is dropped when the member is removed, or when it restarts, because its disk
may then be empty. If many messages are in question, comparing the checksums of both stores settles most of them in one
step.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping, Sequence
from typing import Final

from raftcluster.errors import RaftclusterError
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.copies.backlog import Count, count
from raftcluster.mail.quarantine.copies.copies import Copies, ReadMembers
from raftcluster.mail.quarantine.file_sizes import group_of
from raftcluster.mail.quarantine.id_set import IdSet
from raftcluster.mail.quarantine.store import MessageStore

QUARANTINE_SEARCH_SECONDS: Final = 5.0
"""Interval at which a node searches for messages that no other member has."""
HAND_OVER_SECONDS: Final = 10.0
"""Maximum time that a stopping service waits for the members to fetch the messages that only it has."""


log = get_queued_logger("raftcluster.quarantine")

_HAND_OVER_PAUSE_SECONDS: Final = 0.1
"""Interval between searches while a shutdown waits for the copies."""
_IDS_PER_REQUEST: Final = 1_000
"""Maximum number of messages per request. If there are more, the checksums are compared first."""
_MESSAGES_PER_PAUSE: Final = 5_000
"""Number of messages without a copy elsewhere that adds one search interval to the pause between rechecks.

This throttles the repeated queries to the other members when there are many such messages.
"""


class OnlyCopies(Background):
    """Finds the messages that no other member is known to have a copy of.

    Runs on its own thread. `count` may be called from any thread.
    """

    def __init__(self, node_id: str, members: ReadMembers, store: MessageStore, copies: Copies) -> None:
        super().__init__(
            "only-copies", first_pause=QUARANTINE_SEARCH_SECONDS, postpone_seconds=QUARANTINE_SEARCH_SECONDS
        )
        self._node_id = node_id
        self._members = members
        self._store = store
        self._copies = copies
        # Messages that this host has received since the last search.
        self._unasked = IdSet()
        # Messages that a member was found to have, by (member id, process).
        self._held_by: dict[tuple[str, str], IdSet] = {}
        # Messages without a copy, grouped by the monotonic time at which that was first noticed.
        self._waiting: list[tuple[float, IdSet]] = []
        # Messages that have been without a copy for too long.
        self._uncopied = IdSet()
        # Monotonic time at which to ask the members about `_uncopied` again.
        self._next_recheck = 0.0
        self._known_sources: Mapping[str, str] = {}
        self._has_others = False
        self._is_stopping = False
        # Set once a shutdown has nothing left to wait for.
        self._handed_over = threading.Event()
        copies.watch(self._unasked.add, self._forget)

    def count(self) -> Count:
        """Count the messages that have been without a copy for too long. Never blocks.

        The count is 0 if this node is the only member.
        """
        return count(self._uncopied) if self._has_others else Count()

    def hand_over(self) -> None:
        """Wait up to `HAND_OVER_SECONDS` until every message on this host is also on another member.

        Call this before shutdown, once no more messages arrive. It waits only while a linked member runs the
        quarantine.
        """
        if self._closed.is_set() or not self._copies.sources():
            return
        self._is_stopping = True
        self._wake.set()
        if not self._handed_over.wait(HAND_OVER_SECONDS):
            log.warning(
                "stopping with held messages that no other host is known to have; they stay on this host's disk"
            )

    def close(self) -> None:
        """Stop the thread and unblock `hand_over`. Idempotent."""
        self._handed_over.set()
        super().close()

    def _forget(self, ids: Sequence[str]) -> None:
        """Forget messages whose record was removed. Runs on the thread that copies messages."""
        for group in (self._unasked, self._uncopied, *self._held_by.copy().values()):
            group.remove(ids)

    def _step(self) -> float:
        is_last_search = self._is_stopping and not self._copies.has_unreported_captures()
        self._search()
        if is_last_search and not (self._copies.sources() and (self._waiting or self._uncopied)):
            self._handed_over.set()
        return QUARANTINE_SEARCH_SECONDS

    def _pause(self, seconds: float) -> None:
        super()._pause(_HAND_OVER_PAUSE_SECONDS if self._is_stopping else seconds)

    def _search(self) -> None:
        """Ask the members about the local messages that no other member is known to have."""
        others = self._members().keys() - {self._node_id}
        self._has_others = bool(others)
        if not others:
            return
        now = time.monotonic()
        processes = self._copies.processes()
        for peer, process in list(self._held_by):
            if peer not in others or processes.get(peer, process) != process:
                self._waiting.append((now, self._held_by.pop((peer, process))))
        self._waiting.append((now, _move(self._unasked, IdSet())))
        sources = self._copies.sources()
        being_sent = list(self._copies.being_sent())
        for since, group in self._waiting:
            self._ask_all(sources, group)
            if now - since >= limits.QUARANTINE_COPY_SECONDS:
                on_their_way = group.among(being_sent)
                group.remove(on_their_way)
                _move(group, self._uncopied)
                group.add(on_their_way)
        self._waiting = [(since, group) for since, group in self._waiting if group]
        if now >= self._next_recheck or sources != self._known_sources:
            self._ask_all(sources, self._uncopied)
            pause = QUARANTINE_SEARCH_SECONDS * (len(self._uncopied) // _MESSAGES_PER_PAUSE)
            self._next_recheck = time.monotonic() + pause
            self._known_sources = sources

    def _ask_all(self, sources: Mapping[str, str], group: IdSet) -> None:
        """Remove the messages from `group` that another member has, or that this host no longer holds."""
        for peer, process in sources.items():
            try:
                self._ask(peer, group, self._held_by.setdefault((peer, process), IdSet()))
            except RaftclusterError as error:
                log.debug("a member did not report which messages it has: %s", error)
        for ids in group.batches(_IDS_PER_REQUEST):
            group.remove({*ids} - {*filter(self._store.has_noted, self._copies.recorded(ids))})

    def _ask(self, peer: str, group: IdSet, held: IdSet) -> None:
        """Move the messages that a member has from `group` to `held`."""
        equal = self._copies.equal_groups(peer) if len(group) > _IDS_PER_REQUEST else set()
        if equal:
            for ids in group.batches(_IDS_PER_REQUEST):
                found = [message_id for message_id in ids if group_of(message_id) in equal]
                held.add(found)
                group.remove(found)
        for ids in group.batches(_IDS_PER_REQUEST):
            found = self._copies.held_by(peer, ids)
            held.add(found)
            group.remove(found)


def _move(source: IdSet, target: IdSet) -> IdSet:
    for ids in source.batches(_IDS_PER_REQUEST):
        target.add(ids)
        source.remove(ids)
    return target
