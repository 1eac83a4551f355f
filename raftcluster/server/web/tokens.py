"""Tokens for the web server: `SCOPE.EXPIRY.SIGNATURE`, signed with the node's secret.

Tokens are not stored, so they can be issued without a quorum and on a full disk, which is when operators need the page.
The help desk instead gets a link that the cluster stores and all members accept; see `desk_links`.
"""

from __future__ import annotations

import hmac
import math
import secrets
import time
from typing import TYPE_CHECKING, Final

from raftcluster.calls.without_mail import without_mail
from raftcluster.codec import Value
from raftcluster.errors import Incomplete, OutcomeUnknown
from raftcluster.internal import limits
from raftcluster.internal.arguments import invalid
from raftcluster.internal.retries.commitment import NOT_APPLIED
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.internal.system.file_status import exists
from raftcluster.server.web import desk_links

if TYPE_CHECKING:
    from raftcluster.node.backend import NodeBackend

WEB_TOKEN_SECONDS: Final = 12 * 3_600
"""Default lifetime of a token, about one work shift. A metrics token does not expire by default."""


DESK_NAME_CHARACTERS: Final = 64
"""Maximum length of a token holder's name."""


SECRET: Final = "web/secret"
SECRET_BYTES: Final = 32
PAGE: Final = "page"
METRICS: Final = "metrics"
DESK: Final = "desk"
"""The scope of help desk links."""


@draws_one_id
def issue(
    node: NodeBackend,
    *,
    metrics: bool = False,
    desk: str | None = None,
    lifetime: float | None = None,
    author: str = "",
) -> dict[str, Value]:
    """Return a new token and the time at which it expires. See `Client.web_token`."""
    if lifetime is None:
        lifetime = None if metrics else WEB_TOKEN_SECONDS
    elif type(lifetime) not in (int, float) or not 0 < lifetime <= limits.WEB_CERTIFICATE_DAYS * 86_400:
        raise invalid("lifetime", lifetime, "give more than 0 seconds, and at most 10 years")
    expires = None if lifetime is None else math.ceil(time.time() + lifetime)
    if desk is not None:
        if not node.api.has_mail:
            raise without_mail(node.metadata["cluster"], "help desk")
        if metrics:
            raise invalid("desk", desk, "a token cannot be for both metrics and the help desk: issue two")
        if not (type(desk) is str and desk.strip() and desk.isprintable() and len(desk) <= DESK_NAME_CHARACTERS):
            raise invalid("desk", desk, f"give the holder's name, in 1 to {DESK_NAME_CHARACTERS} characters")
        assert expires is not None, "only a token for metrics is valid forever"
        return {**desk_links.issue(node, desk.strip(), expires, author), "expires": expires}
    claim = f"{METRICS if metrics else PAGE}.{expires or 'never'}"
    return {"token": f"{claim}.{_signature(secret(node), claim)}", "expires": expires}


@draws_one_id
def revoke(node: NodeBackend, *, author: str = "") -> dict[str, Value]:
    """Revoke all tokens and links for this node's web server. See `Client.revoke_web_tokens`."""
    _renew_secret(node)
    if not node.api.has_mail:
        return {"links": 0}
    try:
        return {"links": desk_links.withdraw_all(node, author)}
    except (*NOT_APPLIED, OutcomeUnknown) as error:
        raise Incomplete(
            f"this node's tokens are revoked, but other hosts may still accept the desk's links: {error.message}",
            subject="help desk",
            remedy="revoke again when the cluster has a quorum",
        ) from error


def _renew_secret(node: NodeBackend) -> None:
    node.directory.write(SECRET, secrets.token_bytes(SECRET_BYTES))


def secret(node: NodeBackend) -> bytes:
    """Return the node's secret, replacing it if missing or truncated. See `DataDirectory.write` for errors."""
    file = node.directory.path / SECRET
    if not exists(file) or file.stat().st_size < SECRET_BYTES:
        _renew_secret(node)
    return file.read_bytes()


def scope_of(token: str, secret: bytes, now: float) -> str | None:
    """Return the token's scope (`PAGE` or `METRICS`), or None if the token is invalid or expired."""
    claim, _, signature = token.rpartition(".")
    if not token.isascii() or not hmac.compare_digest(signature, _signature(secret, claim)):
        return None
    scope, _, expires = claim.partition(".")
    is_current = expires == "never" or now < int(expires)
    return scope if is_current and scope in (PAGE, METRICS) else None


def _signature(secret: bytes, claim: str) -> str:
    return hmac.digest(secret, claim.encode(), "sha256")[:20].hex()
