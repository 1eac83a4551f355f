"""Tells who may make a call of the Python reference, from the tables that the node's sockets use."""

from operator import attrgetter

from raftcluster import Client
from tests.support.program import CALLS

_PARTS = {
    **dict.fromkeys(["Node", "Worker", "Client"], ""),
    "Config": "config.",
    "Greylist": "greylist.",
    "Leases": "lease.",
    "Notifications": "notifications.",
    "Quarantine": "quarantine.",
}
"""The path from a node to each part whose entry has the name of its class."""
_MADE_WITH = {
    "check": "greylist.check greylist.submit greylist.submit_many",
    "config.schema": "config.register",
    "config.updates": "config.apply",
    "config.values": "config.load",
    "files.get": "files.read",
    "greylist.correspondents.add": "greylist.correspondents.load greylist.correspondents.submit",
    "greylist.lists.put_file": "greylist.lists.drop greylist.lists.load",
    "greylist.records.page": "greylist.records.export",
    "greylist.records.put": "greylist.records.load",
    "leaders.watch": "on_leader",
    "logs.lines": "logs maillog.read",
    "notifications.follow": "notifications.subscribe",
    "propose": "submit submit_many lease.__call__",
    "status": "schemas",
    "status.watch": "watch_status awatch_status",
    "web.links": "desk_links",
    "web.revoke": "revoke_web_tokens",
    "web.token": "web_token",
    "web.withdraw": "withdraw_desk_link",
}
"""The methods that do their work with a call of another name."""
_CALL_OF = {method: call for call, methods in _MADE_WITH.items() for method in methods.split()}
_WITHOUT_CALL = ("__init__", "about", "call", "close", "stream")
_GROUPS = {"read": ["the read group", "the change group"], "change": ["the change group"], None: []}


def is_for_workers(member: str) -> bool:
    """Return False for a member of both handles that only a `Client` may use."""
    call = CALLS.get(_CALL_OF.get(member, member))
    return call is None or call.workers


def callers(entry: str, method: str) -> str:
    """Return the line that says who may call a method of an entry, or "" if the entry is no part of a node."""
    part = f"{entry.removeprefix('node.')}." if entry.startswith("node.") else _PARTS.get(entry)
    if part is None or part + method in _WITHOUT_CALL:
        return ""
    path = part + method
    try:
        attrgetter(path)(Client("unused"))
    except AttributeError:
        return "**Callers:** only the node's own process."
    call = CALLS[_CALL_OF.get(path, path)]
    names = ["`Node`"] * (entry not in ("Worker", "Client")) + ["`Worker`"] * call.workers + ["`Client`"]
    return f"**Callers:** {', '.join([*names, *_GROUPS[call.right]])}."
