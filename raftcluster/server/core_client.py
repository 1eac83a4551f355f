"""The administrator's client without mail: `ClusterClient`, plus the core's features and the web server's tokens."""

from __future__ import annotations

import os
from typing import Final

from raftcluster.calls.call_table import CallTable
from raftcluster.calls.node_client import ANSWER_SECONDS
from raftcluster.calls.results import DeskLinkDict, RevokedLinksDict, WebTokenDict
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.leases.remote import RemoteLeases
from raftcluster.server import admin
from raftcluster.server.admin import ClusterClient
from raftcluster.server.api import SHARED_TABLES, NodeApi
from raftcluster.server.web import desk_links as links
from raftcluster.server.web import tokens as web_tokens

CALLS: Final = CallTable()
CORE_TABLES: Final = (*SHARED_TABLES, admin.CALLS, CALLS)
"""All call tables of the core."""


class CoreClient(ClusterClient, NodeApi):
    """The part of `Client` that needs neither the mail code nor the format of backups."""

    def __init__(self, path: str | os.PathLike[str], *, timeout: float = ANSWER_SECONDS) -> None:
        super().__init__(path, timeout=timeout)
        self._client.know(CALLS)
        self.lease = RemoteLeases(self._client)

    @CALLS.declared("web.token", web_tokens.issue)
    @draws_one_id
    def web_token(
        self, *, metrics: bool = False, desk: str | None = None, lifetime: float | None = None, author: str = ""
    ) -> WebTokenDict:
        """Issue a token for this node's web server. By default, it grants access to the status page and the metrics.

        Args:
            metrics: Issue a token that grants access only to `/metrics`.
            desk: Issue a token that grants access only to the help desk, on every member. The given name is recorded as
                the author of the holder's changes.
            lifetime: How long the token is valid, in seconds. Defaults to 12 hours, or no expiry for a metrics token.
            author: Who issued a help desk token, for the audit trail.

        Returns:
            The secret `token`, and when it `expires`, in seconds since the epoch or None for never. A help desk token
            also has an `id`.

        Raises:
            Rejected: An argument is invalid, or `desk` is given in a cluster without mail.
            Unavailable, OutcomeUnknown: The cluster did not confirm that it has stored a help desk token.
        """

    @CALLS.declared("web.revoke", web_tokens.revoke)
    @draws_one_id
    def revoke_web_tokens(self, *, author: str = "") -> RevokedLinksDict:
        """Revoke all tokens for this node's web server. This also withdraws the help desk links on all members.

        Args:
            author: Who withdrew the links, for the audit trail.

        Returns:
            The number of withdrawn `links`.

        Raises:
            Incomplete: There is no quorum. This node refuses all tokens and links, but the other members accept the
                links until the call is repeated with a quorum.
        """

    @CALLS.declared("web.links", links.listed, right="change")
    def desk_links(self) -> list[DeskLinkDict]:
        """Return the valid help desk links, oldest first and without their secrets.

        Each link has its `id`, the holder's `name`, its `author`, and the times `issued` (in milliseconds since the
        epoch) and `expires` (in seconds since the epoch).
        """

    @CALLS.declared("web.withdraw", links.withdraw, right="change")
    @draws_one_id
    def withdraw_desk_link(self, link: str, *, reason: str = "", author: str = "") -> DeskLinkDict:
        """Withdraw one help desk link on all members.

        Args:
            link: The id of the link.
            reason, author: Recorded in the audit trail.

        Returns:
            The link, as `desk_links` listed it.

        Raises:
            Rejected: No valid link has this id.
            Unavailable: There is no quorum.
        """
