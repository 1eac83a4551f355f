"""Links to the help desk that every member accepts, and that can be listed and withdrawn one by one.

The token of a link is `desk.ID.SECRET`. The key `help-desk/links/ID` of the configuration has the holder's name, the
expiry and a hash of the token. So the audit trail shows who has issued or withdrawn it, and a node of release 0.2
replicates it without knowing it. Such a node accepts only the tokens that it has signed itself: see `tokens`.

Going back in time revives no link. Only the first version of a key counts, so `config rollback` does not; and the value
names the cluster's id, which a restore or a recovery changes.
"""

from __future__ import annotations

import hashlib
import hmac
import logging
import re
import secrets
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.config import limits as config_limits
from raftcluster.config.history import ACCESS_LINKS
from raftcluster.config.machine import NAME as CONFIG
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal import limits

if TYPE_CHECKING:
    from raftcluster.node.node import CoreNode

LINK_CHANGE_SECONDS: Final = 5.0
"""A change of the links waits this long for a quorum, which outlasts an election."""

PREFIX: Final = ACCESS_LINKS
REVOKED: Final = "web/links-revoked"
"""While this file exists, the node refuses the links that were issued up to the time in it, in milliseconds."""
_TOKEN: Final = re.compile(r"desk\.([0-9a-f]{12})\.[0-9a-f]{40}")

log = logging.getLogger("raftcluster.web")


class DeskLink(NamedTuple):
    """What the cluster knows of a link."""

    id: str
    name: str
    """The holder's name."""
    expires: int
    """The end of the link, in seconds since the epoch."""
    issued: int
    """The cluster time of the issue, in milliseconds."""
    author: str
    digest: str


def issue(node: CoreNode, name: str, expires: int, author: str) -> dict[str, Value]:
    """Store a new link, and return its `id` and its `token`. Raises as `Config.set` does."""
    link_id = secrets.token_hex(6)
    token = f"desk.{link_id}.{secrets.token_hex(20)}"
    value: Value = {"name": name, "expires": expires, "cluster": _cluster(node), "sha256": _digest(token)}
    reason = f"the help desk's link for {name} is issued"
    node.config.set(PREFIX + link_id, value, author=author, reason=reason, deadline=LINK_CHANGE_SECONDS)
    _remove_ended(node, author)
    return {"id": link_id, "token": token}


def is_link(token: str) -> bool:
    """Return True if the token has the form of a link's, whether it is valid or not."""
    return _TOKEN.fullmatch(token) is not None


def holder(node: CoreNode, token: str) -> str | None:
    """Return the name of the holder of a valid link, or else None. This reads the node's tables, and may wait."""
    parts = _TOKEN.fullmatch(token)
    link = _read(node, PREFIX + parts[1]) if parts else None
    if link is None or link.issued <= _revoked_until(node):
        return None
    return link.name if hmac.compare_digest(link.digest.encode(), _digest(token).encode()) else None


def listed(node: CoreNode) -> list[dict[str, Value]]:
    """Return the valid links, oldest first: see `Client.desk_links`."""
    return [_public(link) for link in _valid(node)]


def withdraw(node: CoreNode, *, link: str, reason: str = "", author: str = "") -> dict[str, Value]:
    """End the link with this id at all members: see `Client.withdraw_desk_link`."""
    _catch_up(node)
    found = next((each for each in _valid(node) if each.id == link), None)
    if found is None:
        # The argument is not repeated, because it may be the secret link itself.
        raise Rejected("no valid link has this id", subject="link", remedy="raftcluster web links lists the ids")
    said = f"the help desk's link for {found.name} is withdrawn" + (f": {reason}" if reason else "")
    node.config.delete(PREFIX + found.id, author=author, reason=said, deadline=LINK_CHANGE_SECONDS)
    return _public(found)


def withdraw_all(node: CoreNode, author: str) -> int:
    """End all links, and return their number. If that fails for want of a quorum, this node refuses them anyway."""
    until = max([int(time.time() * 1000), _revoked_until(node), *(link.issued for link in _valid(node))])
    node.directory.write(REVOKED, str(until).encode())
    _catch_up(node)
    keys = node.config.keys(PREFIX)
    count = len(_valid(node))
    _delete(node, keys, author, "all links of the help desk are withdrawn by web revoke")
    (node.directory.path / REVOKED).unlink(missing_ok=True)
    return count


def _catch_up(node: CoreNode) -> None:
    """Wait until this node knows the links that other members have issued."""
    node.query(CONFIG, lambda tables, _: None, consistency="linearizable", deadline=LINK_CHANGE_SECONDS)


def _remove_ended(node: CoreNode, author: str) -> None:
    """Delete the keys of links that are no longer valid. After a failure, the next issue tries again."""
    try:
        ended = [key for key in node.config.keys(PREFIX) if _read(node, key) is None]
        _delete(node, ended, author, "these links of the help desk have ended")
    except RaftclusterError as error:
        log.info("help desk: the links that have ended are not removed yet: %s", error)


def _delete(node: CoreNode, keys: list[str], author: str, reason: str) -> None:
    for start in range(0, len(keys), config_limits.TRANSACTION_KEYS):
        changes = [("delete", key) for key in keys[start : start + config_limits.TRANSACTION_KEYS]]
        node.config.transact([], changes, author=author, reason=reason, deadline=LINK_CHANGE_SECONDS)


def _valid(node: CoreNode) -> list[DeskLink]:
    links = [link for key in node.config.keys(PREFIX) if (link := _read(node, key))]
    return sorted(links, key=lambda link: link.issued)


def _read(node: CoreNode, key: str) -> DeskLink | None:
    """Return the link under this key, if there is a valid one."""
    entry = node.config.entry(key)
    if entry is None or entry.number != 1:
        return None
    match entry.value:
        case {"name": str(name), "expires": int(expires), "cluster": cluster, "sha256": str(digest)}:
            # `config set` can store any value here, so the limits of an issue are applied again.
            is_in_time = 0 < expires - time.time() <= (limits.WEB_CERTIFICATE_DAYS + 1) * 86_400
            if cluster == _cluster(node) and is_in_time and name.isprintable():
                return DeskLink(key.removeprefix(PREFIX), name, expires, entry.time, entry.author, digest)
    return None


def _public(link: DeskLink) -> dict[str, Value]:
    return {"id": link.id, "name": link.name, "issued": link.issued, "expires": link.expires, "author": link.author}


def _revoked_until(node: CoreNode) -> int:
    try:
        return int((node.directory.path / REVOKED).read_bytes())
    except FileNotFoundError:
        return 0


def _cluster(node: CoreNode) -> str:
    return str(node.facts["cluster_id"])


def _digest(token: str) -> str:
    return hashlib.sha256(token.encode()).hexdigest()
