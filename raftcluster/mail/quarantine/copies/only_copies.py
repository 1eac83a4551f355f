"""The search for held messages that are on this host's disk and on no other.

The hosts that lack a message cannot be left to report it, since they may run no quarantine. So this host asks the
members for each of its messages until one has it. That answer holds while the member is down, and ends when it is
removed or runs as a new process, which may have an empty disk. Where many messages are in question, checksums of both
stores answer for most of them at once.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Mapping, Sequence
from typing import Final

from raftcluster.errors import RaftclusterError
from raftcluster.internal.background import Background
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.copies.backlog import Count, count
from raftcluster.mail.quarantine.copies.copies import Copies, ReadMembers
from raftcluster.mail.quarantine.file_sizes import group_of
from raftcluster.mail.quarantine.id_set import IdSet
from raftcluster.mail.quarantine.store import MessageStore

QUARANTINE_SEARCH_SECONDS: Final = 5.0
"""At this interval a node searches for messages that no other member has."""
HAND_OVER_SECONDS: Final = 10.0
"""Before it stops, a service waits at most this long for the members to fetch the messages that only it has."""


log = logging.getLogger("raftcluster.quarantine")

_HAND_OVER_PAUSE_SECONDS: Final = 0.1
"""While a stop waits for the copies, the searches are this far apart."""
_ASKED_AT_ONCE: Final = 1_000
"""This many messages are named in one request. For more than that, the checksums are compared first."""
_MESSAGES_PER_PAUSE: Final = 5_000
"""For this many messages without a copy, the pause between two questions about them grows by that between searches."""


class OnlyCopies(Background):
    """Finds the messages of which no other member is known to have a copy.

    It has a thread of its own, and any thread may call `count`.
    """

    def __init__(self, node_id: str, members: ReadMembers, store: MessageStore, copies: Copies) -> None:
        super().__init__(
            "only-copies", first_pause=QUARANTINE_SEARCH_SECONDS, postpone_seconds=QUARANTINE_SEARCH_SECONDS
        )
        self._node_id = node_id
        self._members = members
        self._store = store
        self._copies = copies
        self._unasked = IdSet()
        """The messages that this host has got since the last search."""
        self._held_by: dict[tuple[str, str], IdSet] = {}
        """The messages that a member was found to have, by the member's id and process."""
        self._waiting: list[tuple[float, IdSet]] = []
        """The messages without a copy, by the monotonic time at which they were first found so."""
        self._alone = IdSet()
        """The messages that have been without a copy for too long."""
        self._next_question = 0.0
        """The monotonic time at which the members are asked about `_alone` again."""
        self._known_sources: Mapping[str, str] = {}
        self._has_others = False
        self._is_stopping = False
        self._handed_over = threading.Event()
        """This is set once a stop has nothing to wait for."""
        copies.watch(self._unasked.add, self._forget)

    def count(self) -> Count:
        """Return the messages that have been without a copy for too long. This never waits."""
        return count(self._alone) if self._has_others else Count()

    def hand_over(self) -> None:
        """Wait until each message of this host is on another member too, but at most `HAND_OVER_SECONDS`.

        Call this before a stop, when no more messages come in. It waits only while a linked member runs the quarantine.
        """
        if self._closed.is_set() or not self._copies.sources():
            return
        self._is_stopping = True
        self._wake.set()
        if not self._handed_over.wait(HAND_OVER_SECONDS):
            log.warning("this host stops with held messages that no other host is known to have; they stay on its disk")

    def close(self) -> None:
        """End the thread, and the wait of `hand_over`. A second call does nothing."""
        self._handed_over.set()
        super().close()

    def _forget(self, ids: Sequence[str]) -> None:
        """Forget messages whose record has gone. This runs on the thread that copies messages."""
        for group in (self._unasked, self._alone, *self._held_by.copy().values()):
            group.remove(ids)

    def _step(self) -> float:
        is_last_search = self._is_stopping and not self._copies.has_unreported_captures()
        self._search()
        if is_last_search and not (self._copies.sources() and (self._waiting or self._alone)):
            self._handed_over.set()
        return QUARANTINE_SEARCH_SECONDS

    def _pause(self, seconds: float) -> None:
        super()._pause(_HAND_OVER_PAUSE_SECONDS if self._is_stopping else seconds)

    def _search(self) -> None:
        """Ask the members for the held messages that are here and, as far as is known, on no other member."""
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
        for since, group in self._waiting:
            self._ask_all(sources, group)
            if now - since >= limits.QUARANTINE_COPY_SECONDS:
                _move(group, self._alone)
        self._waiting = [(since, group) for since, group in self._waiting if group]
        if now >= self._next_question or sources != self._known_sources:
            self._ask_all(sources, self._alone)
            pause = QUARANTINE_SEARCH_SECONDS * (len(self._alone) // _MESSAGES_PER_PAUSE)
            self._next_question = time.monotonic() + pause
            self._known_sources = sources

    def _ask_all(self, sources: Mapping[str, str], group: IdSet) -> None:
        """Remove the messages from `group` that another member has, or that this host no longer holds."""
        for peer, process in sources.items():
            try:
                self._ask(peer, group, self._held_by.setdefault((peer, process), IdSet()))
            except RaftclusterError as error:
                log.debug("a member has not said which messages it has: %s", error)
        for ids in group.batches(_ASKED_AT_ONCE):
            group.remove({*ids} - {*filter(self._store.has_noted, self._copies.recorded(ids))})

    def _ask(self, peer: str, group: IdSet, held: IdSet) -> None:
        """Move the messages that a member has from `group` to `held`."""
        equal = self._copies.equal_groups(peer) if len(group) > _ASKED_AT_ONCE else set()
        if equal:
            for ids in group.batches(_ASKED_AT_ONCE):
                found = [ident for ident in ids if group_of(ident) in equal]
                held.add(found)
                group.remove(found)
        for ids in group.batches(_ASKED_AT_ONCE):
            found = self._copies.held_by(peer, ids)
            held.add(found)
            group.remove(found)


def _move(source: IdSet, target: IdSet) -> IdSet:
    for ids in source.batches(_ASKED_AT_ONCE):
        target.add(ids)
        source.remove(ids)
    return target
