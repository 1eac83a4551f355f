"""Declares the operations of the shared files that other processes call too."""

from __future__ import annotations

from abc import ABC, abstractmethod

from raftcluster.config.results import ConfigVersion
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.mail.files import limits
from raftcluster.mail.files.results import FileChange, FileRow, HostResult


class SharedFilesInterface(ABC):
    """The operations of `SharedFiles` that the node executes for other processes."""

    @abstractmethod
    @draws_one_id
    def put(
        self,
        name: str,
        content: str | bytes,
        *,
        node: str | None = None,
        force: bool = False,
        expect_revision: int | None = None,
        reason: str = "",
        author: str = "",
    ) -> FileChange:
        """Store the text of a file, unless the file already has that text.

        If this host has Postfix, its `postmap` checks the text first. If this node also has a folder for files and
        `node` is not given, a line is rejected if the Postfix setting that refers to the file cannot use it. A
        duplicate entry in a `.table` file is stored as a comment. The hosts write the file afterward; use `results` to
        wait for them.

        Args:
            name: The file's name. It ends in `.table`, `.cidr`, `.pcre`, `.regexp` or `.txt`.
            content: The text as a `str`, or as `bytes` that are compressed with zlib.
            node: Store the text for this member only.
            force: Store the text even if it is empty, has lost half of the file's lines or keys, contains secrets, or
                has a line that Postfix would probably not read as intended. Of two entries with the same key, the first
                wins.
            expect_revision: Store the text only if the file still has this revision. 0 means that there is no file.
            reason, author: Why and by whom the file is changed, for its history.

        Returns:
            The file's `revision`, and in `changed` whether this call created it.

        Raises:
            RevisionMismatch: The file does not have the expected revision.
            Rejected: The name or the text is invalid, the text needs `force`, `node` is not a member, or a capacity
                limit is reached.
            Refusal: The text could not be checked.
        """

    @abstractmethod
    def get(self, name: str, *, node: str | None = None, revision: int | None = None) -> ConfigVersion:
        """Return a stored version of a file.

        For a version stored by `put`, `value` is the text, compressed with zlib.

        Args:
            name: The file's name.
            node: Return this member's own version, or the cluster's if it has none.
            revision: Return the file as it was at this revision instead of the current version.

        Raises:
            Rejected: There is no such file.
            Unavailable: This node has no such file, and no quorum confirms that there is none.
        """

    @abstractmethod
    @draws_one_id
    def remove(self, name: str, *, node: str | None = None, reason: str = "", author: str = "") -> int:
        """Stop sharing a file. The hosts keep their copies, since Postfix defers mail when a table is missing.

        Args:
            name: The file's name.
            node: Remove only this member's own version.
            reason, author: Why and by whom the file is removed, for its history.

        Returns:
            The revision of the removal.

        Raises:
            Rejected: There is no such file.
        """

    @abstractmethod
    def log(self, name: str = "", *, limit: int = 100) -> list[FileRow]:
        """Return the latest changes, newest first.

        Args:
            name: Return only the changes of this file. By default, those of all files are returned.
            limit: The maximum number of changes to return.
        """

    @abstractmethod
    @draws_one_id
    def rollback(self, revision: int, name: str = "", *, reason: str = "", author: str = "") -> list[FileRow]:
        """Restore files as they were at a revision, together with the hosts' own versions, in one transaction.

        Args:
            revision: The revision to go back to.
            name: The file to restore. By default all files are restored.
            reason, author: Why and by whom the files are restored, for their history.

        Returns:
            The versions that the call created. Empty if nothing has changed since `revision`.

        Raises:
            Rejected: There is no such file, or the history does not reach back to `revision`.
        """

    @abstractmethod
    def results(
        self, name: str, revision: int, *, node: str | None = None, deadline: float = limits.FILES_WAIT_SECONDS
    ) -> list[HostResult]:
        """Wait until the hosts have applied a change to a file, and return each host's result.

        Args:
            name: The file's name.
            revision: The revision of the change.
            node: Ask only this member, about its own version.
            deadline: The timeout in seconds.

        Returns:
            A row for each host, with one of the following values in `result`. `written` and `absent` mean that the host
            has applied the change, and `left over` that it keeps its copy of a removed file. With `failed`, the row's
            `problem` gives the cause. A host is `late` if it is running but has no result by the deadline, and `down`
            if it has no link. `own version` and `no folder` mean that the change does not affect the host.
        """

    @abstractmethod
    def hosts(self) -> list[dict[str, object]]:
        """Return a dict for each member, with its name as `node`, its `state`, and the `files` of its status."""

    @abstractmethod
    def stored(self) -> list[FileRow]:
        """Return the current version of each file: first those of the cluster, and then those of single hosts."""
