"""Records that came from a predecessor under keys of its own: see `key_schemes`.

While the setting `inherited` names a scheme, a node looks up a mail's keys before it submits the check. If the
predecessor would have let the mail pass, it passes, and its triplet gets an ordinary record by a merge. A merge that is
lost is made again with the next mail. The state machine knows nothing of this: to it these are records without
addresses, which expire like all others.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from raftcluster.errors import RaftclusterError
from raftcluster.internal import forks
from raftcluster.internal.host import Host
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.inherited.key_schemes import from_setting
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.machine import NAME, read_record, read_settings
from raftcluster.mail.greylist.machine.record import Record, node_label
from raftcluster.mail.greylist.machine.rules import PASS, pack_triplet
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.greylist.machine.tombstones import ActiveTombstones
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.verdict import Verdict

INHERITED: Final = Verdict(action=PASS, reason="inherited")
INHERITED_LOOK_UPS: Final = 64
"""The tick thread looks up this many mails in a row, so that a flood of checks does not delay its heartbeats."""

log = logging.getLogger("raftcluster.greylist")


class _LookUp(NamedTuple):
    """A check that waits for the tick thread, with the arguments of `InheritedRecords.adopt`."""

    request: CheckRequest
    keys: list[bytes]
    on_adopted: Callable[[], None]
    on_unknown: Callable[[], None]


def inherited_keys(settings: Settings, mail: Mail, now: int, may_be_allowed: bool = True) -> list[bytes]:
    """Return the keys to look up. Those of whole clients and domains count only if the mail `may_be_allowed`."""
    schemes = [scheme for scheme, end in from_setting(settings.inherited).items() if now < end]
    count = 2 if may_be_allowed else 1
    return [key for each in schemes for key in each.keys(mail.client, mail.sender, mail.recipient)[:count]]


def read_inherited(request: CheckRequest, keys: list[bytes], tables: ReadTables, now: int) -> Record | None:
    """Return the inherited record by which a triplet passes, if any. A triplet that has passed by itself needs none."""
    own = read_record(tables, request.key)
    triplet = pack_triplet(request.network, request.sender, request.recipient)
    if own is not None and own.passed and now < own.expires:
        return None
    for key in keys:
        record = None if key == request.key else read_record(tables, key)
        if record is None or record.expires <= now:
            continue
        has_waited = record.passed or now - record.first >= read_settings(tables).waits.delay
        if has_waited and not ActiveTombstones(tables, now).covers(request.key, record.first, triplet):
            return record
    return None


class InheritedRecords:
    """Looks up mails among the records of the previous greylister. Any thread may call it."""

    def __init__(self, host: Host, call_soon: Callable[[Callable[[], None]], None]) -> None:
        """`call_soon` runs its argument on the tick thread, as `Runtime.call_soon` does."""
        self._host = host
        self._call_soon = call_soon
        self._now = 0
        """The cluster time of the last look-up, by which schemes end."""
        self._forget_waiting()
        forks.on_fork(self, InheritedRecords._forget_waiting)

    def _forget_waiting(self) -> None:
        self._waiting: deque[_LookUp] = deque()
        self._is_due = False

    def adopt(self, request: CheckRequest, on_adopted: Callable[[], None], on_unknown: Callable[[], None]) -> None:
        """Call `on_adopted` if the mail passes by an inherited record, and otherwise `on_unknown`.

        The call does not wait for the tick thread, because other checks would wait behind it.
        """
        if keys := inherited_keys(request.current.settings, request.mail, self._now, request.may_be_allowed):
            self._waiting.append(_LookUp(request, keys, on_adopted, on_unknown))
            self._schedule()
        else:
            on_unknown()

    def _schedule(self) -> None:
        """Have the next look-ups made soon. If the node has ended, all are made at once, and find nothing."""
        if self._is_due or not self._waiting:
            return
        self._is_due = True
        try:
            self._call_soon(partial(self._look_up, INHERITED_LOOK_UPS))
        except RaftclusterError:
            self._look_up(len(self._waiting))

    def _look_up(self, most: int) -> None:
        """Make this many look-ups at most. After the node's end several threads may do so at once."""
        for _ in range(most):
            try:
                request, keys, on_adopted, on_unknown = self._waiting.popleft()
            except IndexError:
                break
            try:
                if self._merge(request, keys):
                    on_adopted()
                else:
                    on_unknown()
            except Exception:  # One check must not end the tick thread.
                log.exception("a check failed")
        self._is_due = False
        self._schedule()

    def _merge(self, request: CheckRequest, keys: list[bytes]) -> bool:
        """Return True if one of the keys has a record that passes, and then give the triplet a record of its own."""
        found = None
        with suppress(RaftclusterError):  # The check itself deals with a node that cannot read or submit.
            found, now = self._host.query(NAME, lambda tables, now: (read_inherited(request, keys, tables, now), now))
            self._now = now
            if found is not None:
                counters = ((node_label(self._host.id), 0, 1),)
                expires = now + request.current.waits.life
                record = Record(min(found.first, now), now, expires, True, counters, request.triplet)
                self._host.submit(NAME, ["merge", [[request.key, 0, record.pack()]]], lambda *_: None)
        return found is not None
