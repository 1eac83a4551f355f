"""Commands that manage cluster members and invitations: `invite`, `members` and `tokens`."""

import shlex
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, Literal

import click

from raftcluster.cli import output
from raftcluster.cli.common import (
    Address,
    Command,
    Commands,
    author,
    control,
    data_directory,
    invitation_options,
    json_option,
    progress,
    reads_local_copy,
    reason_option,
)
from raftcluster.errors import NotRunning, RaftclusterError, Rejected
from raftcluster.internal.arguments import plain_name
from raftcluster.internal.limits import REMOVAL_NOTICE_DAYS
from raftcluster.internal.records import plain
from raftcluster.internal.system.launcher import CLEARING_ADVICE, clearing_advice, this_host_command

CENSUS_SECONDS: Final = 10.0
"""How long a removal goes on counting the held messages that no remaining member has."""

observer_option = click.option(
    "--observer", is_flag=True, help="The host joins as an observer: it has all data, and never votes."
)
removed_option = click.option("--removed", is_flag=True, help="Include removed members.")
force_option = click.option(
    "--force", is_flag=True, help="Remove a running member even if it has the only copies of held messages."
)


@click.command(cls=Command)
@click.argument("name")
@click.argument("address", required=False)
@invitation_options
@observer_option
@reason_option
def invite(name: str, address: str | None, ttl: float, addresses: tuple[str, ...], observer: bool, reason: str) -> None:
    """Create a single-use token that lets the host NAME join.

    Keep the token secret. Only the token is written to standard output, so you can pipe it to `join`. NAME
    becomes a member only when it joins. ADDRESS is the same as --address.
    """
    addresses += (address,) if address else ()
    invited = _invite("members.invite", name=name, ttl_s=ttl, addresses=addresses, observer=observer, reason=reason)
    output.result(invited, _show_invitation)


def _invite(call: str, **arguments: Any) -> dict[str, Any]:
    """Return the node's whole answer to an invitation, which has the address for `join` beside the token."""
    return dict(control().call(call, author=author(), **arguments))


def _listed(*, removed: bool = False) -> list[dict[str, Any]]:
    """Return the members as plain values. `Client.members` would take longer to import than the command to run."""
    return list(control().call("members.list", removed=removed))


def _show_invitation(invited: dict[str, Any]) -> None:
    """Print the instructions for joining, and then the token.

    The token must come last, because a script that merges stdout and stderr may take it from the last line.
    """
    command = shlex.join(["raftcluster", "join", output.address(invited), "--node", invited["name"]])
    if invited.get("needs_app"):
        command += " --app MODULE:NAME"
    output.echo(f"{invited['name']} is invited, and becomes a member when it joins.", err=True)
    output.echo(f"On {invited['name']} run:  {command}", err=True)
    output.echo("and paste this token when prompted, or pipe it to standard input:", err=True)
    output.echo(invited["token"])


@click.group(cls=Commands, invoke_without_command=True)
@removed_option
@json_option
@click.pass_context
def members(ctx: click.Context, removed: bool) -> None:
    """List or change the cluster's members. Without a subcommand, list them."""
    if ctx.invoked_subcommand is None:
        ctx.invoke(list_members, removed=removed)


@members.command("list")
@removed_option
@reads_local_copy
def list_members(removed: bool) -> None:
    """List the cluster's members."""
    parent = click.get_current_context().parent
    removed |= parent is not None and parent.params.get("removed", False)
    output.result(_listed(removed=removed), _show_members)


members.add_command(invite, "add")


def _show_members(found: list[dict[str, Any]]) -> None:
    rows: list[dict[str, Any]] = [{**row, "address": output.address(row)} for row in found]
    preferred = control().status().get("preferred", ())
    for row in rows:
        if row["name"] in preferred and row["role"] != "removed":
            row["role"] += " (preferred)"
    output.records("name", "address", "role", "generation", "product", "node_id")(rows)


@members.command()
def features() -> None:
    """List the cluster's features and the members that lack them.

    A feature is a change in replicated behavior that comes with an upgrade. The cluster enables a feature once every
    member supports it. It cannot be disabled again, and versions without it can no longer join.
    """
    output.result(plain(control().members.features()), output.records("name", "enabled", "missing"))


@members.command()
@click.argument("name")
@force_option
@reason_option
def remove(name: str, force: bool, reason: str) -> None:
    """Remove the member NAME, whether it is running or not.

    NAME may also be a node id. If the member is the leader, it transfers leadership first. The command fails if the
    other running members would have no quorum, or if the member is running and has the only copies of held messages.

    On a recovered host, NAME may be a host that `recover` gave up. The node then ignores that host.
    """
    removed: Mapping[str, Any]
    may_miss_it = _may_miss_removal(name)
    try:
        removed = plain(control().members.remove(name, reason=reason, author=author(), force=force))
    except NotRunning:
        if (own := _own_removal(name)) is None:
            raise
        removed = own
    else:
        if may_miss_it:
            _warn_of_missed_removal(removed["name"])
        if may_miss_it or force:
            _warn_of_only_copies(removed["name"])
    name = removed["name"]
    if removed["role"] != "removed":
        done = f"removed {name}"
    elif removed.get("joined_at") == 0:
        done = f"{name} was given up by `recover`, and this node now ignores it"
    else:
        done = f"{name} has already been removed"
    output.result(removed, f"{done}\n{_how_to_clear(name)}")


def _may_miss_removal(name: str) -> bool:
    """Return False only if the member itself answers. A link proves nothing, because it outlasts a silent host."""
    try:
        return not control().call("members.is_following", name=name)
    except RaftclusterError:  # The node may be older. Any other error is for the removal to report.
        return True


def _warn_of_missed_removal(name: str) -> None:
    progress(
        f"if {name} was down or unreachable, it learns of its removal only if it reaches a member within "
        f"{REMOVAL_NOTICE_DAYS} days"
    )


def _warn_of_only_copies(name: str) -> None:
    """Warn if the remaining members lack held messages. The removal checks that only for a member that runs."""
    end = time.monotonic() + CENSUS_SECONDS
    number = 0
    after = ""
    try:
        while True:
            page = control().call("quarantine.census", after=after)
            number += len(page["lost"]) + len(page["unknown"])
            after = page["next"]
            if not after or time.monotonic() >= end:
                break
    except RaftclusterError:  # The cluster has no mail, or this node was the one that was removed.
        return
    if number:
        count = f"at least {number}" if after else number
        progress(f"warning: {name} may have the only copy of held messages ({count}), so keep its data")
    elif after:
        progress(f"before you delete the data of {name}, check with `raftcluster verify` that no held mail is missing")


def _how_to_clear(name: str, *, joins_again: bool = False) -> str:
    if joins_again:
        return f"on {name}, {clearing_advice(this_host_command(None, keep_software=True))}"
    return f"on {name}, {CLEARING_ADVICE}\nif you delete the data, add --keep-software to keep the program"


def _own_removal(name: str) -> dict[str, str] | None:
    """Return a result for `members remove` if this host's own node is `name`, and knows that it was removed.

    Such a node has stopped, so it cannot answer the command. Returns None in any other case. Raises `InProgress` if
    the members have not completed the removal.
    """
    from raftcluster.lifecycle import host_teardown
    from raftcluster.storage.host_state import HostState

    node = None
    with suppress(RaftclusterError):
        node = host_teardown.describe(data_directory())
    if node is None or node.state is not HostState.REMOVED or node.name != plain_name(name):
        return None
    host_teardown.check_removal_complete(data_directory(), progress)
    return {"name": node.name, "role": "removed"}


@members.command()
@click.argument("old")
@click.argument("new")
@invitation_options
@force_option
@reason_option
def replace(old: str, new: str, ttl: float, addresses: tuple[str, ...], force: bool, reason: str) -> None:
    """Remove the member OLD and invite the host NEW.

    OLD may be down, and NEW may be the same name as OLD. As with `invite`, only the token is written to standard
    output. If the command is interrupted, run it again to get the token.
    """
    may_miss_it = _may_miss_removal(old)
    try:
        invited = _invite(
            "members.replace", old=old, new=new, ttl_s=ttl, addresses=addresses, reason=reason, force=force
        )
    except Rejected as error:
        if error.code != "already-replaced":
            raise
        text = f"no change: {error.message}"
        output.result({"name": error.subject, "token": None}, lambda _: output.echo(text, err=True))
    else:
        output.result(invited, partial(_show_replacement, old))
        if may_miss_it:
            _warn_of_missed_removal(old)
        if may_miss_it or force:
            _warn_of_only_copies(old)


def _show_replacement(old: str, invited: dict[str, Any]) -> None:
    joins_again = plain_name(old) == invited["name"]
    if joins_again:
        output.echo(f"the old node of {old} has been removed", err=True)
        output.echo("if its data is still there, use `rejoin --invited` instead of `join`, or", err=True)
    else:
        output.echo(f"{old} has been removed", err=True)
    output.echo(_how_to_clear(old, joins_again=joins_again), err=True)
    _show_invitation(invited)


@members.command()
@click.argument("old")
@click.argument("new")
@reason_option
def rename(old: str, new: str, reason: str) -> None:
    """Rename the member OLD to NEW. Its address and data do not change. Restart its node afterward."""
    member = plain(control().members.rename(old, new, reason=reason, author=author()))
    output.result(member, f"{old} is now called {member['name']}, still at {output.address(member)}; restart it")


@members.command()
@click.argument("name")
@click.argument("role", type=click.Choice(["voter", "observer"]))
@reason_option
def role(name: str, role: Literal["voter", "observer"], reason: str) -> None:
    """Make the member NAME a voter or an observer. The member keeps its data and keeps running.

    An observer has all data and accepts commands, but never votes. The command fails if the other running voters would
    have no quorum.
    """
    member = plain(control().members.set_role(name, role, reason=reason, author=author()))
    output.result(member, f"{member['name']} has the role {role}")


@members.command()
@click.argument("names", nargs=-1)
@click.option("--none", "prefers_none", is_flag=True, help="Remove the preference.")
@reason_option
def prefer(names: tuple[str, ...], prefers_none: bool, reason: str) -> None:
    """Prefer the members NAMES as the leader.

    NAMES replace any earlier preference. A preferred member becomes the leader if it is a voter, is not an arbiter, and
    has been healthy and up to date for ten seconds.
    """
    if bool(names) == prefers_none:
        raise click.UsageError("give either the names of the preferred members or --none")
    preferred = control().members.prefer(names, reason=reason, author=author())
    output.result({"preferred": preferred}, f"preferred as the leader: {', '.join(preferred) or 'no member'}")


@members.command()
@click.argument("today")
def confirm_clock(today: str) -> None:
    """Confirm the leader's clock after days of cluster downtime.

    Run this on the leader when the alarm `clock` asks for it. TODAY is today's date as YYYY-MM-DD; take it from a
    source other than this host's clock. Cluster time then jumps to the clock's time, and any held mail, triplets and
    rows that have expired by then are deleted.
    """
    control().members.confirm_clock(today)
    output.result({"today": today}, "the clock is confirmed, and cluster time follows it")


@members.command()
@click.argument("product")
@reason_option
def rename_product(product: str, reason: str) -> None:
    """Rename the program that embeds the nodes.

    PRODUCT is NAME or NAME/VERSION. Afterward, restart the nodes one at a time with the new name. In the meantime,
    nodes with the old and the new name stay connected.
    """
    control().members.rename_product(product, reason=reason, author=author())
    output.result({"product": product}, f"the product is now {product}; restart the nodes with that name, one by one")


@members.command()
@click.argument("name")
@click.argument("address", type=Address())
@reason_option
def move(name: str, address: tuple[str, int], reason: str) -> None:
    """Change the address of the member NAME to ADDRESS.

    ADDRESS is the HOST:PORT at which the other members reach it.
    """
    control().members.move(name, *address, reason=reason, author=author())
    moved = {"name": name, "host": address[0], "port": address[1]}
    output.result(moved, f"{name} is now at {output.address(moved)}")


@click.group(cls=Commands, invoke_without_command=True)
@json_option
@click.pass_context
@reads_local_copy
def tokens(ctx: click.Context) -> None:
    """List or revoke invitations. Without a subcommand, list them."""
    if ctx.invoked_subcommand is None:
        output.result(plain(control().tokens.list()), _show_tokens)


def _show_tokens(found: list[dict[str, Any]]) -> None:
    rows = [{**row, "used": row["used_by"] is not None} for row in found]
    output.records("token_id", "name", "expires", "used", "revoked")(rows)


@tokens.command()
@click.argument("token_id")
@reason_option
def revoke(token_id: str, reason: str) -> None:
    """Revoke the invitation TOKEN_ID, as listed by `tokens`."""
    control().tokens.revoke(token_id, reason=reason, author=author())
    output.result({"token_id": token_id, "revoked": True}, f"revoked {token_id}")
