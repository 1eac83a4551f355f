"""Declares the operations of the mail log that other processes call too.

They are apart from their implementations, because those import the log's writer and exporter, which a worker must not
load.
"""

from __future__ import annotations

# A client loads the type of a result only when it decodes one.
__lazy_modules__ = ["raftcluster.status"]

from abc import ABC, abstractmethod
from typing import Final

from raftcluster.calls.call import SocketCall
from raftcluster.status import MailLogStatus

LINES: Final = SocketCall("logs.lines", workers=False, right="change", is_stream=True)
"""The call that streams the merged log, which `remote_reading` parses."""


class MailLogInterface(ABC):
    """The operations of `MailLog` that the node executes for other processes."""

    @abstractmethod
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

    @abstractmethod
    def flush(self, seconds: float = 10.0) -> bool:
        """Wait until all earlier entries are on disk, except any that had to be dropped.

        Args:
            seconds: The timeout.

        Returns:
            True if no entries are left to write, and False if the timeout expired.
        """

    @abstractmethod
    def status(self) -> MailLogStatus:
        """Return the state of the log.

        Returns:
            A dict. `enabled` is the setting of that name. `first` and `last` are the numbers of the oldest and the
            newest entry, and `bytes` is the size of the files. `dropped` counts the entries that were dropped since the
            log was opened or enabled, and `unsure` those that may be lost because a sync failed. `trouble` describes
            the current problem, if any. `export` is the state of the export, or None if there is none.
        """
