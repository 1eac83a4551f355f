"""Replicated commands for tokens and individual members, and no-op commands that mark a position in the log."""

from dataclasses import replace
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.machines.confinement import has_safe_defaults, has_strict_guarantees
from raftcluster.membership.state.features import report
from raftcluster.membership.state.product import end_renaming
from raftcluster.membership.state.records import Invitation, product_name, rejected
from raftcluster.membership.state.tables import (
    MAX_INVITATIONS,
    TOKENS,
    Commands,
    WritableClusterTables,
    check_address,
    check_name,
    of_kind,
)

RENAME_MEMBER: Final = "raftcluster.rename-member"
"""The feature that gates the `name` command."""
MAX_TOKEN_LIFETIME: Final = 30 * 86_400
"""Maximum lifetime of a token, in seconds."""
MAX_INVITED_ADDRESSES: Final = limits.INVITED_ADDRESSES
"""Maximum number of addresses in one invitation."""
EXPIRED_TOKEN_RETENTION_MS: Final = 86_400_000
"""How long an invitation is kept after it expires, so that a joiner whose answer was lost can still retry."""


def store_invitation(
    tables: WritableClusterTables,
    time: int,
    token_id: str,
    public_key: bytes,
    name: str,
    life_s: int,
    addresses: list[Value],
) -> Value:
    """Store an invitation with the token's public key, and return its expiry in cluster time."""
    check_name(name)
    if not 1 <= life_s <= MAX_TOKEN_LIFETIME:
        raise rejected(
            "malformed", f"an invitation lives 1 to {MAX_TOKEN_LIFETIME} seconds, not {life_s}", subject="ttl"
        )
    if len(public_key) != 32 or not 1 <= len(token_id) <= 64:
        raise rejected("malformed", "malformed invitation", subject=token_id)
    if len(addresses) > MAX_INVITED_ADDRESSES or not all(
        of_kind(address, str) and len(address) <= 64 for address in addresses
    ):
        raise rejected("malformed", f"an invitation names at most {MAX_INVITED_ADDRESSES} addresses", subject=name)
    expires = time + life_s * 1000
    invitation = Invitation(token_id, public_key, name, expires, used_by=None, revoked=False, addresses=addresses)
    stored = tables.invitation(token_id)
    if stored is not None:
        # A retried command differs only in its time, and gets the same answer as the original.
        if replace(stored, expires=invitation.expires) == invitation:
            return stored.expires
        raise rejected("token-exists", f"there is a token {token_id} already", subject=token_id)
    tables.check_name_free(name)
    # Expired invitations are deleted here, since this state machine does nothing in its tick.
    kept = 0
    for token in tables.invitations():
        if token.expires + EXPIRED_TOKEN_RETENTION_MS < time:
            tables.delete(TOKENS, token.token_id.encode())
        else:
            kept += 1
    if has_safe_defaults() and kept >= MAX_INVITATIONS:
        dead = [token for token in tables.invitations() if token.is_dead(time)]
        if dead:
            tables.delete(TOKENS, min(dead, key=lambda token: token.expires).token_id.encode())
            kept -= 1
    if kept >= MAX_INVITATIONS:
        raise rejected(
            "too-many-tokens",
            f"{kept} invitations are remembered, the limit is {MAX_INVITATIONS}",
            remedy="wait a day, or use fewer",
        )
    tables.put_invitation(invitation)
    return invitation.expires


def _revoke(tables: WritableClusterTables, time: int, token_id: str) -> Value:
    """Revoke a token, unless a host has already joined with it."""
    token = tables.invitation(token_id)
    if token is None:
        raise rejected("token-unknown", f"there is no token {token_id}", subject=token_id)
    if token.used_by is not None:
        raise rejected(
            "token-used", f"token {token_id} let {token.name} in already", subject=token_id, remedy="remove the member"
        )
    tables.put_invitation(replace(token, revoked=True))
    return None


def _address(tables: WritableClusterTables, time: int, node_id: str, host: str, port: int) -> Value:
    """Store a member's new address."""
    member = tables.check_member(node_id)
    check_address(host, port)
    tables.check_address_free(host, port, node_id)
    tables.put_member(replace(member, host=host, port=port))
    return None


def _name(tables: WritableClusterTables, time: int, node_id: str, name: str) -> Value:
    """Rename a member. Returns its former name."""
    member = tables.check_member(node_id)
    check_name(name)
    tables.check_name_free(name)
    if has_strict_guarantees():
        tables.revoke_spare_invitations(member.name, time)
    tables.put_member(replace(member, name=name))
    return member.name


def _report(tables: WritableClusterTables, time: int, node_id: str, product: str, names: list[Value]) -> Value:
    """Store a member's application version and features. Return the old version and the newly enabled features."""
    member = tables.check_member(node_id)
    name = product_name(product)
    if name != product_name(member.product) and name not in tables.product_names():
        raise rejected(
            "incompatible", f"{member.name} runs {member.product!a}, and not {product!a}", subject=member.name
        )
    tables.put_member(replace(member, product=product))
    end_renaming(tables)
    return [member.product, report(tables, node_id, names)]


def _mark(tables: WritableClusterTables, time: int, *about: Value) -> Value:
    """Do nothing. The entry only marks a position in the log, or exists for the audit trail."""
    return None


def _transfer(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Check the target of a leadership transfer. The command changes nothing, and exists for the audit trail.

    `node_id` is "" if the operator did not name a target.
    """
    if node_id:
        tables.check_member(node_id)
    return None


COMMANDS: Commands = {
    "invite": (store_invitation, (str, bytes, str, int, list)),
    "revoke": (_revoke, (str,)),
    "address": (_address, (str, str, int)),
    "name": (_name, (str, str)),
    "report": (_report, (str, str, list)),
    "transfer": (_transfer, (str,)),
    # The members compare their tables at this entry.
    "mark": (_mark, ()),
    # These two name the former cluster, and the last entry of its log that is in this cluster's state.
    "restored": (_mark, (str, int)),
    "recovered": (_mark, (str, int)),
}
