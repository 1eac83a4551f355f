"""The members, the invitations and the certificates in another process. No worker may make these calls."""

from __future__ import annotations

# Only an invitation needs it, and it imports the cryptography.
__lazy_modules__ = ["raftcluster.transport.certificates"]

from typing import Any, ClassVar, Final

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable, Conversion
from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.membership.api import DEFAULT_TOKEN_LIFETIME, Members, Tokens
from raftcluster.membership.certs import Certs
from raftcluster.transport.certificates import Token

CALLS: Final = CallTable()


def _invite(node: Any, *, name: str, ttl_s: float = DEFAULT_TOKEN_LIFETIME, **options: Any) -> Value:
    return _invitation(node, name, node.members.invite(name, ttl_s, **options))


def _replace(node: Any, *, old: str, new: str, ttl_s: float = DEFAULT_TOKEN_LIFETIME, **options: Any) -> Value:
    return _invitation(node, new, node.members.replace(old, new, ttl_s, **options))


def _is_following(node: Any, *, name: str) -> bool:
    """Return True if the member answers now, and has recently been up to date with the leader."""
    node_id = node.members.get(name).node_id
    status = next((row["status"] for row in node.overview()["members"] if row["id"] == node_id), None)
    age = status["state_age"] if status else None
    return age is not None and age <= limits.LINK_IDLE_SECONDS


def _invitation(node: Any, name: str, token: object) -> Value:
    """Return the token with what the command line needs to print the command for joining."""
    own = node.members.get(node.id)
    invitation = {"name": name, "token": str(token), "host": own.host, "port": own.port}
    return {**invitation, "needs_app": True} if node.has_app else invitation


def _to_token(invitation: Value) -> Token:
    return Token.parse(invitation["token"])


CALLS.add(SocketCall("members.is_following", api=_is_following, run=_is_following, workers=False))


@CALLS.proxy("members")
class RemoteMembers(ApiPart, Members):
    """`Node.members` in another process."""

    _conversions: ClassVar = {
        "invite": Conversion(run=_invite, decode=_to_token),
        "replace": Conversion(run=_replace, decode=_to_token),
    }


@CALLS.proxy("tokens")
class RemoteTokens(ApiPart, Tokens):
    """`Node.tokens` in another process."""


@CALLS.proxy("certs")
class RemoteCerts(ApiPart, Certs):
    """`Node.certs` in another process."""
