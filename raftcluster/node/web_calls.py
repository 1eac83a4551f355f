"""The calls that manage access to the web server. No worker may make them.

The server executes them, and gives each its function in `server.core_calls`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.codec import Value
from raftcluster.internal.retries.request_ids import draws_one_id

CALLS: Final = CallTable(workers=False)


class WebInterface(ABC):
    """The operations on the web server's tokens and on the help desk's links."""

    @abstractmethod
    @draws_one_id
    def issue(
        self, *, metrics: bool = False, desk: str | None = None, lifetime: float | None = None, author: str = ""
    ) -> dict[str, Value]:
        """See `Client.web_token`."""

    @abstractmethod
    @draws_one_id
    def revoke(self, *, author: str = "") -> dict[str, Value]:
        """See `Client.revoke_web_tokens`."""

    @abstractmethod
    def links(self) -> list[dict[str, Value]]:
        """See `Client.desk_links`."""

    @abstractmethod
    @draws_one_id
    def withdraw(self, *, link: str, reason: str = "", author: str = "") -> dict[str, Value]:
        """See `Client.withdraw_desk_link`."""


class RemoteWeb(ApiPart):
    """The calls behind `Client.web_token` and its siblings."""

    issue = CALLS.call("web.token", WebInterface.issue)[0]
    revoke = CALLS.call("web.revoke", WebInterface.revoke)[0]
    links = CALLS.call("web.links", WebInterface.links, right="change")[0]
    withdraw = CALLS.call("web.withdraw", WebInterface.withdraw, right="change")[0]
