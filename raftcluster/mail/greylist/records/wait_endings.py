"""Updates greylist records in the background after mail has passed without consulting them.

Normally the check that lets a retry pass also updates the triplet's record. Some passes bypass the record, however: the
mail is exempt, comes from an auto-allowed client or a correspondent, or arrives during an outage. That causes two
problems:

1. If the mail was deferred earlier, its record still ends with that deferral, so the help desk would keep showing
   delivered mail as waiting (see `wait_states`).
2. If the mail passed because the help desk put its sender on the allowlist, the greylist never learns the triplet, so
   the sender would have to wait again once that entry is gone.

For example:

    10:00  Mail from bob@example.org is deferred. Its record counts one deferral.
    10:02  The help desk allows bob@example.org.
    10:05  The retry passes because of the allowlist. The check does not touch the record.
    10:05  This module marks the wait as ended (problem 1), and stores the triplet as known (problem 2).

The work happens after the verdict, so that no check has to wait for it:

1. `add` receives every verdict, and queues the passes that bypassed the record.
2. The background thread takes a few passes at a time. `_prepare` derives the keys of each, and decides whether its
   triplet should be learned.
3. `_read_commands` looks up the records of earlier attempts in a single read, and builds the merge commands.
4. The thread proposes those commands. If neither problem applies, there are none, and nothing is written.

This is best effort: the queue is bounded and kept only in memory, and nothing is done while `replicate` is off.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.concurrency.background import UNTIL_WOKEN, Background
from raftcluster.internal.host import Host
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.dns.checks import DnsChecks, spf_sender
from raftcluster.mail.greylist.dns.rules import spf_pool
from raftcluster.mail.greylist.exempt.built_in import suspicion
from raftcluster.mail.greylist.lists.api import GreylistLists
from raftcluster.mail.greylist.lists.index import ALLOWED
from raftcluster.mail.greylist.machine.aliases import ALIAS, ALIASES, ATTEMPT, FORMER, earned
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.clients import client_key, count_pass, read_client
from raftcluster.mail.greylist.machine.machine import NAME, read_record
from raftcluster.mail.greylist.machine.record import Record, node_label
from raftcluster.mail.greylist.machine.rules import PASS, key_of, pack_triplet
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.records.wait_states import ends_with_deferral, with_ended_wait
from raftcluster.mail.greylist.request import CheckRequest, Findings
from raftcluster.mail.greylist.settings.known import KnownSettings
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE, Verdict

MAX_PASSES: Final = 10_000
"""Queue capacity. On overflow, the oldest passes are dropped."""
PASSES_PER_SECOND: Final = 200
"""Rate limit for lookups on each node, so that a flood of exempt mail does not slow down other checks."""
STEP_PASSES: Final = 16
"""Number of passes looked up in one read. Checks are blocked during the read."""
RETRY_INTERVAL: Final = 2.0
"""Seconds between retries while there is no quorum."""

_CLOCK_MARGIN_MS: Final = 1_000
"""Tolerance for the estimated cluster time of a pass.

A pass does not end the wait of a record whose last attempt came more than this much later.
"""
_NOTHING_TO_NOTE: Final = frozenset(("new", "early", "waited", "known", "sender", "inherited", "authenticated"))
"""Verdict reasons that need no follow-up: the check already updated the record, or such mail never waits."""


class _Pass(NamedTuple):
    mail: Mail
    reason: str
    at: float
    """When the mail passed, by `time.monotonic()`."""


class _LookUp(NamedTuple):
    request: CheckRequest
    at: float
    desk_networks: list[str]
    is_learnt: bool


class WaitEndings(Background):
    """Background task that updates the records of mail that passed without consulting them. Thread-safe."""

    def __init__(self, host: Host, settings: KnownSettings, lists: GreylistLists, dns: DnsChecks | None) -> None:
        super().__init__("wait-endings", postpone_seconds=RETRY_INTERVAL, close_seconds=1.0)
        self._host = host
        self._node = node_label(host.id)
        self._settings = settings
        self._lists = lists
        self._dns = dns
        self._queue: deque[_Pass] = deque(maxlen=MAX_PASSES)
        self.is_idle = True
        """Whether the thread is waiting for a pass to be queued."""

    def add(self, mail: Mail, verdict: Verdict) -> None:
        """Queue a mail if it passed without its record being consulted. Never blocks."""
        if verdict.reason not in _NOTHING_TO_NOTE and verdict.action == PASS:
            self._queue.append(_Pass(mail, verdict.reason, time.monotonic()))
            if self.is_idle:
                self.is_idle = False
                self.wake()

    def add_many(self, mails: Sequence[Mail], verdicts: Sequence[Verdict]) -> None:
        """Call `add` for each mail of a batch."""
        for mail, verdict in zip(mails, verdicts, strict=True):
            if verdict.reason not in _NOTHING_TO_NOTE:
                self.add(mail, verdict)

    def _step(self) -> float:
        self.is_idle = not self._queue
        if not self._queue:  # Check again: a pass may have been queued just before the flag was set.
            return UNTIL_WOKEN
        passes = [self._queue.popleft() for _ in range(min(STEP_PASSES, len(self._queue)))]
        try:
            self._record(passes)
        except CANNOT_DECIDE:
            self._queue.extendleft(reversed(passes))
            raise
        return len(passes) / PASSES_PER_SECOND

    def _record(self, passes: list[_Pass]) -> None:
        current = self._settings.fresh()
        if not current.replicate:
            return
        look_ups = []
        for passed in passes:
            with suppress(Rejected):  # The policy server lets invalid mail pass.
                look_ups.append(self._prepare(current, passed))
        for command in self._host.query(NAME, partial(self._read_commands, look_ups)):
            self._host.propose(NAME, command)

    def _prepare(self, current: SettingsRevision, passed: _Pass) -> _LookUp:
        """Build the lookup for a pass, and decide whether its triplet should be learned.

        It is learned if a help desk entry allowed the mail and the client is credible: SPF confirms its pool, it is in
        one of the entry's networks, or its name is not suspicious. None of this needs the tables, so it stays off the
        tick thread.
        """
        mail = passed.mail
        make_request = partial(CheckRequest, self._host.id, self._node, current, mail, None)
        # Most of this mail had no SPF lookup. Assuming that it belongs to its sender's pool is harmless, because
        # marking a wait as ended changes no verdict.
        request = make_request(Findings(pool=spf_sender(mail)[1].lower()))
        desk_entries = self._lists.index().desk_entries
        networks = desk_entries.networks(request.sender)
        if networks and passed.reason == ALLOWED:
            pool = self._confirmed_pool(current, mail)
            if (
                pool
                or desk_entries.has_client(request.sender, mail.client)
                or not suspicion(mail.client_name, mail.client)
            ):
                return _LookUp(make_request(Findings(pool=pool)), passed.at, networks, True)
        return _LookUp(request, passed.at, networks, False)

    def _confirmed_pool(self, current: SettingsRevision, mail: Mail) -> str:
        if self._dns is None or (question := self._dns.question_after_deferral(current.settings, mail)) is None:
            return ""
        return spf_pool(mail, self._dns.facts(question))

    def _read_commands(self, look_ups: list[_LookUp], tables: ReadTables, now: int) -> list[Value]:
        """Return the commands that bring the records up to date."""
        rows: dict[str, list[Value]] = {"merge": [], "clients": [], "aliases": []}
        for look_up in look_ups:
            passed_at = now - int((time.monotonic() - look_up.at) * 1000)
            for key in _keys_of_same_mail(look_up, tables):
                record = read_record(tables, key)
                if record is not None and now < record.expires and ends_with_deferral(record):
                    if record.last <= passed_at + _CLOCK_MARGIN_MS:
                        rows["merge"].append([key, 0, with_ended_wait(record, passed_at).pack()])
            if look_up.is_learnt:
                self._learn(look_up.request, tables, passed_at, rows)
        return [[verb, its_rows] for verb, its_rows in rows.items() if its_rows]

    def _learn(self, request: CheckRequest, tables: ReadTables, now: int, rows: dict[str, list[Value]]) -> None:
        """Add to `rows` what the mail would have earned by waiting: its record, its aliases and a client pass."""
        life = request.waits.life
        known = Record(now, now, now + life, True, ((self._node, 0, 1),), request.triplet)
        rows["merge"].append([request.key, 0, known.pack()])
        rows["aliases"] += [[alias, request.key] for alias in earned(request.aliases, passed=True)]
        # Only mail that was deferred and then retried counts toward auto-allowing its whole network.
        record = read_record(tables, request.key)
        if request.current.auto_allow and record is not None and now < record.expires and ends_with_deferral(record):
            if client := count_pass(read_client(tables, request.network), request.network, now, life):
                rows["clients"].append([client_key(request.network), client._replace(sequence=now).pack()])


def _keys_of_same_mail(look_up: _LookUp, tables: ReadTables) -> set[bytes]:
    """Return the keys under which earlier attempts of a mail may be recorded."""
    request = look_up.request
    keys = {request.key}
    for kind, alias in ALIAS.iter_unpack(request.aliases):
        if kind == FORMER:
            keys.add(alias)
        elif kind == ATTEMPT and (key := tables.get(ALIASES, alias)):
            keys.add(key)
    for network in look_up.desk_networks:
        keys.add(key_of(pack_triplet(network.encode(), request.sender, request.recipient)))
    return keys
