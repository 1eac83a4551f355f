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

1. `add` receives every verdict, and queues the mails that passed without consulting their record.
2. The background thread takes a few of those mails at a time. For each, `_prepare_lookup` derives the keys, and decides
   whether the triplet should be *learned*, that is, stored as known.
3. `_without_false_pools` keeps a bot that forges a sender from ending the wait of that sender's real mail.
4. `_build_commands` looks up the records of earlier attempts in a single read, and builds the merge commands.
5. The thread proposes those commands. If neither problem applies, there are none, and nothing is written.

This is best effort: the queue is bounded and kept only in memory, and nothing is done while `replicate` is off.
"""

import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.concurrency.background import UNTIL_WOKEN
from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.host import Host
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist import reasons
from raftcluster.mail.greylist.dns.checks import DnsChecks, spf_sender
from raftcluster.mail.greylist.dns.rules import SPF_FAILURES, spf_pool
from raftcluster.mail.greylist.exempt.built_in import is_provider, suspicion
from raftcluster.mail.greylist.exempt.exemption import ending_of
from raftcluster.mail.greylist.findings import Findings
from raftcluster.mail.greylist.hashable import hashable_mail
from raftcluster.mail.greylist.lists.indexer import ListIndexer
from raftcluster.mail.greylist.machine.aliases import ALIAS, ALIASES, ATTEMPT, FORMER
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.checks import earned
from raftcluster.mail.greylist.machine.clients import client_key, count_pass, read_client
from raftcluster.mail.greylist.machine.machine import NAME, read_record
from raftcluster.mail.greylist.machine.record import Record, node_label
from raftcluster.mail.greylist.machine.rules import PASS, key_of, pack_triplet
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.records.wait_states import ends_with_deferral, with_ended_wait
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.settings.known import KnownSettings
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE, Verdict

MAX_PASSES: Final = 10_000
"""Queue capacity. On overflow, the oldest mails are dropped."""
PASSES_PER_SECOND: Final = 200
"""Rate limit for lookups on each node, so that a flood of exempt mail does not slow down other checks."""
STEP_PASSES: Final = 16
"""Number of mails looked up in one read. Checks are blocked during the read."""
RETRY_INTERVAL: Final = 2.0
"""Seconds before a failed update is retried, for example while there is no quorum."""
LINGER_SECONDS: Final = 10.0
"""How long the thread waits for further mail, so that a busy site does not start a thread for each."""

_CLOCK_MARGIN_MS: Final = 1_000
"""Tolerance for the estimated cluster time at which a mail passed.

If a record's last deferral came more than this long after the pass, it belongs to a later mail, which is still waiting.
"""
_IGNORED_REASONS: Final = frozenset(
    (
        reasons.NEW,
        reasons.EARLY,
        reasons.WAITED,
        reasons.KNOWN,
        reasons.SENDER,
        reasons.INHERITED,
        reasons.AUTHENTICATED,
    )
)
"""Verdict reasons that need no follow-up: the check already updated the record, or such mail never waits."""
_SPF_NOT_LISTED: Final = (*SPF_FAILURES, "neutral")
"""The SPF results by which a sender's record does not list the client. An error or a timeout proves nothing."""


class _PassedMail(NamedTuple):
    """A queued mail that passed without consulting its record, and the reason of its verdict."""

    mail: Mail
    reason: str
    at: float
    """When the mail passed, by `time.monotonic()`."""


class _Lookup(NamedTuple):
    """Everything needed to find and update the records of one passed mail."""

    request: CheckRequest
    at: float
    """When the mail passed, by `time.monotonic()`."""
    desk_networks: list[str]
    """The networks in the help desk's entries for this sender. Earlier attempts may have come from any of them."""
    should_learn: bool
    """Whether to store the triplet as known."""
    possible_forgery: Mail | None = None
    """The mail, if its client is suspicious and only assumed to be in the SPF pool of its sender."""


class WaitEndings(Occasional):
    """Background task that updates the records of mail that passed without consulting them. Thread-safe."""

    def __init__(
        self,
        host: Host,
        settings: KnownSettings,
        lists: ListIndexer,
        dns: DnsChecks | None,
        member_addresses: Callable[[], frozenset[str]],
    ) -> None:
        super().__init__(
            "wait-endings",
            first_pause=UNTIL_WOKEN,
            linger_seconds=LINGER_SECONDS,
            postpone_seconds=RETRY_INTERVAL,
            close_seconds=1.0,
        )
        self._host = host
        self._node = node_label(host.id)
        self._settings = settings
        self._lists = lists
        self._dns = dns
        self._member_addresses = member_addresses
        self._queue: deque[_PassedMail] = deque(maxlen=MAX_PASSES)
        self.is_idle = True
        """Whether the thread is waiting for a mail to be queued."""

    def add(self, mail: Mail, verdict: Verdict) -> None:
        """Queue a mail if it passed without its record being consulted. Never blocks."""
        if verdict.reason not in _IGNORED_REASONS and verdict.action == PASS:
            self._queue.append(_PassedMail(mail, verdict.reason, time.monotonic()))
            if self.is_idle:
                self.is_idle = False
                self.wake()

    def add_many(self, mails: Sequence[Mail], verdicts: Sequence[Verdict]) -> None:
        """Call `add` for each mail of a batch."""
        for mail, verdict in zip(mails, verdicts, strict=True):
            if verdict.reason not in _IGNORED_REASONS:
                self.add(mail, verdict)

    def restore_aliases(self, mail: Mail, deadline: float) -> None:
        """Store the aliases of a deferral again, after the help desk has recreated its expired record.

        Without them, the mail would wait again if it came from another host of its pool. Blocks, also for DNS.
        """
        current = self._settings.fresh()
        findings = Findings(pool=self._confirmed_pool(current, mail))
        request = CheckRequest(self._host.id, self._node, current, mail, None, findings)
        if rows := [[alias, request.key] for alias in earned(request.aliases, passed=False)]:
            self._host.propose(NAME, ["aliases", rows], deadline=deadline)

    def _step(self) -> float:
        self.is_idle = not self._queue
        if not self._queue:  # Check again: a mail may have been queued just before the flag was set.
            return UNTIL_WOKEN
        passes = [self._queue.popleft() for _ in range(min(STEP_PASSES, len(self._queue)))]
        try:
            self._update_records(passes)
        except CANNOT_DECIDE:  # Put the mails back for the retry.
            self._queue.extendleft(reversed(passes))
            raise
        return len(passes) / PASSES_PER_SECOND

    def _update_records(self, passes: list[_PassedMail]) -> None:
        """Look up the records of these mails in one read, and commit any updates that they need."""
        current = self._settings.fresh()
        if not current.replicate:
            return
        lookups = []
        for passed in passes:
            with suppress(Rejected):  # The policy server lets invalid mail pass.
                lookups.append(self._prepare_lookup(current, passed))
        lookups = self._without_false_pools(current, lookups)
        for command in self._host.query(NAME, partial(self._build_commands, lookups)):
            self._host.propose(NAME, command)

    def _prepare_lookup(self, current: SettingsRevision, passed: _PassedMail) -> _Lookup:
        """Build the lookup for a passed mail, and decide whether its triplet should be stored as known.

        That requires a help desk entry that allowed the mail, and a credible client. A client is credible if SPF
        confirms that it is one of the sender's mail servers, if it is in one of the entry's networks, or if its name is
        not suspicious. None of this needs the tables, so it stays off the tick thread.
        """
        mail = hashable_mail(passed.mail)
        make_request = partial(CheckRequest, self._host.id, self._node, current, mail, None)
        # Most exempt mail had no SPF lookup. To find attempts from the sender's other hosts, assume that the client is
        # in the SPF pool of the sender's domain. That is safe, because marking a wait as ended changes no verdict.
        request = make_request(Findings(pool=spf_sender(mail)[1].lower()))
        is_suspicious = bool(suspicion(mail.client_name, mail.client))
        index = self._lists.index()
        desk_entries = index.desk_entries
        networks = desk_entries.networks(request.sender)
        if networks and passed.reason == reasons.ALLOWED:
            pool = self._confirmed_pool(current, mail)
            if pool or desk_entries.has_client(request.sender, mail.client) or not is_suspicious:
                # A known triplet does change verdicts, so it gets the confirmed pool instead of the assumed one.
                return _Lookup(make_request(Findings(pool=pool)), passed.at, networks, should_learn=True)
        # A member, a provider or an allowed client may relay the mail of others, so SPF says nothing about it.
        # The verdict's reason cannot tell, because it names only the first exemption that matched.
        is_relay = (
            mail.client in self._member_addresses()
            or is_provider(ending_of(mail.client_name))
            or index.allows_client(mail.client, mail.client_name)
        )
        possible_forgery = mail if is_suspicious and not is_relay else None
        return _Lookup(request, passed.at, networks, should_learn=False, possible_forgery=possible_forgery)

    def _without_false_pools(self, current: SettingsRevision, lookups: list[_Lookup]) -> list[_Lookup]:
        """Drop the assumed pool from each lookup whose client is suspicious and is not listed by SPF.

        Otherwise the help desk would show the sender's real mail as passed, and offer no way to let it through. SPF is
        looked up only if the mail would end the wait of another triplet, which is rare.
        """
        if self._dns is None or not any(lookup.possible_forgery for lookup in lookups):
            return lookups
        checked = list(lookups)
        for position, mail in self._host.query(NAME, partial(_forgeries_that_would_end_waits, lookups)):
            question = self._dns.question_about_sender(current.settings, mail)
            if question is not None and self._dns.results(question).spf.result in _SPF_NOT_LISTED:
                request = CheckRequest(self._host.id, self._node, current, mail, None, Findings())
                checked[position] = lookups[position]._replace(request=request)
        return checked

    def _confirmed_pool(self, current: SettingsRevision, mail: Mail) -> str:
        """Return the sender's domain if SPF lists the client as one of its mail servers, or else an empty string."""
        if self._dns is None or (question := self._dns.question_after_deferral(current.settings, mail)) is None:
            return ""
        return spf_pool(mail, self._dns.results(question))

    def _build_commands(self, lookups: list[_Lookup], tables: ReadTables, now: int) -> list[Value]:
        """Read the records of earlier attempts, and return the commands that bring them up to date."""
        # The rows to merge, by command: triplet records, client records and aliases.
        rows: dict[str, list[Value]] = {"merge": [], "clients": [], "aliases": []}
        for lookup in lookups:
            passed_at = now - int((time.monotonic() - lookup.at) * 1000)
            for key in _keys_of_earlier_attempts(lookup, tables):
                record = _read_waiting_record(tables, key, now)
                if record is not None and record.last <= passed_at + _CLOCK_MARGIN_MS:
                    rows["merge"].append([key, 0, with_ended_wait(record, passed_at).pack()])
            if lookup.should_learn:
                self._add_learned_rows(lookup.request, tables, passed_at, rows)
        return [[verb, command_rows] for verb, command_rows in rows.items() if command_rows]

    def _add_learned_rows(
        self, request: CheckRequest, tables: ReadTables, now: int, rows: dict[str, list[Value]]
    ) -> None:
        """Add to `rows` what the greylist would have stored if the mail had passed after a normal wait.

        That is a known triplet, its aliases, and a pass that counts toward auto-allowing the client.
        """
        life = request.waits.life
        known = Record(now, now, now + life, True, ((self._node, 0, 1),), request.triplet)
        rows["merge"].append([request.key, 0, known.pack()])
        rows["aliases"] += [[alias, request.key] for alias in earned(request.aliases, passed=True)]
        # Only mail that was deferred and then retried counts toward auto-allowing its whole network.
        was_deferred = _read_waiting_record(tables, request.key, now) is not None
        if request.current.auto_allow and was_deferred:
            if client := count_pass(read_client(tables, request.network), request.network, now, life):
                rows["clients"].append([client_key(request.network), client._replace(sequence=now).pack()])


def _read_waiting_record(tables: ReadTables, key: bytes, now: int) -> Record | None:
    """Return the record with this key if it has not expired and its last attempt was deferred."""
    record = read_record(tables, key)
    return record if record is not None and now < record.expires and ends_with_deferral(record) else None


def _is_auto_allowed(request: CheckRequest, tables: ReadTables, now: int) -> bool:
    """Return True if the client's network has proved that it retries, which bots do not."""
    clients = (read_client(tables, network) for network in request.networks())
    return any(client is not None and client.is_allowed(now, request.current.auto_allow) for client in clients)


def _forgeries_that_would_end_waits(lookups: list[_Lookup], tables: ReadTables, now: int) -> list[tuple[int, Mail]]:
    """Return the position and the mail of each possible forgery that finds a waiting record other than its own."""
    found = []
    for position, lookup in enumerate(lookups):
        if lookup.possible_forgery is not None and not _is_auto_allowed(lookup.request, tables, now):
            other_keys = _keys_of_earlier_attempts(lookup, tables) - {lookup.request.key}
            if any(_read_waiting_record(tables, key, now) is not None for key in other_keys):
                found.append((position, lookup.possible_forgery))
    return found


def _keys_of_earlier_attempts(lookup: _Lookup, tables: ReadTables) -> set[bytes]:
    """Return the keys under which earlier attempts of a mail may be recorded.

    Besides the mail's own triplet, these cover former network prefix lengths, other hosts of its pool, other spellings
    of its addresses, and the networks in the help desk's entries for its sender.
    """
    request = lookup.request
    keys = {request.key}
    for kind, alias in ALIAS.iter_unpack(request.aliases):
        if kind == FORMER:
            keys.add(alias)
        elif kind == ATTEMPT and (key := tables.get(ALIASES, alias)):
            keys.add(key)
    for network in lookup.desk_networks:
        keys.add(key_of(pack_triplet(network.encode(), request.sender, request.recipient)))
    return keys
