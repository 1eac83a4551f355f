"""The `key` of a row whose mail has no greylist record: a pointer to its deferral in a member's mail log.

The key comes back from the browser, so it proves nothing. The node that gets the click reads the entry from the log
again, and acts only on what it finds there. That needs no state, and so works behind a load balancer.
"""

import json
import time
from contextlib import suppress
from typing import NamedTuple

from raftcluster.mail.desk.address_search import AddressSearch
from raftcluster.mail.desk.answers import DESK_CHANGE_SECONDS, LogUnreadable
from raftcluster.mail.desk.evidence import Attempt
from raftcluster.mail.desk.recent import RecentMail
from raftcluster.mail.greylist.machine.rules import KEY_BYTES
from raftcluster.mail.maillog.backwards import END, LogPosition
from raftcluster.mail.text import MAILLOG_TEXT, printable


class LogReference(NamedTuple):
    """The place of an attempt in a member's mail log."""

    host: str
    sequence: int
    addresses: str
    """A search text that finds the entry."""

    @classmethod
    def to(cls, attempt: Attempt) -> LogReference:
        entry = attempt.entry
        return cls(attempt.host, entry.sequence, f"{entry.sender} {entry.recipient}")

    @classmethod
    def parse(cls, key: bytes) -> LogReference | None:
        """Return the reference that follows the record key in `key`, or None if there is no valid one."""
        with suppress(ValueError, RecursionError):
            match json.loads(key[KEY_BYTES:]):
                case [str(host), int(sequence), str(addresses)]:
                    if 0 < sequence < END.file and len(addresses) <= 3 * MAILLOG_TEXT:
                        return cls(host, sequence, addresses)
        return None

    def pack(self) -> bytes:
        return json.dumps(self).encode()

    def read(self, recent: RecentMail) -> Attempt | None:
        """Return the attempt, or None if the log does not have it. Raises `LogUnreadable`."""
        search = AddressSearch(self.addresses)
        # Files are named by their first entry, so this is the end of the file that has the entry.
        stop = LogPosition(self.sequence + 1, 0)
        end = time.monotonic() + DESK_CHANGE_SECONDS
        while time.monotonic() < end:
            steps = recent.ask_all(search, {self.host: stop})
            if self.host not in steps:  # It timed out.
                continue
            step = steps[self.host]
            if step is None or step.entries is None:
                break
            for entry in step.entries:
                if entry.sequence == self.sequence:
                    return Attempt(self.host, entry)
            if step.next is None:
                return None
            stop = step.next
        raise LogUnreadable(f"The mail log of {printable(self.host):.64} cannot be read. Try again in a few minutes.")
