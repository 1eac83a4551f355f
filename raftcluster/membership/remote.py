"""The members, the invitations and the certificates in another process. No worker may make these calls."""

from __future__ import annotations

from typing import Any, Final

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.membership.api import DEFAULT_TOKEN_LIFETIME, Members, Tokens
from raftcluster.membership.certs import Certs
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

    facts, afacts = CALLS.call("members.facts", Members.facts, right="read")
    features, afeatures = CALLS.call("members.features", Members.features, right="read")
    list, alist = CALLS.call("members.list", Members.list, right="read")
    get, aget = CALLS.call("members.get", Members.get, right="read")
    preferred, apreferred = CALLS.call("members.preferred", Members.preferred, right="read")
    prefer, aprefer = CALLS.call("members.prefer", Members.prefer, right="change")
    log, alog = CALLS.call("members.log", Members.log)
    invite, ainvite = CALLS.call("members.invite", Members.invite, _invite, decode=_to_token)
    replace, areplace = CALLS.call("members.replace", Members.replace, _replace, decode=_to_token, waits="wait_s")
    remove, aremove = CALLS.call("members.remove", Members.remove, waits="wait_s")
    move, amove = CALLS.call("members.move", Members.move, waits="wait_s")
    set_role, aset_role = CALLS.call("members.set_role", Members.set_role, waits="deadline")
    enable_feature, aenable_feature = CALLS.call("members.enable_feature", Members.enable_feature, waits="deadline")
    rename, arename = CALLS.call("members.rename", Members.rename)
    confirm_clock, aconfirm_clock = CALLS.call("members.confirm_clock", Members.confirm_clock)
    rename_product, arename_product = CALLS.call("members.rename_product", Members.rename_product)


class RemoteTokens(ApiPart):
    """`Node.tokens` in another process."""

    list, alist = CALLS.call("tokens.list", Tokens.list)
    revoke, arevoke = CALLS.call("tokens.revoke", Tokens.revoke)


class RemoteCerts(ApiPart):
    """`Node.certs` in another process."""

    show, ashow = CALLS.call("certs.show", Certs.show, right="read")
    progress, aprogress = CALLS.call("certs.progress", Certs.progress, right="read")
    rotate, arotate = CALLS.call("certs.rotate", Certs.rotate)
    abort, aabort = CALLS.call("certs.abort", Certs.abort)
    wait, await_ = CALLS.call("certs.wait", Certs.wait, waits="seconds")
    verify, averify = CALLS.call("certs.verify", Certs.verify)
    export, aexport = CALLS.call("certs.export", Certs.export)
