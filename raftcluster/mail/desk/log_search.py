"""Searches this node's mail log, newest first, for the keys of the records that the help desk should look at."""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from raftcluster.errors import Rejected, Unavailable
from raftcluster.mail.desk.address_search import AddressSearch
from raftcluster.mail.desk.turns import Turns
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.machine.rules import Triplet, key_of
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.maillog.api import MailLog
from raftcluster.mail.maillog.backwards import LogPosition, blocks_before
from raftcluster.mail.maillog.entry import is_about_wait, parse, time_of

DESK_LOG_SECONDS: Final = 0.4
"""A member searches its mail log for this long before it answers."""
DESK_LOG_SHARE: Final = 0.5
"""All searches of the log together may take this share of a core. A full log costs about half a second."""
DESK_LOG_KEYS: Final = 30
"""An answer names this many records of mail that has waited, and as many others. Each may cost a read of the disk."""


class LogStep(NamedTuple):
    """What one step through a mail log has found."""

    keys: list[bytes]
    next: LogPosition | None
    """The search goes on before this position. It is None at the end."""


class LogSearch:
    """Searches the mail log of this node. Any thread but the tick thread may use it."""

    def __init__(self, maillog: MailLog, greylist: Greylist) -> None:
        self._maillog = maillog
        self._greylist = greylist
        # A wait for these files holds up no check, so it earns no rest.
        self._turns = Turns(DESK_LOG_SHARE, time.thread_time)

    def step(self, search: AddressSearch, stop: LogPosition) -> LogStep:
        """Search the entries before `stop` for a moment. Raises `Unavailable` if there is no log to read."""
        if not self._maillog.settings.enabled:
            raise Unavailable("the mail log is switched off", subject="maillog")
        try:
            return self._step(search, stop)
        except OSError as error:
            raise Unavailable(f"the mail log cannot be read: {error.strerror}", subject="maillog") from error

    def _step(self, search: AddressSearch, stop: LogPosition) -> LogStep:
        settings = self._greylist.settings()
        end = time.monotonic() + DESK_LOG_SECONDS
        waited = set[bytes]()
        # Mail that passed at once may be the retry, from another network, of mail that seems to wait.
        others = set[bytes]()
        for begin, block in blocks_before(self._maillog.folder, stop):
            with self._turns.take():
                for offset, line in search.candidate_lines(block):
                    keys = waited if is_about_wait(line) else others
                    if len(keys) < DESK_LOG_KEYS and (key := _matching_key(search, settings, line)):
                        keys.add(key)
                    if len(waited) == DESK_LOG_KEYS:
                        return LogStep([*waited, *others], LogPosition(begin.file, begin.offset + offset))
            oldest = time_of(block)
            if oldest is not None and oldest < time.time() - settings.window:
                break
            if time.monotonic() >= end:
                return LogStep([*waited, *others], begin)
        return LogStep([*waited, *others], None)


def _matching_key(search: AddressSearch, settings: Settings, line: bytes) -> bytes | None:
    """Return the key of the record for the mail in this line, if the search selects that mail."""
    entry = parse(line)
    if entry is None:
        return None
    try:
        triplet = Triplet.of(settings, entry.client, entry.sender, entry.recipient).pack()
    except Rejected:  # The entry has no client address or no recipient.
        return None
    key = key_of(triplet)
    return key if search.matches(key, triplet) else None
