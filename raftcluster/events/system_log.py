"""Output to the system log: the journal, or the local syslog daemon on hosts without a journal.

Sending never blocks. If the log daemon is not reading, the event is lost to the system log, but is still in the node's
own file.

The journal accepts datagrams of fields (https://systemd.io/JOURNAL_NATIVE_PROTOCOL/). Each field is `NAME=value`
followed by a newline. If the value contains a newline, the equals sign is replaced by a newline and the value's length,
as a 64-bit little-endian integer.

Lines for `/dev/log` use the format of syslog(3) (RFC 3164, 4.1, without a host name), because rsyslog and syslog-ng
would treat RFC 5424 as plain text there. The fields are appended as structured data (RFC 5424, 6.3).
"""

import errno
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from raftcluster.events.catalogue import SEVERITIES, Event, Field, printable
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system.directory_owner import caller_identity
from raftcluster.transport.memory_file import memory_file

log = get_queued_logger("raftcluster.events")

JOURNAL: Final = "/run/systemd/journal/socket"
SYSLOG: Final = "/dev/log"
SYNC_SECONDS: Final = 10.0
LATE_SECONDS: Final = 60.0
"""Age above which a retried event has its original time appended to its message.

This is needed because log daemons timestamp messages on arrival.
"""
FACILITY: Final = 3
"""The syslog facility `daemon`."""
ENTERPRISE: Final = "raftcluster@32473"
"""The id of the syslog structured data element (SD-ID).

The project has no enterprise number, so it uses 32473, which RFC 5612 reserves for examples.
"""
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


@dataclass(frozen=True, slots=True)
class SystemLog:
    """Sends events to the journal or syslog. Thread-safe. Reconnects for each event, since the daemons may restart."""

    journal: str | None = JOURNAL
    syslog: str | None = SYSLOG
    is_retried: bool = False
    """Whether the caller retries failed sends. If so, failures are not logged, and events may arrive late."""
    facility: int = FACILITY

    def system(self) -> str:
        """Return the log that would currently receive events: "the journal", "syslog", or "" for none."""
        if self.journal is not None and os.path.exists(self.journal):
            return "the journal"
        return "syslog" if self.syslog is not None and os.path.exists(self.syslog) else ""

    def send(self, event: Event) -> str:
        """Send the event, and return the log that accepted it: "journal", "syslog", or "" for none."""
        suffix = f" (at {iso_time(event.time)})" if self.is_retried and time.time() - event.time > LATE_SECONDS else ""
        datagram = journal_datagram(event, self.facility, suffix)
        if self.journal is not None and self._send(self.journal, datagram, is_large_allowed=True):
            return "journal"
        if self.syslog is not None and self._send(self.syslog, syslog_line(event, os.getpid(), self.facility, suffix)):
            return "syslog"
        return ""

    def send_text(self, program: str, seconds: float, text: str) -> str:
        """Like `send`, but for a plain line at `info` severity, logged under another program's name."""
        severity = SEVERITIES["info"]
        fields = {"MESSAGE": text, "PRIORITY": severity, **_origin_fields(program, self.facility, seconds)}
        datagram = b"".join(_journal_field(name, str(value)) for name, value in fields.items())
        if self.journal is not None and self._send(self.journal, datagram):
            return "journal"
        line = f"<{self.facility * 8 + severity}>{syslog_time(seconds)} {program}[{os.getpid()}]: {text}"
        return "syslog" if self.syslog is not None and self._send(self.syslog, line.encode()) else ""

    def sync(self) -> bool:
        """Flush the journal to disk, and return True on success.

        The journal does not acknowledge datagrams, so sending an event does not show that it was stored.
        """
        command = shutil.which("journalctl")
        if self.journal is None or command is None or not os.path.exists(self.journal):
            return False
        try:
            done = subprocess.run(
                [command, "--sync"], capture_output=True, timeout=SYNC_SECONDS, check=False, **caller_identity()
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            log.info("journalctl --sync: %s", error)
            return False
        return done.returncode == 0

    def _send(self, path: str, data: bytes, *, is_large_allowed: bool = False) -> bool:
        """Send a datagram, and return whether it was sent.

        Sending fails if nothing listens at `path`, its queue is full, or this process is out of file descriptors.
        """
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
                sender.connect(path)
                try:
                    sender.send(data, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
                except OSError as error:
                    if not is_large_allowed or error.errno not in (errno.EMSGSIZE, errno.ENOBUFS):
                        raise
                    # The journal accepts data that is too large for a datagram as a sealed file.
                    with memory_file("raftcluster-event", data) as descriptor:
                        socket.send_fds(sender, [b""], [descriptor], socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
        except OSError as error:
            if not self.is_retried and not isinstance(error, FileNotFoundError | ConnectionRefusedError):
                log.info("%s did not accept the event: %s", path, error)
            return False
        return True


def journal_datagram(event: Event, facility: int = FACILITY, suffix: str = "") -> bytes:
    """Return the event in the journal's native protocol.

    `journalctl MESSAGE_ID=...` finds events by the id of their kind.
    """
    return b"".join(_journal_field(name, value) for name, value in _journal_fields(event, facility, suffix))


def _origin_fields(program: str, facility: int, seconds: float) -> dict[str, str]:
    return {
        "SYSLOG_FACILITY": str(facility),
        "SYSLOG_IDENTIFIER": program,
        "SYSLOG_TIMESTAMP": syslog_time(seconds),
        "RAFTCLUSTER_TIME": iso_time(seconds),
    }


def iso_time(seconds: float) -> str:
    """Format a time as an RFC 5424 timestamp."""
    return datetime.fromtimestamp(seconds, UTC).isoformat("T", "microseconds").replace("+00:00", "Z")


def _journal_fields(event: Event, facility: int, suffix: str) -> Iterator[tuple[str, str]]:
    yield "MESSAGE", event.message + suffix
    yield "MESSAGE_ID", event.kind.id.replace("-", "")
    yield "PRIORITY", str(SEVERITIES[event.kind.severity])
    yield from _origin_fields("raftcluster", facility, event.time).items()
    yield "RAFTCLUSTER_EVENT", event.kind.name
    yield "RAFTCLUSTER_SEQUENCE", str(event.sequence)
    yield "RAFTCLUSTER_CLUSTER_ID", event.cluster_id
    yield "RAFTCLUSTER_CLUSTER", event.cluster
    yield "RAFTCLUSTER_NODE_ID", event.node_id
    yield "RAFTCLUSTER_NODE", event.node
    for name, value in event.fields.items():
        values = value if isinstance(value, list | tuple) else [value]
        for each in values:  # The journal allows a field to be repeated.
            yield f"RAFTCLUSTER_FIELD_{name.upper()}", "" if each is None else str(each)


def _journal_field(name: str, value: str) -> bytes:
    data = value.encode("utf-8", "replace")
    if b"\n" not in data:
        return name.encode() + b"=" + data + b"\n"
    return name.encode() + b"\n" + len(data).to_bytes(8, "little") + data + b"\n"


def syslog_line(event: Event, pid: int, facility: int = FACILITY, suffix: str = "") -> bytes:
    """Format the event for a local syslog daemon, without a trailing newline."""
    fields = {
        "event": event.kind.name,
        "id": event.kind.id,
        "sequence": event.sequence,
        "cluster": event.cluster_id,
        **event.fields,
    }
    pairs = " ".join(f'{name}="{_syslog_value(value)}"' for name, value in fields.items())
    priority = facility * 8 + SEVERITIES[event.kind.severity]
    text = f"<{priority}>{syslog_time(event.time)} raftcluster[{pid}]: {event.message}{suffix} [{ENTERPRISE} {pairs}]"
    return text.encode("utf-8", "replace")


def syslog_time(seconds: float) -> str:
    """Format a time as syslog(3) does."""
    at = time.localtime(seconds)  # RFC 3164: local time, with English months whatever the process's locale
    return _MONTHS[at.tm_mon - 1] + time.strftime(" %e %H:%M:%S", at)


def _syslog_value(value: Field) -> str:
    if value is None:
        return ""
    text = ",".join(value) if isinstance(value, list | tuple) else str(value)
    return escaped(printable(text))


def escaped(value: str) -> str:
    """Escape a printable string for use as a structured data value (RFC 5424, 6.3.3)."""
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("]", "\\]")
