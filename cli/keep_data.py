"""`raftcluster destroy --keep-data`: makes each member, or only this host, a cluster of one."""

from functools import partial

import click

from raftcluster.assembly.departure import Departure
from raftcluster.cli import output
from raftcluster.cli.app import how_to_start, load_app
from raftcluster.cli.common import author, confirmed, control, data_directory, fail, host_state, progress
from raftcluster.cli.destroy_plan import cluster_plan
from raftcluster.errors import NotRunning, RaftclusterError, Rejected
from raftcluster.internal.system.launcher import this_host_command
from raftcluster.lifecycle import leaving, teardown_watch


def dismantle(confirm: str | None, *, every_node: bool, dry_run: bool, app: str | None, reason: str) -> None:
    """Dismantle the cluster, and wait until this node has left it. The arguments are the command's options."""
    path = data_directory()
    try:
        if dry_run:
            plan = control().teardown.plan(keep_data=True)
            output.result(plan, cluster_plan(plan, in_full=True))
            return
        if not (event_id := _departure(app).begun_event):
            if confirm is None:
                progress(cluster_plan(control().teardown.plan(keep_data=True), in_full=False))
            name = confirmed(confirm)
            event_id = control().destroy(name, every_node=every_node, keep_data=True, reason=reason, author=author())
    except RaftclusterError as error:
        if error.code == "has-members":
            error.remedy = "check the steps with --dry-run, then add --every-node"
        elif isinstance(error, NotRunning):
            error.remedy += f"; to go on alone with only this host, run {this_host_command(path)} --keep-data"
        raise
    finish(event_id, app)
    if missing := teardown_watch.unconfirmed_members(path, event_id):
        fail(teardown_watch.undivided_error(missing, event_id))


def leave(confirm: str | None, *, dry_run: bool, app: str | None, reason: str) -> None:
    """Make this host's node a cluster of one. The arguments are the command's options."""
    departure = _departure(app)
    warning = f"warning: {text}" if (text := departure.warning()) else ""
    if dry_run or (confirm is None and not departure.begun_event):
        steps = departure.plan()
        plan = f"{output.numbered(leaving.read_node(data_directory())['name'], steps)}\n{warning}".rstrip()
        if dry_run:
            output.result({"changed": False, "event_id": None, "steps": steps}, plan)
            return
        progress(plan)

    def overrule(refusal: Rejected, is_cluster_working: bool) -> None:
        if is_cluster_working and confirm is not None:  # A script must not take the quorum from such a cluster.
            refusal.remedy = "to leave anyway, stop the node, and run this command again"
            raise refusal
        progress(f"warning: {refusal.message}")
        if confirm is None:
            click.confirm("Leave anyway?", abort=True, err=True)

    event_id = departure.leave("" if departure.begun_event else confirmed(confirm), reason, author(), overrule)
    if warning and confirm is not None:  # Otherwise the plan has shown it.
        progress(warning)
    finish(event_id, app, departure)


def finish(event_id: str, app: str | None, departure: Departure | None = None) -> None:
    """Wait until this node has left with the event `event_id`, and print the result."""
    path = data_directory()
    departure = departure or _departure(app)
    departure.finish(event_id)
    node = leaving.read_node(path)
    missing = teardown_watch.unconfirmed_members(path, event_id)
    recorded = f"; recorded as event {event_id}" if event_id else ""
    lines = [f"{node['name']} is now a cluster of one, with the id {node['cluster_id']}{recorded}"]
    if departure.was_stopped:
        lines.append(how_to_start(app))
    elif host_state():  # The call waits for a service that is restarting its node.
        lines.append("its node is running")
    else:
        lines.append(f"unless its program restarts the node, {how_to_start(app)}")
    report = {"event_id": event_id, "node": node["name"], "cluster_id": node["cluster_id"], "missing": missing}
    output.result(report, "\n".join(lines))


def _departure(app: str | None) -> Departure:
    load = partial(load_app, app, "machines", "extensions", "features")
    return Departure(data_directory(), control(), host_state, load)
