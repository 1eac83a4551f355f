"""The calls that manage access to the web server. No worker may make them."""

from __future__ import annotations

from typing import Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.server.web import desk_links, tokens

CALLS: Final = CallTable(workers=False)


class RemoteWeb(ApiPart):
    """The calls behind `Client.web_token` and its siblings."""

    issue = CALLS.call("web.token", tokens.issue, tokens.issue)[0]
    revoke = CALLS.call("web.revoke", tokens.revoke, tokens.revoke)[0]
    links = CALLS.call("web.links", desk_links.listed, desk_links.listed, right="change")[0]
    withdraw = CALLS.call("web.withdraw", desk_links.withdraw, desk_links.withdraw, right="change")[0]
