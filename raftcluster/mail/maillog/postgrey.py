"""Formats the greylist's entries as postgrey 1.37 and Postfix log them, for tools that analyze those logs.

    action=pass, reason=triplet found, delay=312, client_name=mx.example.net, client_address=192.0.2.7,
    sender=..., recipient=...

These formats have no escaping. Spaces, angle brackets and unprintable characters become `?`, so that no value can start
a new field or line.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from raftcluster.events.system_log import syslog_time
from raftcluster.mail.greylist.reasons import REASONS
from raftcluster.mail.maillog.entry import NOT_VERIFIED, REJECTED, MailLogEntry
from raftcluster.mail.maillog.merge import Batches, greylist_entries

PROGRAM: Final = "postgrey"
"""The program name by which log analyzers find the lines."""
_WORD_CHARACTERS: Final = 320  # the longest address; four of them fit in a syslog message
_REASONS: Final = {reason: wording.postgrey for reason, wording in REASONS.items()}
"""postgrey's wording for each reason. Reasons that postgrey has no word for are logged unchanged."""


def postgrey_lines(batches: Batches) -> Iterator[str]:
    """Yield the greylist's entries as the lines that postgrey writes to a syslog file.

    Args:
        batches: The result of `Node.logs`, `Client.logs` or `read_logs`. Entries of other protections are left out.
    """
    head = lru_cache(maxsize=16)(_head)  # Neighboring entries often share their second.
    for node, entry in greylist_entries(batches):
        yield head(node, int(entry.time), PROGRAM) + postgrey_text(entry)


def postgrey_text(entry: MailLogEntry) -> str:
    """Return the text of postgrey's message. Like postgrey, it omits empty fields, including the null sender."""
    is_deferred = entry.action in (REJECTED, NOT_VERIFIED)
    if entry.action == NOT_VERIFIED:
        reason = f"early-retry ({entry.seconds_left}s missing)"
    elif entry.seconds_left and not is_deferred:
        reason = "training"
    else:
        reason = _REASONS.get(entry.reason) or _word(entry.reason)
    fields = (
        (", reason=", reason),
        (", delay=", entry.delayed_seconds),
        (", client_name=", _word(entry.client_name or "unknown")),
        (", client_address=", _word(entry.client)),
        (", sender=", _word(entry.sender)),
        (", recipient=", _word(entry.recipient)),
    )
    action = "action=greylist" if is_deferred else "action=pass"
    return action + "".join([f"{name}{value}" for name, value in fields if value])


def reject_line(node: str, entry: MailLogEntry) -> str:
    """Format a deferral as a log line of Postfix's smtpd."""
    client, recipient = f"{_word(entry.client_name or 'unknown')}[{_word(entry.client)}]", _word(entry.recipient)
    return (
        f"{_head(node, entry.time, 'postfix/smtpd')}NOQUEUE: reject: RCPT from {client}: 450 4.2.0 <{recipient}>: "
        f"Recipient address rejected: Greylisted; from=<{_word(entry.sender)}> to=<{recipient}> "
        f"helo=<{_word(entry.helo)}>"
    )


def _head(node: str, seconds: float, program: str) -> str:
    return f"{syslog_time(seconds)} {_word(node)} {program}[0]: "  # Analyzers expect a process id; the log has none.


def _word(text: str) -> str:
    word = text[:_WORD_CHARACTERS].replace(" ", "?").replace("<", "?").replace(">", "?")
    return word if word.isprintable() else "".join(char if char.isprintable() else "?" for char in word)
