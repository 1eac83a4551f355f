"""Declares the operations of the greylist's records that other processes call too."""

from __future__ import annotations

# A client loads the type of a result only when it decodes one.
__lazy_modules__ = ["raftcluster.mail.greylist.machine.machine"]

from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.mail.greylist.machine.machine import RecordsAct
from raftcluster.mail.greylist.machine.selection import Selection

SWEEP_SECONDS: Final = 60.0
"""Default deadline of `forget`. Sweeping a million records takes a few seconds."""


class RecordsInterface(ABC):
    """The operations of `Records` that the node executes for other processes."""

    @abstractmethod
    def show(
        self,
        /,
        *,
        after: str = "",
        limit: int = limits.SCAN_ROWS,
        consistency: Consistency = "local",
        look_at: int = 0,
        **named: str | None,
    ) -> dict[str, Value]:
        """Return one page of the records that have not expired, in the order of their keys, which are hashes.

        Args:
            after: The `next` of the previous page, or empty for the first page.
            limit: The maximum number of records on the page, from 1 to 1,000.
            consistency: How current the records must be.
            look_at: End the page after scanning about this many records, even if it is not full or is empty. That
                keeps each call short in a large greylist. By default the call continues until the page is full.
            **named: Patterns, all of which a record must match: `client` (an address or a network), `sender`,
                `sender_domain`, `recipient` and `recipient_domain`. Without any, all records are shown.

        Returns:
            A dictionary with the `records` and with `next`, which is empty on the last page. Each record has `key`,
            `network`, `sender`, `recipient`, `first_ms`, `last_ms`, `expires_ms`, `passed` and `counters`.

        Raises:
            Rejected: `after`, `limit` or a pattern is invalid.
            Unavailable: The node cannot provide this consistency in time.
        """

    @abstractmethod
    @draws_one_id
    def forget(
        self, /, *, author: str = "", reason: str = "", deadline: float = SWEEP_SECONDS, **named: str | None
    ) -> dict[str, Value]:
        """Forget records on all nodes, so that their triplets have to wait again.

        If `client` is the only pattern, that client also loses its auto-allow status. Copies of the records in a node's
        local table are forgotten when they are merged.

        Args:
            author, reason: Who forgets the records, and why. Both are kept in the audit trail.
            deadline: Maximum number of seconds to wait until all selected records are forgotten.
            **named: At least one of the patterns of `show`. A `client` that is an address, together with a `sender` and
                a `recipient`, selects that one triplet.

        Returns:
            A dictionary with the number of records that were `forgotten`, and the selection as a string (`named`).

        Raises:
            Rejected: No pattern is given, a pattern is invalid, too many selections were forgotten recently, or the
                setting `privacy` is on and the patterns do not select a single triplet.
            InProgress: The work did not finish within the deadline. It continues in the background.
            Unavailable: The cluster could not be reached.
            OutcomeUnknown: The command was sent, and may or may not take effect.
        """

    @abstractmethod
    def forgetting(self, /, *, author: str = "", reason: str = "", **named: str | None) -> Iterator[dict[str, Value]]:
        """Like `forget`, but report progress step by step, and run without a deadline.

        The work starts when you iterate over the result. `once` does not cover this call, and workers may not make it.

        Returns:
            An iterator over the running result of `forget`, with the fraction of the records `searched` so far. If you
            close it early, the remaining records are forgotten slowly, as mail arrives.
        """


class RecordRowsInterface(ABC):
    """The operations of `RecordRows` that the node executes for other processes."""

    @abstractmethod
    def page(
        self,
        *,
        after: str = "",
        limit: int = limits.SCAN_ROWS,
        consistency: Consistency = "local",
        selection: Selection | None = None,
    ) -> dict[str, Value]:
        """Return up to `limit` unexpired records in their stored form: `rows` of [key, record], and the cursor `next`.

        One call scans a bounded part of the table, so `next` may be set even though `rows` is empty.
        """

    @abstractmethod
    def header(self) -> dict[str, Value]:
        """Return the values for the header line of an export."""

    @abstractmethod
    @draws_one_id
    def put(self, rows: list[list[Value]], why: list[Value] | None = None) -> list[int]:
        """Merge up to 500 records into the table, and return how many were merged, had expired, or were forgotten.

        Each item is [key, began, packed record], where `began` is 0 for an import. With the first batch of a file, pass
        `why` as [description, author, reason] for the audit trail.
        """

    @abstractmethod
    @draws_one_id
    def put_clients(self, rows: list[list[Value]]) -> list[int]:
        """Merge up to 500 client records, each [key, row]. Return the same counts as `put`."""

    @abstractmethod
    def acts(self, *, after: int = 0, limit: int = limits.SCAN_ROWS) -> list[RecordsAct]:
        """Return, in order, up to `limit` audit entries for removals and imports with a `number` above `after`."""
