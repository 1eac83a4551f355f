"""`raftcluster destroy`: destroys the cluster or this host's node, and waits until the node is completely removed."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.app import app_option
from raftcluster.cli.common import Command, author, confirmed, control, data_directory, fail, progress, reason_option
from raftcluster.cli.destroy_plan import cluster_plan
from raftcluster.errors import Incomplete, NotRunning, RaftclusterError, Removed, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.error_classes import OTHER_CASES
from raftcluster.internal.system.launcher import clearing_advice, this_host_command
from raftcluster.lifecycle import host_teardown, teardown_watch


@click.command(cls=Command)
@click.option("--confirm", metavar="NAME", help="Name of the cluster, as confirmation. [default: prompt]")
@click.option("--every-node", is_flag=True, help="Required if there are other members: it applies to them too.")
@click.option("--this-host", is_flag=True, help="Delete only this host's node: removed, stopped or without a quorum.")
@click.option("--keep-data", is_flag=True, help="Keep the data and the program: each host becomes a cluster of one.")
@click.option("--keep-software", is_flag=True, help="Keep the program that `push` or `setup` installed.")
@click.option("--dry-run", is_flag=True, help="Print the steps for each node and change nothing.")
@click.option(
    "--tombstone",
    type=click.File("rb"),
    metavar="FILE",
    help="Delete only this node, which was down when its cluster was destroyed. FILE is the tombstone.",
)
@app_option
@reason_option
def destroy(
    confirm: str | None,
    every_node: bool,
    this_host: bool,
    keep_data: bool,
    keep_software: bool,
    dry_run: bool,
    tombstone: BinaryIO | None,
    app: str | None,
    reason: str,
) -> None:
    """Delete the data of the whole cluster, or only of this host.

    Also deletes held mail and firewall rules, and uninstalls raftcluster where it was installed by `push`. The shared
    tables are left in place, so that mail keeps flowing.

    Before anything is deleted, the voters sign a proof of the destruction, called the tombstone. If
    a member is down, the command names it and exits with 12. Hosts that were removed earlier are not reached either.
    On each such host, use --this-host, with --keep-data unless you want to delete its data.

    With --this-host, the cluster and the other hosts are not affected. The command refuses to delete a working
    member: run `raftcluster members remove` first. If either form is interrupted, run it again.

    With --keep-data, nothing is deleted but the keys and firewall rules. Each host goes on as a cluster of one, with a
    new id and new certificates, and the held messages are divided among the hosts. A running `serve` restarts its
    node by itself, and with --this-host it first has the cluster remove it. A stopped node may need --app.

    The event log stays in DIR-destroyed, next to the data directory DIR, or else in DIR/destroyed. You may delete it.
    """
    if this_host and (every_node or tombstone is not None):
        raise click.UsageError("--this-host cannot be combined with --every-node or --tombstone")
    if keep_data:
        if tombstone is not None:
            raise click.UsageError("the tombstone says whether the data is kept; or use --this-host --keep-data")
        from raftcluster.cli.keep_data import dismantle, leave  # Slow: imports parts of a node.

        if this_host:
            leave(confirm, dry_run=dry_run, app=app, reason=reason)
        else:
            dismantle(confirm, every_node=every_node, dry_run=dry_run, app=app, reason=reason)
        return
    if this_host:
        from raftcluster.cli.this_host import destroy_this_host  # Slow: imports parts of a node.

        destroy_this_host(confirm, keep_software=keep_software, dry_run=dry_run, reason=reason)
        return
    if tombstone is not None:
        if dry_run:
            raise click.UsageError("--tombstone has no dry run; to see the steps, use --this-host --dry-run")
        _apply_tombstone(
            read_limited(tombstone, limits.CARRIED_BYTES, "specify the tombstone file that `destroy` saved"), app
        )
        return
    try:
        if dry_run:
            plan = control().teardown.plan(keep_software=keep_software)
            output.result(plan, cluster_plan(plan, in_full=True, keep_software=keep_software))
        elif earlier := host_teardown.finish_destruction(data_directory(), confirm, keep_software=keep_software):
            _report("cluster already destroyed", earlier.event_id, str(earlier.tombstone), keep_software)
        else:
            _destroy_cluster(confirm, every_node=every_node, keep_software=keep_software, reason=reason)
    except RaftclusterError as error:
        if isinstance(error, NotRunning):
            error.remedy = host_teardown.remedy_without_node(
                data_directory(), error.remedy, keep_software=keep_software
            )
        elif isinstance(error, Removed):
            command = this_host_command(data_directory(), keep_software=keep_software)
            error.remedy = f"{clearing_advice(command)}; {OTHER_CASES}"
        elif error.code == "endorsement-needed":
            error.remedy = teardown_watch.advice_if_unsigned(keep_software=keep_software)
        raise


def _destroy_cluster(confirm: str | None, *, every_node: bool, keep_software: bool, reason: str) -> None:
    directory = data_directory()
    if confirm is None:
        plan = control().teardown.plan(keep_software=keep_software)
        progress(cluster_plan(plan, in_full=False, keep_software=keep_software))
    name = confirmed(confirm)
    removed_notes = _removed_hosts_notes(keep_software)  # Afterward, there is no node to ask.
    try:
        event_id = control().destroy(
            name, every_node=every_node, keep_software=keep_software, reason=reason, author=author()
        )
    except Incomplete as error:  # The report at the end names the members that have still not confirmed.
        event_id = error.subject
    except RaftclusterError as error:
        # Another `destroy` may have taken the node away in the meantime.
        if earlier := host_teardown.finish_destruction(directory, name, keep_software=keep_software):
            _report("cluster already destroyed", earlier.event_id, str(earlier.tombstone), keep_software)
            return
        if error.code == "has-members":
            error.remedy = "check the steps with --dry-run, then add --every-node"
        elif error.code == Unavailable.code:
            command = this_host_command(directory, keep_software=keep_software)
            way_out = f"if the quorum is lost for good, on each host {clearing_advice(command)}"
            error.remedy = "; ".join(filter(None, [error.remedy, way_out]))
        raise
    last = teardown_watch.follow(
        control().teardown.progress, Path(control().path), directory, _show_progress, keep_software=keep_software
    )
    _wait_for_removal(keep_software=keep_software)
    _report(
        "cluster destroyed", event_id, last.get("tombstone"), keep_software, [*last.get("notes", ()), *removed_notes]
    )


def _removed_hosts_notes(keep_software: bool) -> list[str]:
    """Return a note that names the former members, which the destruction does not reach, if there are any."""
    try:
        rows = control().members.list(removed=True)
    except RaftclusterError:  # The destruction itself reports what is wrong.
        return []
    removed = {row.name for row in rows} - {row.name for row in rows if row.role != "removed"}
    if not removed:
        return []
    command = this_host_command(None, keep_software=keep_software)
    return [
        f"hosts that were removed earlier are not affected: {', '.join(sorted(removed))}",
        f"on one that still has this cluster's data, {clearing_advice(command)}",
    ]


def _report(outcome: str, event_id: str, tombstone: str | None, keep_software: bool, notes: Sequence[str] = ()) -> None:
    missing = teardown_watch.unconfirmed_members(data_directory(), event_id)
    lines = [f"{outcome}; recorded as event {event_id}; the tombstone is in {tombstone}", *map(output.text, notes)]
    output.result({"event_id": event_id, "missing": missing, "tombstone": tombstone}, "\n".join(lines))
    if missing:
        fail(teardown_watch.unreached_error(missing, event_id, keep_software=keep_software))


def _apply_tombstone(data: bytes, app: str | None) -> None:
    """Tear down this node using the tombstone in `data`. If the node is not running, work directly on its files."""
    try:
        event_id = str(control().bury(data))
    except NotRunning:
        event_id = host_teardown.applied_event(data_directory(), data) or raftcluster.bury(data_directory(), data)
    if host_teardown.keeps_data(data):
        from raftcluster.cli.keep_data import finish  # Slow: imports parts of a node.

        finish(event_id, app)
        return
    _wait_for_removal()
    output.result({"event_id": event_id}, f"node removed; recorded as event {event_id}")


def _show_progress(report: Mapping[str, Any]) -> None:
    signed = len(report["signed"])
    recorded = len(report["recorded"])
    progress(f"in progress: so far signed by {signed} ({report['needed']} required); recorded on {recorded} nodes")


def _wait_for_removal(*, keep_software: bool = False) -> None:
    if not teardown_watch.wait_until_removed(data_directory(), keep_software=keep_software):
        progress("the program is still installed: run its script `uninstall` as root")
