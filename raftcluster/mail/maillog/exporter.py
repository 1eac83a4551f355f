"""The mail log's exporter: a single thread that uses the log files as its queue.

`sent` is the number of the last entry sent on this connection, and `position` that of the last one assumed to have
arrived. `position` is saved in a file. Syslog has no acknowledgments, and TCP accepts data that the receiver may never
read. When a connection breaks, the exporter therefore rewinds to `position` and resends what followed.

Over TCP and TLS, delivery is at least once, and the numbers reveal duplicates. `position` trails `sent` by the last
minute or 16 MiB, whichever is less. It also never passes data that the receiver's host has not acknowledged, since TCP
retries for a quarter of an hour. When the node stops or the export settings change, the exporter waits briefly for the
receiver to close its side of the connection. That confirms that the receiver has read everything, so nothing has to be
sent twice. Over UDP, `position` trails by only a second, and with the operating system's log it does not trail at all.

If files were deleted before they could be sent, the numbers show the gap, and a `Dropped` entry reports its length.

Only durable entries are sent. During a backlog, the thread pauses after each group of entries, for about as long as the
group took, so that the export does not slow down the node.
"""

import json
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.throttling.duty_cycle import rest_after
from raftcluster.mail.maillog import files
from raftcluster.mail.maillog.entry import DROPPED, LOG, MailLogEntry, parse
from raftcluster.mail.maillog.formats import Device
from raftcluster.mail.maillog.settings import MailLogSettings
from raftcluster.mail.maillog.target import ExportTarget, connect
from raftcluster.storage.directory import replace_file
from raftcluster.transport import outbound, sockets
from raftcluster.transport.sockets import Socket

MAILLOG_EXPORT_GROUP: Final = 32
"""Number of entries sent back to back. Many more would overflow the typical buffer of a datagram receiver."""


log = get_queued_logger("raftcluster.maillog")

RETRY_SECONDS: Final = (0.5, 60.0)
"""Initial and maximum delay after a failure. The delay doubles with each failure."""
LOOK_SECONDS: Final = 1.0
"""Interval at which an idle connection is checked."""
SAVE_SECONDS: Final = 5.0
"""Interval at which the position is saved."""
STEADY_SECONDS: Final = 5.0
"""How long a connection must stay up to count as working, since some receivers close it right after the handshake."""
ALARM_SECONDS: Final = 60.0
"""How long the destination may be down or busy, for example during a restart, before an alarm is raised."""
_BACKLOG_DUTY_CYCLE: Final = 1 / 2
"""Maximum fraction of time to spend sending while there is a backlog."""
_MAX_PAUSE_SECONDS: Final = 0.15
"""Maximum pause after sending a group of entries during a backlog.

A group that is slow enough to exceed this limit spent most of its time waiting for the receiver, which costs the node
nothing.
"""


def _not_exported(settings: MailLogSettings) -> str:
    return f"the mail log is not exported to {settings.export}"


class _Group(NamedTuple):
    """Entries that were sent together."""

    last: int
    sent_at: float
    total: int
    """Total bytes sent on the connection, up to and including the group's last entry."""


class Exporter(Background):
    """Sends the mail log to its receiver. Any thread may use it, but the tick thread may call only `wake`."""

    def __init__(self, folder: Path, device: Device, settings: MailLogSettings, durable: Callable[[], int]) -> None:
        """Export the log in `folder`. The very first export starts with the next entry that is written.

        `durable()` returns the highest entry number that may leave the node.
        """
        super().__init__("export")
        self._retry_seconds = RETRY_SECONDS[0]
        self._folder, self._device, self._settings, self._durable = folder, device, settings, durable
        self._saved: int | None = None
        self._resumed = False
        self._position = self._sent = durable()
        # The highest number counted as lost. A gap may be reported again on the next connection.
        self._lost = 0
        self._unconfirmed: deque[_Group] = deque()
        self._total = 0
        self._state, self._error, self._since = "connecting", "", time.monotonic()
        self._counts = {"exported": 0, "lost": 0, "connections": 0}
        self._job = Job(
            Supervision.current().jobs,
            _not_exported(settings),
            code="maillog-export",
            remedy="check that the destination is running, and that this host can reach it",
            patience=ALARM_SECONDS,
        )
        self._next_save = 0.0
        # Set when the settings change or the exporter is closed, to end the current connection.
        self._changed = threading.Event()
        self._connecting_socket: Socket | None = None
        self.start()

    def configure(self, settings: MailLogSettings) -> None:
        """Apply new settings, and reconnect if they affect the export."""
        if settings.export_settings() != self._settings.export_settings():
            self._settings = settings
            self._job.effect = _not_exported(settings)
            self._changed.set()
            self._wake.set()

    def status(self) -> dict[str, Value]:
        """Return the state of the export.

        `state` is connecting, connected, blocked (the receiver accepts nothing) or waiting (to retry after `error`).
        `behind` counts the entries that have yet to be sent. `exported` counts the entries sent since the exporter
        started, including resends, and `lost` those that were deleted before their export was confirmed.
        """
        return {
            "to": self._settings.export,
            "state": self._state,
            "seconds": round(time.monotonic() - self._since, 1),
            "error": self._error,
            "position": self._position,
            "sent": self._sent,
            "behind": max(0, self._durable() - self._sent),
            **self._counts,
        }

    def close(self) -> None:
        """Close the connection gracefully, save the position and stop the thread. Idempotent."""
        self._closed.set()
        self._changed.set()
        if (sock := self._connecting_socket) is not None:
            sockets.abort(sock)
        super().close()
        self._job.close()

    # --- the thread

    def _step(self) -> float:
        self._changed.clear()
        if self._closed.is_set():
            return 0.0
        try:
            with self._job.step():
                self._session()
        except OSError as error:
            self._on_error(outbound.describe(error))
        except Exception as error:
            self._on_error(repr(error))  # The status must not keep claiming that it is connected.
            raise
        else:
            return 0.0
        if self._job.failures == 1:
            self._retry_seconds = RETRY_SECONDS[0]
        else:
            self._retry_seconds = min(2 * self._retry_seconds, RETRY_SECONDS[1])
        return self._retry_seconds

    def _pause(self, seconds: float) -> None:
        """Wait before reconnecting. New settings interrupt the wait, but new entries do not."""
        self._changed.wait(seconds)

    def _session(self) -> None:
        """Export over one connection, until the settings change or the exporter is closed.

        Raises `OSError` if the connection breaks.
        """
        settings = self._settings
        self._set_state("connecting")
        self._resume()
        self._save()
        try:
            target = connect(settings, self._device, self._on_socket)
        finally:
            self._connecting_socket = None
        try:
            self._sent, self._total = self._position, 0
            self._unconfirmed.clear()
            self._counts["connections"] += 1
            connected_at = time.monotonic()
            while not self._changed.is_set():
                if not self._send_page(target):
                    self._wake.wait(LOOK_SECONDS)
                    self._wake.clear()
                if (reason := target.ended()) is not None:
                    raise ConnectionResetError(reason)
                self._confirm(target)
                self._supervised.note_working()
                self._job.note_progress()
                if time.monotonic() >= connected_at + STEADY_SECONDS:
                    self._job.note_success()
                if time.monotonic() >= self._next_save:
                    self._save()
            if target.finish():
                self._position = self._sent
            self._save()
        finally:
            self._sent = self._position
            target.close()

    def _resume(self) -> None:
        """Load the saved export position, unless it is already loaded.

        Raises `OSError` if the file cannot be read, rather than risk skipping entries.
        """
        if not self._resumed:
            self._saved = files.exported(self._folder)
            if self._saved is not None:
                self._position = self._sent = self._saved
            self._resumed = True

    def _on_socket(self, sock: Socket) -> None:
        self._connecting_socket = sock
        if self._closed.is_set():
            sockets.abort(sock)

    def _send_page(self, target: ExportTarget) -> bool:
        """Send the next page of the log. Return False if there is none."""
        lines, last, _, oldest = files.page(self._folder, self._sent, upto=self._durable())
        if oldest > self._sent + 1:
            self._report_gap(target, oldest)
        for start in range(0, len(lines), MAILLOG_EXPORT_GROUP):
            if self._changed.is_set():
                return True
            began = time.monotonic()
            group = lines[start : start + MAILLOG_EXPORT_GROUP]
            if entries := [entry for line in group if (entry := parse(line)) is not None]:
                self._send(target, entries)
            if len(lines) > 2 * MAILLOG_EXPORT_GROUP:  # a backlog
                rest = rest_after(time.monotonic() - began, _BACKLOG_DUTY_CYCLE, _MAX_PAUSE_SECONDS)
                self._closed.wait(max(rest, target.least_pause))
        if not self._changed.is_set():
            self._sent = max(self._sent, last)
        return bool(lines)

    def _report_gap(self, target: ExportTarget, oldest: int) -> None:
        last = oldest - 1
        lost = last - self._sent
        self._counts["lost"] += max(0, last - max(self._sent, self._lost))
        self._lost = max(self._lost, last)
        log.warning("%d entries of the mail log were removed before their export was confirmed", lost)
        reason = "removed before they could be exported"
        report = MailLogEntry(time.time(), DROPPED, category=LOG, source="exporter", reason=reason, lost=lost)
        self._send(target, [report._replace(sequence=last)])

    def _send(self, target: ExportTarget, entries: Sequence[MailLogEntry]) -> None:
        self._total += target.send(entries, self._on_blocked)
        self._job.note_progress()
        self._set_state("connected")
        self._sent = entries[-1].sequence
        self._counts["exported"] += len(entries)
        self._unconfirmed.append(_Group(self._sent, time.monotonic(), self._total))

    def _on_blocked(self) -> bool:
        self._set_state("blocked")
        return not self._changed.is_set()

    def _confirm(self, target: ExportTarget) -> None:
        """Advance `position` to the last entry that can be assumed to have arrived."""
        self._set_state("connected")
        now, acknowledged, groups = time.monotonic(), self._total - target.pending(), self._unconfirmed
        while (
            groups
            and groups[0].total <= acknowledged
            and (
                now - groups[0].sent_at >= target.resend_seconds or self._total - groups[0].total >= target.resend_bytes
            )
        ):
            self._position = groups.popleft().last
        if not groups:
            self._position = self._sent

    def _on_error(self, reason: str) -> None:
        if not self._job.failures:
            log.warning("cannot export to %s: %s", self._settings.export, reason)
        self._job.note_failure(reason)
        self._error = reason
        self._set_state("waiting")

    def _set_state(self, state: str) -> None:
        if state == self._state or (state == "connecting" and self._state == "waiting"):
            return  # a new attempt changes nothing until it succeeds
        if state == "connected":
            self._error = ""
        self._state, self._since = state, time.monotonic()

    def _save(self) -> None:
        """Save the export position to disk, if it has changed. Raises `OSError` on failure."""
        self._next_save = time.monotonic() + SAVE_SECONDS
        if self._position == self._saved:
            return
        self._folder.mkdir(mode=0o700, exist_ok=True)
        replace_file(self._folder / files.POSITION, json.dumps({"position": self._position}).encode())
        self._saved = self._position
