"""Quarantine capacity: the alarm as a limit approaches, its remedy, and eviction at a host's size limit.

With `when_full=evict`, the state machine evicts automatically at the cluster's limits. Only a host knows how full its
store is, so at the store's limit the host chooses the messages to evict. Eviction removes those messages from all
hosts, so a host evicts nothing while it knows that another host has a higher limit.
"""

__lazy_modules__ = ["raftcluster.mail.quarantine.store"]

import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.host import Host
from raftcluster.internal.machines.machine_parts import NUMBER, STATE
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.machine import (
    EXPIRIES,
    NAME,
    RETENTION,
    STATES,
    HeldMessage,
    MessageState,
    read_evictable,
    read_usage,
)
from raftcluster.mail.quarantine.rules import QuarantineFull
from raftcluster.mail.quarantine.settings import (
    cluster_remedy,
    read_settings,
)
from raftcluster.mail.quarantine.store import SIZE_REMEDY, MessageStore

QUARANTINE_ALARM_SHARE: Final = 0.9
"""Share of a limit at which an alarm is raised, so that the alarm comes before mail has to wait."""
EVICTION_BEGINS: Final = 0.95
"""High-water mark: the share of the store's limit at which a host starts evicting.

The remaining space is left for copies of other hosts' mail.
"""
EVICTION_ENDS: Final = 0.94
"""Low-water mark at which eviction stops. The gap between both marks lets one audit entry cover many messages."""
EVICTION_SECONDS: Final = 1.0
"""Interval at which a host checks how full its store is."""
RETENTION_REST_SECONDS: Final = 0.02
"""Pause between the steps of applying a changed retention, so that mail checks take priority."""
_LACKS_OLDEST: Final = "this host lacks the oldest messages: discard those, or raise --quarantine-size"


def cluster_alarm(tables: ReadTables, now: int) -> str:
    """Return the alarm about the cluster's limits, or "" if there is enough capacity or eviction is enabled."""
    settings = read_settings(tables)
    messages, size = read_usage(tables)
    if settings.when_full == "evict":
        return ""
    if messages >= QUARANTINE_ALARM_SHARE * settings.messages:
        usage = f"the quarantine holds {messages} of {settings.messages} messages"
    elif size >= QUARANTINE_ALARM_SHARE * settings.envelope_bytes:
        usage = f"the envelopes in the quarantine take {size} of {settings.envelope_bytes} bytes"
    else:
        return ""
    return f"{usage}, and at the limit marked mail waits in the mail server's queue: {cluster_remedy(settings)}"


class StoreRoom(Background):
    """Monitors the size of this host's store. With `when_full=evict`, it evicts the oldest messages.

    It also ensures that a changed retention is applied to all messages. May be used from any thread except the tick
    thread.
    """

    def __init__(self, host: Host, store: MessageStore, limits_of_others: Callable[[], Mapping[str, int]]) -> None:
        """Prepare to monitor `store`. `limits_of_others` returns the other hosts' size limits, by host name."""
        super().__init__("room", first_pause=EVICTION_SECONDS, postpone_seconds=EVICTION_SECONDS)
        self._host = host
        self._store = store
        self._evicting = threading.Lock()
        self._arriving_lock = threading.Lock()
        # Total size of the new messages that are being written, all of which need room.
        self._arriving_bytes = 0
        self._limits_of_others = limits_of_others
        # Why the last eviction could not free space on this host, and what to do about it.
        self._eviction_blocker = ""
        # Why the store refused the last new message.
        self._refusal = ""
        self._refused_at_size = 0
        self._refused_bytes = 0

    @contextmanager
    def reserved(self, needed: int, deadline: float) -> Iterator[None]:
        """Evict messages, if necessary and allowed, so that the `with` block can store `needed` bytes.

        If the block raises `QuarantineFull`, the reason is recorded for `refusal`.
        """
        store = self._store
        counted = needed if needed <= store.limit else 0  # Nothing is evicted for a message that can never fit.
        with self._arriving_lock:
            self._arriving_bytes += counted
            arriving = min(self._arriving_bytes, store.limit)
        try:
            if counted and store.size + arriving > store.limit:
                self.make_room(arriving, deadline)
            yield
        except QuarantineFull as error:
            if needed > self._store.limit:
                error.remedy = "raise --quarantine-size, which is smaller than this message"
            self._refused_at_size = self._store.size
            self._refused_bytes = needed
            self._refusal = f"marked mail waits in Postfix's queue: {error}"
            raise
        finally:
            with self._arriving_lock:
                self._arriving_bytes -= counted
        self._refusal = ""

    def refusal(self) -> str:
        """Return the alarm about refused mail, or "" if there is none.

        The alarm clears once the store has shrunk, has room for the refused message, or has accepted a new one.
        """
        if self._store.size < self._refused_at_size:
            self._refusal = ""
        return self._refusal

    def alarm(self) -> str:
        """Return the alarm about the store's size, or "" if there is enough space or eviction is working."""
        store = self._store
        if store.size < QUARANTINE_ALARM_SHARE * store.limit:
            return ""
        usage = f"the quarantine uses {store.size} of {store.limit} bytes"
        if not self._is_evicting():
            return f"{usage}: {SIZE_REMEDY}"
        return f"{usage}, and {self._eviction_blocker}" if self._eviction_blocker else ""

    def make_room(self, needed: int, deadline: float) -> None:
        """Evict the oldest messages, if the settings allow it, until `needed` more bytes fit with some headroom.

        Nothing is evicted for a message that could never fit, while another host has a higher limit, or if this host
        lacks at least half of the oldest messages. Raises `Unavailable` and `OutcomeUnknown`.
        """
        store = self._store
        if needed > store.limit or store.size + needed <= EVICTION_BEGINS * store.limit or not self._is_evicting():
            self._eviction_blocker = ""
            return
        with self._evicting:
            if larger := [(limit, name) for name, limit in self._limits_of_others().items() if limit > store.limit]:
                limit, name = max(larger)
                self._eviction_blocker = (
                    f"it evicts nothing, because {name} has room for {limit}: give all hosts the same --quarantine-size"
                )
                return
            while not self._closed.is_set() and (excess := store.size + needed - EVICTION_ENDS * store.limit) > 0:
                if not self._evict(excess, deadline):
                    return

    def _evict(self, excess: float, deadline: float) -> bool:
        """Evict at most one batch of the oldest messages to free `excess` bytes. Return False if none was evicted."""
        oldest = self._host.query(NAME, read_evictable, consistency="linearizable", deadline=deadline)
        chosen = self._choose(oldest, excess)
        # A host that is too small for the cluster's mail lacks the oldest messages. It must not evict them from all
        # hosts.
        self._eviction_blocker = _LACKS_OLDEST if oldest and not chosen else ""
        if not chosen:
            return False
        began = time.time()
        gone = self._host.propose(NAME, ["evict", chosen, self._host.name], deadline=deadline)
        for message_id in gone:
            self._store.remove(message_id.hex(), written_before=began)
        return bool(gone)

    def _choose(self, oldest: list[HeldMessage], excess: float) -> list[bytes]:
        """Return the ids of the oldest messages whose eviction would free `excess` bytes on this host.

        The list is empty unless this host has the files of more than half of `oldest`.
        """
        stored = [each for each in oldest if each.content.id.hex() in self._store]
        if 2 * len(stored) <= len(oldest):
            return []
        chosen: list[bytes] = []
        for message in stored:
            if excess <= 0:
                break
            chosen.append(message.content.id)
            excess -= message.content.size
        return chosen

    def _is_evicting(self) -> bool:
        return self._host.query(NAME, lambda tables, now: read_settings(tables)).when_full == "evict"

    def apply_retention(self) -> None:
        """Append no-op log entries until a changed retention has been applied to all messages.

        The state machine updates one batch of messages per log entry, so an idle cluster would otherwise stall.
        """
        while self._host.query(NAME, lambda tables, now: tables.get(STATE, RETENTION)) is not None:
            self._host.propose(NAME, ["evict", [], self._host.name])  # A no-op, but it triggers a tick.
            if self._closed.wait(RETENTION_REST_SECONDS):
                return

    def _step(self) -> float:
        if self._refusal:
            with suppress(QuarantineFull, OSError):
                self._store.check_room(self._refused_bytes)
                self._refusal = ""
        self.make_room(0, EVICTION_SECONDS)
        self.apply_retention()
        return EVICTION_SECONDS


def read_next_to_expire(tables: ReadTables) -> MessageState | None:
    """Return the state of the message that expires first, or None if no message is held."""
    for key, _ in tables.scan(EXPIRIES, limit=1):
        if (row := tables.get(STATES, key[NUMBER.size :])) is not None:
            return MessageState.of(row)
    return None
