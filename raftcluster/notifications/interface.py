"""Declares the operations of the notifications that other processes call too."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.notifications.results import Notification, Severity

NOTIFICATION_SECONDS: Final = 7 * 86_400.0
"""Default lifetime of a notification: one week."""


class NotificationsInterface(ABC):
    """The operations of `Notifications` that the node executes for other processes."""

    @abstractmethod
    @draws_one_id
    def publish(
        self,
        severity: Severity,
        text: str,
        *,
        key: str = "",
        payload: Value = None,
        ttl: float = NOTIFICATION_SECONDS,
        deadline: float = limits.CALL_SECONDS,
    ) -> int:
        """Publish a notification. When the call returns, a majority of the voters has it on disk.

        Args:
            severity: One of `info`, `warning`, `error` and `critical`.
            text: The human-readable message.
            key: Deduplication key. While a notification with the same key is neither acknowledged nor expired, no new
                one is created, and the position of the existing one is returned. With a key, it is therefore safe to
                publish again after `OutcomeUnknown`. The existing notification keeps its text and payload. A higher
                severity makes a new notification, which takes over the key.
            payload: Plain values for programs that read the notification.
            ttl: Seconds until the notification expires. The default is a week.
            deadline: Timeout in seconds.

        Returns:
            The notification's position in the stream.
        """

    @abstractmethod
    @draws_one_id
    def acknowledge(self, position: int, *, author: str = "", deadline: float = limits.CALL_SECONDS) -> bool:
        """Mark a notification as handled, for the whole cluster.

        Args:
            position: The notification's position.
            author: Who is acknowledging it.
            deadline: Timeout in seconds.

        Returns:
            True for the first acknowledgment, False if the notification was already acknowledged.

        Raises:
            Rejected: There is no notification at this position, for example because it has expired.
        """

    @abstractmethod
    def list(
        self, *, after: int = 0, acknowledged: bool = False, consistency: Consistency = "linearizable"
    ) -> list[Notification]:
        """Return the unacknowledged notifications, oldest first.

        Args:
            after: Return only notifications after this position.
            acknowledged: If true, include acknowledged notifications.
            consistency: How fresh the list must be.
        """

    @abstractmethod
    def cursor(self, consumer: str, *, consistency: Consistency = "linearizable") -> int | None:
        """Return the position up to which `consumer` has handled everything, or None for an unknown consumer."""

    @abstractmethod
    @draws_one_id
    def advance(self, consumer: str, position: int) -> None:
        """Record that `consumer` has handled everything up to `position`. Subscriptions do this automatically.

        This never moves the consumer's position backward; use `seek` for that.
        """

    @abstractmethod
    @draws_one_id
    def seek(self, consumer: str, position: int) -> None:
        """Move the stored position of `consumer` forward or backward, so that it next resumes after `position`."""

    @abstractmethod
    @draws_one_id
    def forget(self, consumer: str) -> bool:
        """Delete the stored position of `consumer`. Return True if it had one, False if it was unknown."""

    @abstractmethod
    def last(self, *, consistency: Consistency = "local") -> int:
        """Return the position of the newest notification, or 0 if there has been none."""
