"""Errors, by what the caller may conclude. Was the command applied?

* :class:`Unavailable`: no; retrying is safe.
* :class:`OutcomeUnknown`: possibly; retry with the same request id, or read.
* :class:`Rejected`: no, and it never will be in this form.

A :class:`Refusal` is a `Rejected` by the environment (a directory, a port, a certificate, a disk), before there is a command.
Every error names its `subject` and a remedy.
"""

from __future__ import annotations

SAME_ID = "ask again with the same request id"
"""The remedy for an unknown outcome."""


class RaftclusterError(Exception):
    """Base of every error that this library raises on purpose. `code` and `exit_code` (of the CLI) are stable, for programs."""

    code = "error"
    exit_code = 1

    def __init__(self, message: str, *, subject: str = "", remedy: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.subject = subject
        self.remedy = remedy

    def __str__(self) -> str:
        return f"{self.message} ({self.remedy})" if self.remedy else self.message

    def as_dict(self) -> dict[str, str]:
        """For JSON."""
        return {"code": self.code, "message": self.message, "subject": self.subject, "remedy": self.remedy}


class Unavailable(RaftclusterError):
    """Not applied. Retrying is safe, here or at another node."""

    code = "unavailable"
    exit_code = 5


class OutcomeUnknown(RaftclusterError):
    """May have been applied. Retrying with the same request id is safe; with a new one the change may be made twice."""

    code = "outcome-unknown"
    exit_code = 6


class Rejected(RaftclusterError):
    """Not applied, and never will be in this form."""

    code = "rejected"
    exit_code = 4


class Refusal(Rejected):
    """The environment does not allow it. Nothing was started or changed."""

    code = "refused"


class Forked(Rejected):
    """A process has used what belongs to the process from which it was forked."""

    code = "forked"


class Damaged(RaftclusterError):
    """`verify` found tables that differ between members, or stored data that cannot be read."""

    code = "damaged"
    exit_code = 14


class NotRunning(Refusal):
    """No node answers on the control socket."""

    code = "not-running"
    exit_code = 7


class StorageRefusal(Refusal):
    """The data directory cannot be used."""

    code = "storage"
    exit_code = 8


class DataVersion(StorageRefusal):
    """The data directory was written by another, incompatible version."""

    code = "data-version"


class StorageFull(StorageRefusal):
    """The disk or the map is full. Reads go on; the node takes no part in votes and writes until there is space."""

    code = "storage-full"


class StorageFailed(StorageRefusal):
    """A write or an fsync failed. The node has stopped: repair the disk, then restart it."""

    code = "storage-failed"


class Removed(Refusal):
    """This node was removed from its cluster. It has stopped and does not start until it has joined again."""

    code = "removed"
    exit_code = 13


class Excluded(Refusal):
    """This node's data must not be used, as after a rollback. It has stopped and does not start until it has joined again."""

    code = "excluded"
    exit_code = 18


class BackupDamaged(Refusal):
    """The backup file is truncated, altered or not a backup."""

    code = "backup-damaged"
    exit_code = 12


class BackupForeign(Refusal):
    """The backup is of another product, has other tables or a newer format."""

    code = "backup-foreign"
    exit_code = 12


class AddressInUse(Refusal):
    """The address to listen on is in use or does not belong to this host."""

    code = "address-in-use"
    exit_code = 9


class MissingPrivilege(Refusal):
    """The operating system does not permit it to this user."""

    code = "missing-privilege"
    exit_code = 10


class LinkRefused(Refusal):
    """This node or its peer refused the connection: other cluster or version, unknown certificate, removed member."""

    code = "link-refused"
    exit_code = 11


class OtherCluster(LinkRefused):
    """The peer belongs to another cluster: two of them run on one host, or an address was reassigned."""

    code = "other-cluster"
    exit_code = 15


class ChecksFailed(Refusal):
    """Hosts failed the checks before installation; each failed check names its remedy. Nothing was changed."""

    code = "checks-failed"
    exit_code = 16


class MixedRealms(Refusal):
    """The hosts belong to different trust realms and cannot form one cluster. Nothing was changed."""

    code = "mixed-realms"
    exit_code = 16


class FrameError(Refusal):
    """A frame is malformed, truncated or too large. Its connection was closed."""

    code = "frame"
    exit_code = 11


class PushFailed(RaftclusterError):
    """A step of `push` or `setup` failed on a host. Running the command again continues where it stopped."""

    code = "push-failed"
    exit_code = 17
