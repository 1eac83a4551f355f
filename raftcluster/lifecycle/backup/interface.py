"""Declares the operations of the schedule of backups that other processes call too."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from typing import Final

from raftcluster.codec import Value

DAY: Final = 86_400


class ScheduledBackupsInterface(ABC):
    """The operations of `ScheduledBackups` that the node executes for other processes."""

    @abstractmethod
    def schedule(
        self, folder: str | os.PathLike[str], *, every: float | str = DAY, keep: int = 7, with_mail: bool = True
    ) -> dict[str, Value]:
        """Write backups to a folder at regular intervals. The schedule replaces any earlier one, and survives restarts.

        Args:
            folder: The folder for the files. It is created if it does not exist.
            every: The interval between backups, in seconds or as a string with a unit. The first backup is written
                immediately, unless the folder already has a recent enough one.
            keep: How many of the newest backups to keep.
            with_mail: Include the held messages, as `Node.backup` does. A backup that lacks some of them raises the
                `backup` alarm until the next backup, and the newest complete backup is then kept as well.

        Returns:
            The new `status`.

        Raises:
            Rejected: An argument is invalid.
            StorageRefusal: The node cannot write to the folder, or the folder would be deleted when the service stops.
        """

    @abstractmethod
    def cancel(self) -> None:
        """Cancel the schedule, if there is one. Existing backup files are kept."""

    @abstractmethod
    def status(self) -> dict[str, Value]:
        """Return the schedule and its state, or an empty dict if there is no schedule.

        `files` lists the backups, oldest first, and `next` is the time of the next backup. `failure` says why backups
        are currently failing or incomplete, and is "" if they are not.
        """
