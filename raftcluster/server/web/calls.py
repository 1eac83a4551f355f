"""The calls that manage access to the web server. No worker may make them."""

from typing import Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.server.web import desk_links, tokens

CALLS: Final = CallTable()


class RemoteWeb(ApiPart):
    """The calls behind `Client.web_token` and its siblings."""

    issue = CALLS.function("web.token", tokens.issue, workers=False)
    revoke = CALLS.function("web.revoke", tokens.revoke, workers=False)
    links = CALLS.function("web.links", desk_links.listed, workers=False, right="change")
    withdraw = CALLS.function("web.withdraw", desk_links.withdraw, workers=False, right="change")
