"""Room in the quarantine: the alarm before a limit, its remedy, and eviction at a host's size limit.

The state machine evicts by itself at the cluster's limits. Only a host knows how full its store is, so it names the
messages that are to give way. They go on all hosts, so a host evicts nothing while it knows that another has more room.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

from raftcluster.internal.background import Background
from raftcluster.internal.host import Host
from raftcluster.internal.machine_parts import STATE
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.machine import NAME, RETENTION, HeldMessage, QuarantineFull, read_evictable, read_usage
from raftcluster.mail.quarantine.settings import (
    cluster_remedy,
    read_settings,
)
from raftcluster.mail.quarantine.store import SIZE_REMEDY, MessageStore

QUARANTINE_ALARM_SHARE: Final = 0.9
"""An alarm is raised when the messages take this share of a limit, so that it comes before mail has to wait."""
EVICTION_BEGINS: Final = 0.95
"""A host evicts when its store is this full. The rest is for the copies of mail that other hosts take."""
EVICTION_ENDS: Final = 0.94
"""It evicts until the store is this full, so that one act of the audit trail covers many messages."""
EVICTION_SECONDS: Final = 1.0
"""At this interval a host looks at how full its store is."""
RETENTION_REST_SECONDS: Final = 0.02
"""A host rests this long between two steps of a changed retention, so that checks of mail go first."""
_LACKS_OLDEST: Final = "this host lacks the oldest messages: discard those, or raise --quarantine-size"


def cluster_alarm(tables: ReadTables, now: int) -> str:
    """Return the alarm about the cluster's limits, which is empty while there is room or the oldest give way."""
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
    """Watches the size of this host's store. With `when_full=evict`, it has the oldest messages give way.

    It also sees to it that a changed retention reaches all messages. Any thread but the tick thread may call the
    methods.
    """

    def __init__(
        self, host: Host, store: MessageStore, limits_of_others: Callable[[], Mapping[str, int]] = dict
    ) -> None:
        """`limits_of_others` returns the size limits of the other hosts, by their names."""
        super().__init__("room", first_pause=EVICTION_SECONDS, postpone_seconds=EVICTION_SECONDS)
        self._host = host
        self._store = store
        self._evicting = threading.Lock()
        self._limits_of_others = limits_of_others
        self._obstacle = ""
        """This says why the last eviction could not give this host room, and what to do."""
        self._refusal = ""
        """The reason why the store has refused the last new message."""
        self._refused_at_size = 0
        self._refused_bytes = 0

    @contextmanager
    def reserved(self, needed: int, deadline: float) -> Iterator[None]:
        """Make room, if need be, for a new message that the block puts into the store, and note its refusal."""
        if self._store.size + needed > self._store.limit:
            self.make_room(needed, deadline)
        try:
            yield
        except QuarantineFull as error:
            if needed > self._store.limit:
                error.remedy = "raise --quarantine-size, which is less than this one message"
            self._refused_at_size = self._store.size
            self._refused_bytes = needed
            self._refusal = f"marked mail waits in Postfix's queue: {error}"
            raise
        self._refusal = ""

    def refusal(self) -> str:
        """Return the alarm about refused mail. It is empty again once the store has room for that, or has shrunk."""
        if self._store.size < self._refused_at_size:
            self._refusal = ""
        return self._refusal

    def alarm(self) -> str:
        """Return the alarm about the store's size, which is empty while there is room or the oldest give way."""
        store = self._store
        if store.size < QUARANTINE_ALARM_SHARE * store.limit:
            return ""
        usage = f"the quarantine uses {store.size} of {store.limit} bytes"
        if not self._is_evicting():
            return f"{usage}: {SIZE_REMEDY}"
        return f"{usage}, and {self._obstacle}" if self._obstacle else ""

    def make_room(self, needed: int, deadline: float) -> None:
        """Evict the oldest messages, if the settings say so, until `needed` more bytes fit well into the store.

        Nothing is evicted for a message that could never fit. Raises `Unavailable` and `OutcomeUnknown`.
        """
        store = self._store
        if needed > store.limit or store.size + needed <= EVICTION_BEGINS * store.limit or not self._is_evicting():
            self._obstacle = ""
            return
        with self._evicting:
            if larger := [(limit, name) for name, limit in self._limits_of_others().items() if limit > store.limit]:
                limit, name = max(larger)
                self._obstacle = (
                    f"it evicts nothing, because {name} has room for {limit}: give all hosts the same --quarantine-size"
                )
                return
            while not self._closed.is_set() and (excess := store.size + needed - EVICTION_ENDS * store.limit) > 0:
                if not self._evict(excess, deadline):
                    return

    def _evict(self, excess: float, deadline: float) -> bool:
        """Evict one batch of the oldest messages, for `excess` bytes at most. Return False if none could go."""
        oldest = self._host.query(NAME, read_evictable, consistency="linearizable", deadline=deadline)
        chosen = self._choose(oldest, excess)
        # A host that is too small for the cluster's mail lacks the oldest messages. It must not take them from all.
        self._obstacle = _LACKS_OLDEST if oldest and not chosen else ""
        if not chosen:
            return False
        began = time.time()
        gone = self._host.propose(NAME, ["evict", chosen, self._host.name], deadline=deadline)
        for ident in gone:
            self._store.remove(ident.hex(), written_before=began)
        return bool(gone)

    def _choose(self, oldest: list[HeldMessage], excess: float) -> list[bytes]:
        """Return the oldest messages that free `excess` bytes, or none if this host lacks most of the oldest."""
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
        """Make entries of the log until a changed retention has reached all messages. An idle cluster makes none."""
        while self._host.query(NAME, lambda tables, now: tables.get(STATE, RETENTION)) is not None:
            self._host.propose(NAME, ["evict", [], self._host.name])  # It does nothing, but a tick follows it.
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
