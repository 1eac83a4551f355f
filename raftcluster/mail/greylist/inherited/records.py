"""Lookup of the records that were imported under a previous greylister's own keys. See `key_schemes`.

Each key scheme in the setting `inherited` has an end time. Until then, a node looks up a mail's keys under that scheme
before it submits the check. If the previous greylister would have let the mail pass, the mail passes, and a `merge`
command gives its triplet an ordinary record. If that command is lost, the triplet's next mail submits it again. The
state machine is unaware of all this: it sees only records without addresses, which expire like any others.
"""

import sys
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.internal.host import Host
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system import forks
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist import reasons
from raftcluster.mail.greylist.findings import Findings
from raftcluster.mail.greylist.inherited.key_schemes import from_setting
from raftcluster.mail.greylist.machine.check import KEY_AT, Mail
from raftcluster.mail.greylist.machine.machine import NAME, read_record, read_settings
from raftcluster.mail.greylist.machine.record import Record, node_label
from raftcluster.mail.greylist.machine.rules import PASS, pack_triplet
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.greylist.machine.tombstones import ActiveTombstones
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.verdict import Verdict

INHERITED: Final = Verdict(action=PASS, reason=reasons.INHERITED)
INHERITED_LOOK_UPS: Final = 256
"""Maximum number of mails looked up in one go on the tick thread, so that a flood does not delay heartbeats."""

log = get_queued_logger("raftcluster.greylist")


@dataclass(slots=True)
class _LookUp:
    """A batch of checks that is queued for lookup on the tick thread. See `InheritedRecords.adopt`."""

    commands: Sequence[bytes]
    keys: Sequence[Sequence[bytes]]
    make_request: Callable[[int], CheckRequest]
    on_adopted: Callable[[Sequence[int]], None]
    pending: list[int]
    """Indexes of the checks that have keys and have not been looked up yet."""
    adopted: list[int]


def inherited_keys(
    settings: Settings, mails: Sequence[Mail], findings: Sequence[Findings], now: int
) -> list[Sequence[bytes]]:
    """Return the keys to look up for each mail, under the schemes that are still in force at `now`.

    A mail with `must_wait` set gets only the first, most specific key of each scheme, so it cannot match a record for a
    whole client or domain.
    """
    keys: list[Sequence[bytes]] = [()] * len(mails)
    for scheme, end in from_setting(settings.inherited).items():
        if now < end:
            for at in scheme.concerned(mails):
                client, _, sender, recipient, *_ = mails[at]
                count = 1 if findings[at].must_wait else 2
                keys[at] = (*keys[at], *scheme.keys(client, sender, recipient)[:count])
    return keys


def read_inherited(request: CheckRequest, tables: ReadTables, now: int) -> Record | None:
    """Return the inherited record that lets a request's triplet pass, if any."""
    [keys] = inherited_keys(request.current.settings, [request.mail], [request.findings], now)
    triplet = pack_triplet(request.network, request.sender, request.recipient)
    for record in _read_passing(request.key, keys, tables, now):
        if not ActiveTombstones(tables, now).covers(request.key, record.first, triplet):
            return record
    return None


def _read_passing(key: bytes, keys: Sequence[bytes], tables: ReadTables, now: int) -> list[Record]:
    """Return the records under `keys` that would let a mail pass.

    The result is empty if the mail's own triplet, whose key is `key`, has already passed.
    """
    passing = []
    for other in keys:
        record = None if other == key else read_record(tables, other)
        if record is not None and now < record.expires:
            if record.passed or now - record.first >= read_settings(tables).waits.delay:
                passing.append(record)
    own = read_record(tables, key) if passing else None
    return [] if own is not None and own.passed and now < own.expires else passing


class InheritedRecords:
    """Looks up batches of mails in the previous greylister's records. May be called from any thread."""

    def __init__(self, host: Host, call_soon: Callable[[Callable[[], None]], None]) -> None:
        """Set up the lookups. `call_soon` runs its argument on the tick thread, as `Runtime.call_soon` does."""
        self._host = host
        self._call_soon = call_soon
        # Cluster time of the last lookup, used to tell which schemes have ended.
        self._now = 0
        self._reset_queue()
        forks.on_fork(self, InheritedRecords._reset_queue)

    def _reset_queue(self) -> None:
        self._waiting: deque[_LookUp] = deque()
        self._is_scheduled = False

    def is_in_force(self, settings: Settings) -> bool:
        """Return True if any scheme had not ended at the time of the last lookup."""
        return any(self._now < end for end in from_setting(settings.inherited).values())

    def keys(self, settings: Settings, mails: Sequence[Mail], findings: Sequence[Findings]) -> list[Sequence[bytes]]:
        """Return the keys to look up for each mail, under the schemes that have not ended."""
        return inherited_keys(settings, mails, findings, self._now)

    def adopt(
        self,
        commands: Sequence[bytes],
        keys: Sequence[Sequence[bytes]],
        make_request: Callable[[int], CheckRequest],
        on_adopted: Callable[[Sequence[int]], None],
    ) -> None:
        """Look up checks in the inherited records, and call `on_adopted` once with the indexes of those that pass.

        `keys` holds the keys to look up for each check, and `make_request` returns the full check at an index. This
        method does not wait for the tick thread, because other checks would queue behind it.
        """
        pending = [at for at, its_keys in enumerate(keys) if its_keys]
        self._waiting.append(_LookUp(commands, keys, make_request, on_adopted, pending, []))
        self._schedule()

    def _schedule(self) -> None:
        """Schedule the next lookups. If the node has stopped, they all run immediately and find nothing."""
        if self._is_scheduled or not self._waiting:
            return
        self._is_scheduled = True
        try:
            self._call_soon(partial(self._look_up, INHERITED_LOOK_UPS))
        except RaftclusterError:
            self._look_up(sys.maxsize)

    def _look_up(self, most: int) -> None:
        """Look up at most `most` checks. Once the node has stopped, several threads may run this concurrently."""
        while most:
            try:
                look_up = self._waiting.popleft()
            except IndexError:
                break
            ats = look_up.pending[:most]
            del look_up.pending[:most]
            most -= len(ats)
            try:
                self._adopt(look_up, ats)
            except Exception:  # The checks continue without inherited records. The tick thread must survive.
                log.exception("inherited records could not be looked up")
            if look_up.pending:
                self._waiting.appendleft(look_up)
                continue
            try:
                look_up.on_adopted(look_up.adopted)
            except Exception:
                log.exception("a check failed")
        self._is_scheduled = False
        self._schedule()

    def _adopt(self, look_up: _LookUp, ats: list[int]) -> None:
        """Look up the checks at the given indexes. Each that passes gets an ordinary record for its triplet."""
        with suppress(RaftclusterError):  # The checks themselves deal with a node that cannot read or submit.
            rows = self._host.query(NAME, partial(self._read_rows, look_up, ats))
            look_up.adopted.extend(rows)
            for row in rows.values():
                self._host.submit(NAME, ["merge", [row]], lambda *_: None)

    def _read_rows(self, look_up: _LookUp, ats: list[int], tables: ReadTables, now: int) -> dict[int, Value]:
        """Return the row to merge for each check that passes, by its index."""
        self._now = now
        rows: dict[int, Value] = {}
        for at in ats:
            # The keys rule out nearly all mail. The full rule then decides, as it does for `explain`.
            if _read_passing(look_up.commands[at][KEY_AT], look_up.keys[at], tables, now):
                request = look_up.make_request(at)
                if found := read_inherited(request, tables, now):
                    counters = ((node_label(self._host.id), 0, 1),)
                    expires = now + request.current.waits.life
                    record = Record(min(found.first, now), now, expires, True, counters, request.triplet)
                    rows[at] = [request.key, 0, record.pack()]
        return rows
