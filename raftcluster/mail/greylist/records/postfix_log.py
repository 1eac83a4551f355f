"""Extracts outgoing mail from Postfix's log, as written by syslog, the journal or `maillog_file`.

The lines of one message share a queue id. A message is outgoing if it came from the `sendmail` command (`pickup`) or
from an authenticated client, and the `smtp` client delivered it. Mail that is only forwarded is not outgoing.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable, Iterator
from io import BufferedIOBase
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.limits import MIB
from raftcluster.internal.retries.commitment import Parts

LOG_GAP_BYTES: Final = 256 * MIB
"""Longest accepted stretch of log without a newline. Log rotation can leave a hole full of zeros."""


READ_BYTES: Final = 64 * limits.KIB
"""Size of one read. No Postfix log line is longer."""
QUEUED_MAX: Final = 100_000
"""Maximum number of messages that the reader tracks while they are still in Postfix's queue."""

_LINE: Final = re.compile(rb"[^\[]*?(?<!\S)(\S+ +[^\s/]+)(?:/[\w-]+)*/(\w+)\[\d+\]: (\w+): (.*)")
_FROM: Final = re.compile(rb"from=<(.*?)>, size=")
_SENT: Final = re.compile(rb"to=<([^>]*)>, [^(]*status=sent ")


def add_outgoing(postfix_log: BufferedIOBase, add: Callable[[list[tuple[bytes, bytes]]], int]) -> int:
    """Call `add` with each list of `read_outgoing`, and return the sum of its results."""
    stored = 0
    with Parts("learning from the log") as parts:
        for mails in read_outgoing(postfix_log):
            stored += add(mails)
            parts.has_begun = stored > 0
    return stored


def read_outgoing(log: BufferedIOBase) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield the sender and the recipient of each outgoing mail, in batches.

    A batch never waits for more lines, so `log` may be a pipe.
    """
    senders: OrderedDict[tuple[bytes, bytes], bytes] = OrderedDict()
    for lines in _lines(log):
        found: list[tuple[bytes, bytes]] = []
        for line in filter(None, map(_LINE.match, lines)):
            instance, daemon, queue_id, text = line.groups()
            message = instance, queue_id
            is_received = daemon == b"smtpd" and text.startswith(b"client=")
            if daemon == b"pickup" or (is_received and b", sasl_username=" in text):
                senders[message] = b""
                if len(senders) > QUEUED_MAX:
                    senders.popitem(last=False)
            elif message not in senders:
                continue
            elif is_received or text == b"removed":  # Queue ids are reused.
                del senders[message]
            elif daemon == b"qmgr" and (sender := _FROM.match(text)):
                senders[message] = sender[1]
            elif daemon == b"smtp" and (sent := _SENT.match(text)):
                found.append((senders[message], sent[1]))
        if found:
            yield found


def _lines(log: BufferedIOBase) -> Iterator[list[bytes]]:
    rest = b""
    gap = 0
    while data := log.read1(READ_BYTES):
        *lines, rest = (rest[:READ_BYTES] + data).replace(b"\r", b"\n").split(b"\n")
        gap = 0 if lines else gap + len(data)
        if gap > LOG_GAP_BYTES:
            name = str(getattr(log, "name", "the log"))
            text = f"{name} has no newline within {LOG_GAP_BYTES} bytes"
            raise Rejected(text, subject=name, remedy="give Postfix's log; `tr -d '\\0'` removes a hole from it")
        yield lines
    yield [rest]
