"""The members, the invitations and the certificates in another process. No worker may make these calls."""

from __future__ import annotations

# Only an invitation needs it, and it imports the cryptography.
__lazy_modules__ = ["raftcluster.transport.certificates"]

from typing import Any, Final

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.membership.interface import DEFAULT_TOKEN_LIFETIME, CertsInterface, MembersInterface, TokensInterface
from raftcluster.transport.certificates import Token

CALLS: Final = CallTable(workers=False)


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


class RemoteMembers(ApiPart):
    """`Node.members` in another process."""

    facts, afacts = CALLS.call("members.facts", MembersInterface.facts, right="read")
    features, afeatures = CALLS.call("members.features", MembersInterface.features, right="read")
    list, alist = CALLS.call("members.list", MembersInterface.list, right="read")
    get, aget = CALLS.call("members.get", MembersInterface.get, right="read")
    preferred, apreferred = CALLS.call("members.preferred", MembersInterface.preferred, right="read")
    prefer, aprefer = CALLS.call("members.prefer", MembersInterface.prefer, right="change")
    log, alog = CALLS.call("members.log", MembersInterface.log)
    invite, ainvite = CALLS.call("members.invite", MembersInterface.invite, _invite, decode=_to_token)
    replace, areplace = CALLS.call(
        "members.replace", MembersInterface.replace, _replace, decode=_to_token, waits="wait_s"
    )
    remove, aremove = CALLS.call("members.remove", MembersInterface.remove, waits="wait_s")
    move, amove = CALLS.call("members.move", MembersInterface.move, waits="wait_s")
    set_role, aset_role = CALLS.call("members.set_role", MembersInterface.set_role, waits="deadline")
    enable_feature, aenable_feature = CALLS.call(
        "members.enable_feature", MembersInterface.enable_feature, waits="deadline"
    )
    rename, arename = CALLS.call("members.rename", MembersInterface.rename)
    confirm_clock, aconfirm_clock = CALLS.call("members.confirm_clock", MembersInterface.confirm_clock)
    rename_product, arename_product = CALLS.call("members.rename_product", MembersInterface.rename_product)


class RemoteTokens(ApiPart):
    """`Node.tokens` in another process."""

    list, alist = CALLS.call("tokens.list", TokensInterface.list)
    revoke, arevoke = CALLS.call("tokens.revoke", TokensInterface.revoke)


class RemoteCerts(ApiPart):
    """`Node.certs` in another process."""

    show, ashow = CALLS.call("certs.show", CertsInterface.show, right="read")
    progress, aprogress = CALLS.call("certs.progress", CertsInterface.progress, right="read")
    rotate, arotate = CALLS.call("certs.rotate", CertsInterface.rotate)
    abort, aabort = CALLS.call("certs.abort", CertsInterface.abort)
    wait, await_ = CALLS.call("certs.wait", CertsInterface.wait, waits="seconds")
    verify, averify = CALLS.call("certs.verify", CertsInterface.verify)
    export, aexport = CALLS.call("certs.export", CertsInterface.export)
