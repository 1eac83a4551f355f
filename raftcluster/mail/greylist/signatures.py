"""Signatures of the greylist methods that other processes call.

A worker imports these instead of the real methods, which would load everything that a node needs to decide about mail.
tests/server/test_call_tables.py checks that they match the signatures of the node's methods.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.mail.greylist.machine.settings import Settings

Outgoing = Sequence[tuple[str | bytes, str | bytes]]
"""The envelope sender and recipient of each mail that local users sent."""


class GreylistSignatures(Protocol):
    """The remotely callable methods of `Greylist`."""

    def explain(
        self,
        client: str,
        sender: str | bytes,
        recipient: str | bytes,
        *,
        client_name: str | None = None,
        consistency: Consistency = "local",
    ) -> dict[str, Value]:
        """Report the verdict that a check of this mail would get now, and why. Nothing is changed.

        See `Greylist.explain`.
        """

    def stats(self, *, consistency: Consistency = "local") -> dict[str, Value]:
        """Return the cluster's counters since its creation, and this node's counters since it started.

        See `Greylist.stats`.
        """

    def settings(self, *, consistency: Consistency = "local") -> Settings:
        """Return the greylist's settings, which have one attribute for each setting.

        See `Greylist.settings`.
        """

    def settings_revision(self, *, consistency: Consistency = "local") -> int:
        """Return the revision of the settings, which is the number of times they have been changed.

        See `Greylist.settings_revision`.
        """

    def settings_history(self, limit: int = limits.SCAN_ROWS) -> list[dict[str, Value]]:
        """Return the most recent settings changes that this node has applied, newest first.

        See `Greylist.settings_history`.
        """

    @draws_one_id
    def configure(
        self,
        changes: Mapping[str, Value],
        *,
        reason: str = "",
        author: str = "",
        expect_revision: int | None = None,
        deadline: float = limits.CALL_SECONDS,
    ) -> int:
        """Change settings on all nodes. Either all of the changes take effect, or none does.

        See `Greylist.configure`.
        """

    def exemptions(self) -> str:
        """Return the built-in exemptions and their sources, as a TOML string.

        See `Greylist.exemptions`.
        """

    @draws_one_id
    def renew_exemptions(self, *, author: str = "", reason: str = "") -> dict[str, Value]:
        """Fetch the address ranges of the large providers from their SPF records, and allow them on all nodes.

        See `Greylist.renew_exemptions`.
        """


class CorrespondentsSignatures(Protocol):
    """The remotely callable methods of `Correspondents`."""

    @draws_one_id
    def add(self, mails: Outgoing) -> int:
        """Store the recipients of outgoing mails as correspondents of their senders, on all nodes.

        See `Correspondents.add`.
        """
