"""Declares the operations of the greylist's lists that other processes call too."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.mail.greylist.lists.machine import ListChange

LIST_STEP_SECONDS: Final = 10.0
"""Deadline for each command of an import, long enough for the import to survive an election."""


class GreylistListsInterface(ABC):
    """The operations of `GreylistLists` that the node executes for other processes."""

    @abstractmethod
    @draws_one_id
    def add(
        self,
        effect: str,
        kind: str,
        pattern: str,
        *,
        comment: str = "",
        author: str = "",
        reason: str = "",
        lifetime: float | None = None,
        replace: bool = False,
        deadline: float = limits.CALL_SECONDS,
    ) -> int:
        """Add an entry on all nodes.

        Each combination of kind and pattern can have one `allow` or `greylist` entry, and one `opt-in` or `opt-out`
        entry. No entry affects the mail of an authenticated client.

        Args:
            effect: With `allow`, matching mail passes without a wait, except that an SPF failure can cancel an
                exemption that rests only on the sender's address. With `greylist` the mail waits, even if an `allow`
                entry, SPF or a built-in exemption would let it pass. `opt-out` and `opt-in` turn greylisting off and on
                for recipients, and take precedence over the other two.
            kind: The part of the mail to match: `client`, `client-name`, `sender`, `sender-domain`, `recipient` or
                `recipient-domain`.
            pattern: The network, name, address, domain or `/regular expression/` to match. See
                `mail.greylist.lists.rules`.
            comment: A note that is stored with the entry.
            author, reason: Who makes the change, and why.
            lifetime: The number of seconds after which the entry expires. With None it never expires.
            replace: If true, the entry replaces an existing one.
            deadline: Maximum number of seconds to wait for the cluster to commit the change.

        Returns:
            The new revision of the lists.

        Raises:
            Rejected: The entry is invalid, the lists are full, or the entry already exists and `replace` is not set
                (code `entry-exists`).
        """

    @abstractmethod
    @draws_one_id
    def add_all(
        self,
        entries: Iterable[Mapping[str, Value]],
        *,
        author: str = "",
        reason: str = "",
        replace: bool = False,
        deadline: float = limits.CALL_SECONDS,
    ) -> int:
        """Add several entries as one atomic change: either all of them are added, or none.

        Args:
            entries: From 1 to 500 mappings. Each has the keys `effect`, `kind` and `pattern`, and optionally `comment`
                and `lifetime`, with the same meaning as the arguments of `add`.
            author, reason, replace, deadline: As for `add`.

        Returns:
            The new revision of the lists.

        Raises:
            Rejected: There are no entries or too many, or `add` would reject one of them.
        """

    @abstractmethod
    @draws_one_id
    def remove(
        self,
        effect: str,
        kind: str,
        pattern: str,
        *,
        author: str = "",
        reason: str = "",
        deadline: float = limits.CALL_SECONDS,
    ) -> int:
        """Remove an entry on all nodes.

        An imported entry comes back with the next import of its file, unless you also remove its line from the file.

        Args:
            effect, kind, pattern: The entry, as for `add`. The effects `allow` and `greylist` refer to the same entry,
                and so do `opt-in` and `opt-out`.
            author, reason: Who makes the change, and why.
            deadline: Maximum number of seconds to wait for the cluster to commit the removal of an individually added
                entry.

        Returns:
            The new revision of the lists.

        Raises:
            Rejected: The arguments are invalid, or there is no such entry.
        """

    @abstractmethod
    def files(self, *, consistency: Consistency = "local") -> list[dict[str, Value]]:
        """Return the files that were imported with `load`.

        Args:
            consistency: How current the answer must be.

        Returns:
            One dictionary for each file, with its `name`, its `version`, the number of its `entries` and their `size`
            in bytes. `author`, `node` and `time` (milliseconds of cluster time) describe its last change.

        Raises:
            Unavailable: The node cannot provide this consistency in time.
        """

    @abstractmethod
    def changes(self, *, after: int = 0, limit: int = limits.SCAN_ROWS) -> list[ListChange]:
        """Return the list changes that this node has applied, oldest first. Only the most recent ones are kept.

        Args:
            after: Return only changes with a higher revision than this.
            limit: The maximum number of changes to return.

        Returns:
            One named tuple for each change. It has the `revision`, `what` was done (`added` or `removed`), the `number`
            of entries and the first `entries`, and `author`, `node`, `reason` and `time`.
        """

    @abstractmethod
    def show(
        self, after: str = "", limit: int = limits.SCAN_ROWS, *, consistency: Consistency = "local"
    ) -> dict[str, Value]:
        """Return one page of entries, including expired ones. Entries from imported files come last.

        Args:
            after: The `next` of the previous page, or empty for the first page.
            limit: The maximum number of entries on the page, from 1 to 1,000.
            consistency: How current the entries must be.

        Returns:
            A dictionary with the `entries` and with `next`, which is empty on the last page. Each entry has `effect`,
            `kind`, `pattern`, `comment`, `author`, `node`, `added_ms`, `expires_ms`, `expired` and `file`.

        Raises:
            Rejected: `limit` is out of range.
            Unavailable: The node cannot provide this consistency in time.
        """

    @abstractmethod
    def test(
        self,
        client: str,
        sender: str | bytes,
        recipient: str | bytes,
        *,
        client_name: str | None = None,
        opted_in_only: bool = False,
    ) -> dict[str, Value]:
        """Report how the lists would treat a mail, and which entries match it. Nothing is changed.

        Args:
            client, sender, recipient, client_name: The mail, as for `Greylist.check`.
            opted_in_only: If true, answer as if the setting `recipients=opted-in` were in force.

        Returns:
            A dictionary with `rule` and `entries`. The mail passes if `rule` is `allowed`, `opted-out` or
            `not-opted-in`. With `listed` a wait is enforced, and an empty rule leaves the decision to the greylist. The
            entries are as in `show`, plus `matches`, `decides` and `why`, and matching ones come first. They include
            all individually added entries, but from each imported file only the most specific matches.

        Raises:
            Rejected: The recipient is empty, or the client is not an IP address and some entry specifies a network.
        """

    @abstractmethod
    def revision(self, *, consistency: Consistency = "local") -> int:
        """Return the revision of the lists, a number that increases with each change.

        Args:
            consistency: How current the revision must be.

        Raises:
            Unavailable: The node cannot provide this consistency in time.
        """


class FileStoreInterface(ABC):
    """The steps of an import of a file, which the calling process reads."""

    @abstractmethod
    def part(self, version: str, number: int) -> Value:
        """Return one `FilePart` of an imported file, or None after the last one. `load` uses this."""

    @abstractmethod
    def put_part(self, version: str, number: int, part: Value, *, deadline: float = LIST_STEP_SECONDS) -> None:
        """Upload one `FilePart` for `load`. It has no effect until `put_file` is called."""

    @abstractmethod
    @draws_one_id
    def put_file(
        self,
        name: str,
        previous: str,
        version: str,
        changes: Value,
        *,
        author: str = "",
        reason: str = "",
        deadline: float = LIST_STEP_SECONDS,
    ) -> int:
        """Activate an uploaded version of a file, as the last step of `load`. Return the new revision."""
