"""Starts the DNS lookups for a batch while the cluster decides it, so that its deferrals need not wait for them.

Mail that passes must cause no DNS query. So a lookup begins early only if this node's copy of the records is up to
date, and would defer the mail from now until the end of its deadline. It is the lookup that stage 4 would begin after
the deferral, and stage 4 takes it over. DESIGN.md lists the cases in which such a mail passes after all.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from raftcluster.extension import BuiltInHost
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.dns.checks import DnsChecks
from raftcluster.mail.greylist.dns.results import Lookup
from raftcluster.mail.greylist.machine.check import ACCESS_LINE, CLIENT, FLAGS_AT, KEY_AT, aliases_in
from raftcluster.mail.greylist.machine.checks import read_related
from raftcluster.mail.greylist.machine.machine import NAME, read_record, read_settings
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.machine.standing import standing_of
from raftcluster.mail.greylist.machine.training import with_training_window
from raftcluster.mail.greylist.stages.batch import MailBatch
from raftcluster.mail.greylist.stages.overdue import seconds_until

LOOK_AHEAD_MAILS: Final = 128
"""Maximum size of a batch for which the node looks ahead.

The lookups of a longer list share their wake-ups anyway, and reading its records twice would hold up the tick thread.
"""


class LookAhead:
    """Begins lookups for mails that are about to be deferred."""

    def __init__(self, host: BuiltInHost, dns: DnsChecks) -> None:
        self._host = host
        self._dns = dns

    def schedule(self, batch: MailBatch) -> None:
        """Have `batch.lookups` filled in. Call this from any thread, just before the batch is submitted."""
        if len(batch.mails) > LOOK_AHEAD_MAILS:
            return
        if ats := [at for at, each in enumerate(batch.findings) if each.is_spf_open and not each.is_repetition]:
            # By the end of a turn, the commands have been sent, and the entries that came with them are applied.
            self._host.call_after_turn(partial(self._begin, batch, ats))

    def _begin(self, batch: MailBatch, ats: Sequence[int]) -> None:
        """Begin the lookups for those of the mails at `ats` that will be deferred. Runs on the tick thread."""
        if batch.has_results or not self._host.is_up_to_date():
            return
        # An exception would stop the node. The check meets the same one, such as a damaged record, and reports it.
        with suppress(Exception):
            if deferred := self._host.query(NAME, partial(_certain_deferrals, batch, ats)):
                lookups: list[Lookup | None] = [None] * len(batch.mails)
                batch.lookups = lookups
                for at in deferred:
                    if question := self._dns.question_after_deferral(batch.current.settings, batch.mails[at]):
                        lookups[at] = self._dns.lookups.look_ahead(question)


def _certain_deferrals(batch: MailBatch, ats: Sequence[int], tables: ReadTables, now: int) -> list[int]:
    """Return those of `ats` whose mails are deferred at any time within the deadline, unless the tables change."""
    current = batch.current
    if read_settings(tables).revision != current.revision:
        return []
    tables = with_training_window(tables, now, current)
    deadline_ms = seconds_until(batch.end) * 1000
    return [at for at in ats if _stays_deferred(tables, current, batch.commands[at], now, deadline_ms)]


def _stays_deferred(tables: ReadTables, current: SettingsRevision, command: bytes, now: int, span_ms: float) -> bool:
    """Return True if the records defer a check at every time from `now` until `span_ms` later."""
    flags = command[FLAGS_AT]
    if flags & CLIENT:
        return False
    own = read_record(tables, command[KEY_AT])
    if own is not None and own.passed and now < own.expires:  # Most real mail is known, and needs no further read.
        return False
    aliases = aliases_in(command)
    related = read_related(tables, aliases, now) if aliases else []
    standing = standing_of(own, related, now, current.access_line_waits if flags & ACCESS_LINE else current.waits)
    if not standing.expires:  # No wait has begun, so none can end.
        return True
    # If the earliest wait expires meanwhile, the one that counts instead ends later still.
    standing.decide(False)
    return standing.left > span_ms
