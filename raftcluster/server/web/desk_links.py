"""Help desk links, which are valid on every member and can be listed and withdrawn individually.

A link's token has the form `desk.ID.SECRET`. The configuration key `help-desk/links/ID` stores the holder's name, the
expiry and a hash of the token. As a result, the audit trail shows who issued or withdrew the link.

Going back to an earlier state never revives a link. After `config rollback`, the link stays invalid because only the
first version of a key counts. After a restore or a recovery, the link is invalid because the cluster has a new id,
which no longer matches the id stored with the link.
"""

import hashlib
import hmac
import re
import secrets
import time
from itertools import batched
from typing import TYPE_CHECKING, Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.config import limits as config_limits
from raftcluster.config.history import ACCESS_LINKS
from raftcluster.config.machine import NAME as CONFIG
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal import limits
from raftcluster.internal.machines import absence
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.internal.waiting.call_threads import in_thread

if TYPE_CHECKING:
    from raftcluster.node.backend import NodeBackend

LINK_CHANGE_SECONDS: Final = 5.0
"""How long a change to the links waits for a quorum. Longer than an election."""

PREFIX: Final = ACCESS_LINKS
REVOKED: Final = "web/links-revoked"
"""Path of the file that records an unfinished `withdraw_all`.

The file holds a time in milliseconds. While the file exists, the node refuses the links that were issued up to that
time.
"""
_TOKEN: Final = re.compile(r"desk\.([0-9a-f]{12})\.[0-9a-f]{40}")

log = get_queued_logger("raftcluster.web")


class DeskLink(NamedTuple):
    """A help desk link as the cluster stores it."""

    id: str
    name: str
    """The holder's name."""
    expires: int
    """When the link expires, in seconds since the epoch."""
    issued: int
    """The cluster time at which the link was issued, in milliseconds."""
    author: str
    digest: str


def issue(node: NodeBackend, name: str, expires: int, author: str) -> dict[str, Value]:
    """Store a new link, and return its `id` and its `token`. Raises the same errors as `Config.set`."""
    link_id = secrets.token_hex(6)
    token = f"desk.{link_id}.{secrets.token_hex(20)}"
    value: Value = {"name": name, "expires": expires, "cluster": node.api.cluster_id, "sha256": _digest(token)}
    reason = f"the help desk's link for {name} is issued"
    node.api.config.set(PREFIX + link_id, value, author=author, reason=reason, deadline=LINK_CHANGE_SECONDS)
    _remove_invalid(node, author)
    return {"id": link_id, "token": token}


def is_link(token: str) -> bool:
    """Return True if the token has the format of a link token, whether or not it is valid."""
    return _TOKEN.fullmatch(token) is not None


async def holder(node: NodeBackend, token: str) -> str | None:
    """Return the name of a valid link's holder, or None.

    Raises:
        Unavailable: This node has never seen the link, and no quorum confirms that there is none.
    """
    parts = _TOKEN.fullmatch(token)
    if parts is None:
        return None
    key = PREFIX + parts[1]
    if not await node.api.config.ahistory(key, 1):
        # This wait occupies no thread, so that unknown links cannot hold up the known ones during an outage.
        await node.api.aquery(
            CONFIG, lambda tables, _: None, consistency="linearizable", deadline=absence.CONFIRM_SECONDS
        )
    return await in_thread(_local_holder, node, key, token)


def _local_holder(node: NodeBackend, key: str, token: str) -> str | None:
    link = _read(node, key)
    if link is None or link.issued <= _revoked_until(node):
        return None
    return link.name if hmac.compare_digest(link.digest.encode(), _digest(token).encode()) else None


def listed(node: NodeBackend) -> list[dict[str, Value]]:
    """Return the valid links, oldest first. See `Client.desk_links`."""
    return [_public(link) for link in _valid(node)]


@draws_one_id
def withdraw(node: NodeBackend, *, link: str, reason: str = "", author: str = "") -> dict[str, Value]:
    """Withdraw the link with this id on all members. See `Client.withdraw_desk_link`."""
    _catch_up(node)
    found = next((each for each in _valid(node) if each.id == link), None)
    if found is None:
        # Do not echo the argument, because it may be the secret link itself.
        raise Rejected("no valid link has this id", subject="link", remedy="`raftcluster web links` lists the ids")
    audit_reason = f"the help desk's link for {found.name} is withdrawn" + (f": {reason}" if reason else "")
    node.api.config.delete(PREFIX + found.id, author=author, reason=audit_reason, deadline=LINK_CHANGE_SECONDS)
    return _public(found)


def withdraw_all(node: NodeBackend, author: str) -> int:
    """Withdraw all links, and return how many were valid.

    If the withdrawal fails for lack of a quorum, this node still refuses the links.
    """
    until = max([int(time.time() * 1000), _revoked_until(node), *(link.issued for link in _valid(node))])
    node.directory.write(REVOKED, str(until).encode())
    _catch_up(node)
    keys = node.api.config.keys(PREFIX)
    count = len(_valid(node))
    _delete(node, keys, author, "all links of the help desk are withdrawn by web revoke")
    (node.directory.path / REVOKED).unlink(missing_ok=True)
    return count


def _catch_up(node: NodeBackend) -> None:
    """Wait until this node knows the links that other members have issued."""
    node.api.query(CONFIG, lambda tables, _: None, consistency="linearizable", deadline=LINK_CHANGE_SECONDS)


def _remove_invalid(node: NodeBackend, author: str) -> None:
    """Delete the keys of links that are no longer valid. After a failure, the next `issue` retries."""
    try:
        ended = [key for key in node.api.config.keys(PREFIX) if _read(node, key) is None]
        _delete(node, ended, author, "these links of the help desk have ended")
    except RaftclusterError as error:
        log.info("help desk: cannot remove the invalid links yet: %s", error)


def _delete(node: NodeBackend, keys: list[str], author: str, reason: str) -> None:
    for some in batched(keys, config_limits.TRANSACTION_KEYS, strict=False):
        changes = [["delete", key] for key in some]
        node.api.config.transact([], changes, author=author, reason=reason, deadline=LINK_CHANGE_SECONDS)


def _valid(node: NodeBackend) -> list[DeskLink]:
    links = [link for key in node.api.config.keys(PREFIX) if (link := _read(node, key))]
    return sorted(links, key=lambda link: link.issued)


def _read(node: NodeBackend, key: str) -> DeskLink | None:
    """Return the link under this key, if there is a valid one."""
    entry = node.api.config.entry(key)
    if entry is None or entry.number != 1:
        return None
    match entry.value:
        case {"name": str(name), "expires": int(expires), "cluster": cluster, "sha256": str(digest)}:
            # `config set` can store any value here, so recheck the limits that apply when a link is issued.
            is_in_time = 0 < expires - time.time() <= (limits.WEB_CERTIFICATE_DAYS + 1) * 86_400
            if cluster == node.api.cluster_id and is_in_time and name.isprintable():
                return DeskLink(key.removeprefix(PREFIX), name, expires, entry.time, entry.author, digest)
    return None


def _public(link: DeskLink) -> dict[str, Value]:
    return {"id": link.id, "name": link.name, "issued": link.issued, "expires": link.expires, "author": link.author}


def _revoked_until(node: NodeBackend) -> int:
    try:
        return int((node.directory.path / REVOKED).read_bytes())
    except FileNotFoundError:
        return 0


def _digest(token: str) -> str:
    return hashlib.sha256(token.encode()).hexdigest()
