"""The library's errors. The class of an error tells whether the call was applied, and what to do next.

* `Rejected`: It was not applied, because of what it asks. This is the cluster's answer to the request.
* `Unavailable`: It was not applied, because of a passing state of the cluster or of a host. A retry is safe.
* `Refusal`: It was not applied, because of the environment, such as a directory, a port, a certificate or a disk.
* `OutcomeUnknown`: It may have been applied. Retry with the same request id, or read the state to find out.
* `InProgress`: It was applied, and the cluster is still carrying it out.
* `Incomplete`: It was applied in part. The message says what remains.

No error belongs to two of these classes, and what a class says holds for all its subclasses. An error's `subject` names
what it is about, and its `remedy` suggests a fix.

A `reason` or a `comment` that is too long or is not valid text causes no error. It is shortened or escaped.
"""

from typing import Any

SAME_ID = "ask again with the same request id"
"""The standard remedy for an `OutcomeUnknown`. Do not reword it: released CLIs look for this text and replace it."""


class RaftclusterError(Exception):
    """Base class of all errors that this library raises deliberately.

    Applications can rely on the attributes `code`, a short string, and `exit_code`, the command line's exit status.
    Both are stable across versions, whereas the message may change.
    """

    code = "error"
    exit_code = 1

    def __init__(self, message: str, *, subject: str = "", remedy: str = "") -> None:
        """Create an error. The arguments become attributes of the same names.

        Args:
            message: What happened, without a command line or a local path. Only an error about the content of an
                imported file names that file.
            subject: The name of what the error is about, such as a key, a node or a path.
            remedy: The next step. `str(error)` shows it in parentheses after the message.
        """
        super().__init__(message)
        self.message = message
        self.subject = subject
        self.remedy = remedy

    def __str__(self) -> str:
        return f"{self.message} ({self.remedy})" if self.remedy else self.message

    def as_dict(self) -> dict[str, str]:
        """Return the error's `code`, `message`, `subject` and `remedy` as a dict, for example to write it as JSON."""
        return {"code": self.code, "message": self.message, "subject": self.subject, "remedy": self.remedy}


class Unavailable(RaftclusterError):
    """A passing state kept the command from being applied. A retry is safe, on this node or another."""

    code = "unavailable"
    exit_code = 5


class InProgress(RaftclusterError):
    """The change was committed, but did not finish within the wait. It is safe to run the command again."""

    code = "in-progress"
    exit_code = 20


class OutcomeUnknown(RaftclusterError):
    """The command may have been applied. A retry with the same request id is safe; a new id may apply it twice."""

    code = "outcome-unknown"
    exit_code = 6


class Incomplete(RaftclusterError):
    """A part of the work was not done, and the rest stays in effect. The message says what is missing."""

    code = "incomplete"
    exit_code = 12

    result: Any = None
    """The report that the call would have returned, if its documentation says so."""


class Rejected(RaftclusterError):
    """The command was not applied, because of what it asks. This is the answer to the request, and not an outage."""

    code = "rejected"
    exit_code = 4


class TryAgain(Unavailable):
    """The command was not applied, but can succeed once another change has finished or a member is ready.

    The error's `code` names the reason, such as `change-under-way`, `no-quorum` or `feature-missing`. The retry may
    have the same request id.
    """

    code = "try-again"
    exit_code = 5


class Refusal(RaftclusterError):
    """The environment, such as a directory or a port, does not allow the call. Nothing was started or changed."""

    code = "refused"
    exit_code = 4


class Forked(Rejected):
    """A forked process used an object that belongs to its parent, such as a node or a lease."""

    code = "forked"


class Damaged(RaftclusterError):
    """`verify` found tables that differ between members, or stored data that cannot be read."""

    code = "damaged"
    exit_code = 14


class NotRunning(Unavailable):
    """No node answers on the control socket or the worker socket.

    The call was not sent. A retry succeeds once the node has started.
    """

    code = "not-running"
    exit_code = 7


class StorageRefusal(Refusal):
    """The data directory cannot be used."""

    code = "storage"
    exit_code = 8


class DataVersion(StorageRefusal):
    """The stored data or the cluster requires a different version of the application or of its state machines."""

    code = "data-version"


class StorageFull(StorageRefusal):
    """The disk or the database is full.

    If the node cannot write its own data, it answers reads, but neither votes nor writes until there is space.
    """

    code = "storage-full"


class StorageFailed(StorageRefusal):
    """Stored data is damaged or cannot be read or written, or the node has hit an unexpected fatal error.

    If the node has stopped, apply the error's remedy, such as repairing the disk, then restart it.
    """

    code = "storage-failed"


class Removed(Refusal):
    """This node was removed from its cluster. It has stopped, and must join again or go on alone."""

    code = "removed"
    exit_code = 13


class Excluded(Refusal):
    """This node's data must not be used, as after a rollback. The node has stopped, and must rejoin."""

    code = "excluded"
    exit_code = 18


class BackupDamaged(Refusal):
    """The backup file is truncated, altered or not a backup."""

    code = "backup-damaged"
    exit_code = 12


class BackupForeign(Refusal):
    """The backup is from a different product, has different tables, or has a newer format."""

    code = "backup-foreign"
    exit_code = 12


class BackupIncomplete(Incomplete):
    """The backup was written and can be restored, but lacks some held messages that it should contain."""

    code = "backup-incomplete"
    exit_code = 19


class AddressInUse(Refusal):
    """The listen address is in use, or does not belong to this host."""

    code = "address-in-use"
    exit_code = 9


class MissingPrivilege(Refusal):
    """The operating system or the node's access rights do not permit this user to perform the action."""

    code = "missing-privilege"
    exit_code = 10


class LinkRefused(Refusal):
    """A node refused the link because of a cluster or version mismatch, an unknown certificate or a removed member."""

    code = "link-refused"
    exit_code = 11


class OtherCluster(LinkRefused):
    """The peer belongs to another cluster: two clusters run on one host, or an address was reassigned."""

    code = "other-cluster"
    exit_code = 15


class ChecksFailed(Refusal):
    """Hosts failed the checks before installation; each failed check names its remedy. Nothing was changed."""

    code = "checks-failed"
    exit_code = 16


class MixedRealms(Refusal):
    """The hosts belong to different trust realms and cannot form one cluster. Nothing was changed.

    A host's trust realm is the Kerberos realm in which it is enrolled. Without one, it is `standalone` by default.
    """

    code = "mixed-realms"
    exit_code = 16


class FrameError(Refusal):
    """A frame is malformed, truncated or too large. Its connection may have been closed."""

    code = "frame"
    exit_code = 11


class PushFailed(RaftclusterError):
    """A command failed on a host. Running `push` or `setup` again continues where it stopped."""

    code = "push-failed"
    exit_code = 17
