"""`node.maillog`: one node's log of decisions about mail, with one entry per recipient of a message.

It records the greylist's decisions, and those of an embedding application's own protections (`write`). The log exists
only in this node's files, not in the Raft log, snapshots or backups. `read` returns this node's entries, and
`Node.logs` those of all nodes.
"""

from __future__ import annotations

__lazy_modules__ = [
    "raftcluster.config.local_keys",
    "raftcluster.mail.greylist.machine.check",
    "raftcluster.mail.greylist.verdict",
    "raftcluster.mail.maillog",
    "raftcluster.mail.maillog.entry",
    "raftcluster.mail.maillog.exporter",
    "raftcluster.mail.maillog.formats",
    "raftcluster.mail.maillog.settings",
    "raftcluster.mail.maillog.writer",
    "raftcluster.status",
]

import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import repeat
from pathlib import Path
from typing import Any

from raftcluster.config.local_keys import LocalValues
from raftcluster.errors import Forked, Rejected
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.internal.offers import offered
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.version import VERSION
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.maillog import files
from raftcluster.mail.maillog.entry import LOG, MailLogEntry
from raftcluster.mail.maillog.exporter import Exporter
from raftcluster.mail.maillog.formats import Device
from raftcluster.mail.maillog.settings import PREFIX, MailLogSettings
from raftcluster.mail.maillog.writer import MailLogWriter
from raftcluster.mail.text import cut
from raftcluster.status import MailLogStatus

log = get_queued_logger("raftcluster.maillog")


class MailLogBackend:
    """Runs the writer and the exporter of this node's mail log, as its settings demand. Thread-safe."""

    def __init__(
        self, folder: Path, local: LocalValues, metadata: Mapping[str, Any], is_date_certain: Callable[[], bool]
    ) -> None:
        """Open the log in `folder`. `local` holds the settings, and `metadata` is the content of node.json.

        While `is_date_certain` returns False, no file is deleted for its age. The size limit still applies.
        """
        self._is_date_certain = is_date_certain
        self.folder = folder
        self._local = local
        self._supervision = Supervision.current()
        self._metadata = metadata
        # Guards changes of the settings, and `close`.
        self._lock = threading.Lock()
        self._writer: MailLogWriter | None = None
        self._exporter: Exporter | None = None
        self._closed = False
        self._open_error = ""
        self.settings = MailLogSettings()
        local.guard(PREFIX, MailLogSettings.of, self._configure)
        self._configure()

    def decided(self, asked: Mail, verdict: Verdict, source: str, spf: str = "") -> None:
        """Log the greylist's verdict on one mail without blocking. `source` names the caller, such as `policy`."""
        if (writer := self._writer) is not None:
            writer.put((time.time(), source, asked, verdict, spf))

    def decided_many(
        self, mails: Sequence[Mail], verdicts: Sequence[Verdict], source: str, spf: Sequence[str] = ()
    ) -> None:
        """Log the greylist's verdicts on a batch of mails without blocking. `spf` has their SPF results."""
        if (writer := self._writer) is not None:
            writer.put(*zip(repeat(time.time()), repeat(source), mails, verdicts, spf or repeat("")))

    def put(self, entry: MailLogEntry) -> None:
        """Log an application's entry without blocking."""
        if (writer := self._writer) is not None:
            writer.put(entry)

    def flush(self, seconds: float) -> bool:
        """Wait until the queued entries are written. Return False after `seconds`."""
        writer = self._writer
        return writer is None or writer.flush(seconds)

    def status(self) -> MailLogStatus:
        """Return the state of the files, the writer and the exporter. It reads the disk."""
        writer, exporter, size, first, last = self._writer, self._exporter, 0, 0, 0
        try:
            last = files.last_sequence(self.folder) if writer is None else writer.last
            found = files.files(self.folder)
            first = found[0].first if found else 0
            size = sum(each.path.stat().st_size for each in found)
        except OSError as error:  # deleted meanwhile, or unreadable
            log.info("cannot read the mail log's files: %s", error)
        return {
            "enabled": self.settings.enabled,
            "first": first,
            "last": last,
            "bytes": size,
            "dropped": 0 if writer is None else writer.dropped,
            "unsure": 0 if writer is None else writer.unsure,
            "trouble": self._open_error if writer is None else writer.problem,
            "export": None if exporter is None else exporter.status(),
        }

    def alarms(self) -> dict[str, str]:
        """Return the log's current problem, if any, keyed by its alarm code, for `Node.status`."""
        writer = self._writer
        problem = self._open_error if writer is None else writer.problem
        return {"maillog": problem} if problem else {}

    def durable(self) -> int:
        """Return the highest entry number that is synced to disk.

        Only entries up to this number may leave the node. The module `writer` explains why.
        """
        if (writer := self._writer) is not None:
            return writer.durable
        try:
            return files.last_sequence(self.folder)  # the writer synced the files when it closed
        except OSError:
            return 0

    def close(self) -> None:
        """Write the queued entries and stop the threads. Idempotent."""
        with self._lock:
            self._closed = True
            writer, exporter = self._writer, self._exporter
        if writer is not None:
            writer.close()
        if exporter is not None:
            exporter.close()
        self._writer = self._exporter = None  # only now, because `durable` asks the writer until it has closed

    def note_dropped(self, count: int) -> None:
        """Count entries that a worker has dropped, and log their number."""
        if (writer := self._writer) is not None:
            writer.note_dropped(count)

    def _configure(self) -> None:
        """Apply the current settings, starting or stopping the writer and the exporter as needed."""
        with self._lock, self._supervision.adopting():
            if self._closed:
                return
            try:
                self.settings = MailLogSettings.of(self._local.values(PREFIX))
            except Rejected as error:  # they were set by another version
                log.error("ignoring the mail log's settings: %s", error)
            if not self.settings.enabled:
                self._open_error = ""
            writer = self._writer
            if writer is not None and self.settings.enabled:
                writer.configure(self.settings)
            elif writer is not None:
                writer.close()
                self._writer = None  # only now, as in `close`
            elif self.settings.enabled:
                try:
                    self._writer = MailLogWriter(
                        self.folder, self.settings, on_durable=self._on_durable, is_date_certain=self._is_date_certain
                    )
                    self._open_error = ""
                except OSError as error:
                    self._open_error = str(error)
                    log.error("cannot open the mail log: %s", error)
            exporter = self._exporter
            if exporter is not None and self.settings.export:
                exporter.configure(self.settings)
            elif exporter is not None:
                self._exporter = None
                exporter.close()
            elif self.settings.export:
                name, node_id, cluster, cluster_id = (
                    str(self._metadata[key]) for key in ("name", "node_id", "cluster", "cluster_id")
                )
                device = Device(name, node_id, cluster, cluster_id, VERSION)
                self._exporter = Exporter(self.folder, device, self.settings, self.durable)

    def _on_durable(self) -> None:
        if (exporter := self._exporter) is not None:
            exporter.wake()


class MailLog:
    """This node's log of decisions about mail, with one entry per recipient of a message.

    The greylist logs its decisions here, and an application adds its own with `write`. The log is not replicated;
    `Node.logs` merges the logs of all members. The methods may be called from any thread.
    """

    def __init__(self, backend: MailLogBackend) -> None:
        self._backend = backend
        self._pid = os.getpid()

    @offered(workers=True, is_brief=True)
    def write(
        self,
        category: str,
        action: str,
        *,
        client: str = "",
        helo: str = "",
        sender: str | bytes = "",
        recipient: str | bytes = "",
        reason: str = "",
        message_id: str = "",
        subject: str = "",
        client_name: str = "",
        instance: str = "",
        source: str = "product",
    ) -> None:
        """Log the decision of another protection, such as a virus scanner.

        The call never blocks. Values are truncated to 1,000 characters. Nothing is logged while the mail log is
        disabled.

        Args:
            category: The name of the protection.
            action: What the protection decided.
            client: The IP address of the SMTP client.
            helo: The name that the client gave in HELO or EHLO.
            sender, recipient: The envelope addresses, not those in the message's header.
            reason: The reason for the decision.
            message_id, subject: The corresponding fields of the message's header.
            client_name: The host name of the client.
            instance: The mail server's id for the SMTP transaction.
            source: The name of the caller.

        Raises:
            Rejected: `category` or `action` is empty, or the category is reserved for the log's own entries.
            Forked: This process is a fork of the one that opened the node.
        """
        if os.getpid() != self._pid:
            raise Forked(
                f"this node was opened in process {self._pid} and this is a fork of it",
                subject="fork",
                remedy="write through its worker socket",
            )
        if not category or not action or category == LOG:
            raise Rejected(
                "an entry needs a category of its own, and an action", subject="maillog", remedy=f"not {LOG!r}"
            )
        if self._backend.settings.enabled:
            self._backend.put(
                MailLogEntry(
                    time.time(),
                    cut(action),
                    cut(client),
                    cut(helo),
                    cut(sender),
                    cut(recipient),
                    reason=cut(reason),
                    category=cut(category),
                    source=cut(source or "product"),
                    client_name=cut(client_name),
                    instance=cut(instance),
                    message_id=cut(message_id),
                    subject=cut(subject),
                )
            )

    def read(self, since: float = 0.0) -> Iterator[MailLogEntry]:
        """Yield this node's entries, oldest first.

        Args:
            since: Omit entries before this time, in seconds since the epoch.

        Raises:
            OSError: The log files cannot be read.
        """
        return files.entries(self._backend.folder, since)

    @offered(waits="seconds")
    def flush(self, seconds: float = 10.0) -> bool:
        """Wait until all earlier entries are on disk, except any that had to be dropped.

        Args:
            seconds: The timeout.

        Returns:
            True if no entries are left to write, and False if the timeout expired.
        """
        return self._backend.flush(seconds)

    @offered()
    def status(self) -> MailLogStatus:
        """Return the state of the log.

        Returns:
            A dict. `enabled` is the setting of that name. `first` and `last` are the numbers of the oldest and the
            newest entry, and `bytes` is the size of the files. `dropped` counts the entries that were dropped since the
            log was opened or enabled, and `unsure` those that may be lost because a sync failed. `trouble` describes
            the current problem, if any. `export` is the state of the export, or None if there is none.
        """
        return self._backend.status()
