"""Targets of the export: a syslog receiver over UDP, TCP or TLS, or the operating system's log."""

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Final

from raftcluster.events.system_log import JOURNAL, SYSLOG, SystemLog
from raftcluster.internal import limits
from raftcluster.mail.maillog import formats
from raftcluster.mail.maillog.entry import GREYLISTING, MailLogEntry
from raftcluster.mail.maillog.formats import Device
from raftcluster.mail.maillog.postgrey import PROGRAM, postgrey_text
from raftcluster.mail.maillog.settings import SYSTEM, MailLogSettings, parse_receiver
from raftcluster.transport import outbound
from raftcluster.transport.outbound import Files, Outbound
from raftcluster.transport.sockets import Socket

DIAL_SECONDS: Final = 10.0
FINISH_SECONDS: Final = 2.0
PROBE_SECONDS: Final = 0.2
"""How long to wait for a host to report a closed UDP port. Also the delay before retrying a busy log daemon."""
DATAGRAM_PAUSE_SECONDS: Final = 0.002
"""Pause after each group of datagrams during a backlog, because a slow receiver drops them silently."""


class ExportTarget(ABC):
    """An open connection to the receiver of the export. Its methods may raise `OSError`."""

    resend_seconds = 0.0
    """Age in seconds at which a sent entry is assumed to have arrived, unless it is still `pending`."""
    resend_bytes = 0
    """Number of bytes that must follow an entry before it is assumed to have arrived, unless it is still `pending`."""
    least_pause = 0.0
    """Minimum pause in seconds that the receiver needs after each group of entries during a backlog."""

    @abstractmethod
    def send(self, entries: Sequence[MailLogEntry], on_blocked: Callable[[], bool]) -> int:
        """Send the entries, and return their size in bytes, or 0 if the target does not track it.

        While the receiver accepts nothing, `on_blocked` is called repeatedly. If it returns False, the send is aborted.
        """

    @abstractmethod
    def ended(self) -> str | None:
        """Return the reason why the connection was closed, or None if it is still open."""

    def pending(self) -> int:
        """Return the number of sent bytes that the receiver's host has not acknowledged yet."""
        return 0

    def finish(self) -> bool:
        """Shut the connection down gracefully. Return True if everything sent can be assumed to have arrived."""
        return True

    def close(self) -> None:
        """Disconnect."""


class SyslogReceiver(ExportTarget):
    """A syslog server that is reached over UDP, TCP or TLS."""

    resend_bytes = 16 * limits.MIB  # more than the buffers of both hosts

    def __init__(self, link: Outbound, is_datagram: bool, device: Device, as_postgrey: bool) -> None:
        self._link, self._is_datagram = link, is_datagram
        self._device = device
        self._pid = os.getpid()
        self._as_postgrey = as_postgrey
        self._probed = not is_datagram
        self.resend_seconds = 1.0 if is_datagram else 60.0
        self.least_pause = DATAGRAM_PAUSE_SECONDS if is_datagram else 0.0

    def send(self, entries: Sequence[MailLogEntry], on_blocked: Callable[[], bool]) -> int:
        messages = [
            formats.syslog_message(each, self._device, self._pid, as_postgrey=self._as_postgrey) for each in entries
        ]
        if not self._is_datagram:
            messages = [b"".join(map(formats.octet_counted, messages))]
        size = sum(map(len, messages))
        if not self._probed:
            self._probe(messages.pop(0), on_blocked)
        self._link.send(messages, on_blocked)
        return size

    def _probe(self, datagram: bytes, on_blocked: Callable[[], bool]) -> None:
        """Send the first datagram by itself, and wait briefly for an error.

        A closed port is reported only after a send, so any datagrams sent along with the first would be lost.
        """
        self._probed = True
        self._link.send([datagram], on_blocked)
        time.sleep(PROBE_SECONDS)
        if (reason := self._link.ended()) is not None:
            raise ConnectionRefusedError(reason)

    def pending(self) -> int:
        return 0 if self._is_datagram else self._link.pending()

    def ended(self) -> str | None:
        return self._link.ended()

    def finish(self) -> bool:
        return self._link.ended() is None if self._is_datagram else self._link.finish(FINISH_SECONDS)

    def close(self) -> None:
        self._link.close()


class LocalReceiver(ExportTarget):
    """The journal, or the local syslog daemon on hosts without a journal."""

    def __init__(self, device: Device, as_postgrey: bool, journal: str = JOURNAL, syslog: str = SYSLOG) -> None:
        self._device, self._as_postgrey = device, as_postgrey
        has_journal = os.path.exists(journal)
        self._log = SystemLog(
            journal if has_journal else None,
            None if has_journal else syslog,
            is_retried=True,
            facility=formats.SYSLOG_FACILITY,
        )
        if not self._log.system():
            raise FileNotFoundError(f"there is neither {journal} nor {syslog}")

    def send(self, entries: Sequence[MailLogEntry], on_blocked: Callable[[], bool]) -> int:
        for each in entries:
            while not self._send(each):
                if self.ended() or not on_blocked():
                    raise ConnectionAbortedError(f"{self._log.system() or 'the log daemon'} is not accepting messages")
                time.sleep(PROBE_SECONDS)
        return 0

    def ended(self) -> str | None:
        return None if self._log.system() else "the log daemon has stopped"

    def _send(self, entry: MailLogEntry) -> str:
        if self._as_postgrey and entry.category == GREYLISTING:
            return self._log.send_text(PROGRAM, entry.time, postgrey_text(entry))
        return self._log.send(formats.event(entry, self._device))


def connect(settings: MailLogSettings, device: Device, on_socket: Callable[[Socket], None]) -> ExportTarget:
    """Connect to the receiver that the `export` setting specifies. Raises `OSError` on failure.

    `on_socket` is called with the socket before it connects.
    """
    protocol, address = parse_receiver(settings.export)
    as_postgrey = settings.export_format == "postgrey"
    if protocol == SYSTEM:
        return LocalReceiver(device, as_postgrey)
    files = Files(settings.export_ca, settings.export_certificate, settings.export_key)
    link = outbound.dial(protocol, address, files, settings.export_name or address[0], DIAL_SECONDS, on_socket)
    return SyslogReceiver(link, protocol == "udp", device, as_postgrey)
