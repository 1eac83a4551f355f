"""`raftcluster destroy --keep-data`: makes each member, or only this host, a cluster of one."""

from functools import partial
from typing import Final

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.app import how_to_start, load_app
from raftcluster.cli.common import author, confirmed, control, data_directory, fail, host_state, progress
from raftcluster.cli.destroy_plan import cluster_plan
from raftcluster.errors import NotRunning, RaftclusterError, Rejected
from raftcluster.internal.system.launcher import this_host_command
from raftcluster.lifecycle import host_teardown, leaving, teardown_watch

_TWO_CLUSTERS: Final = (
    "this host was not removed, as far as it knows, so the other members may go on as a separate cluster; "
    "if they do, remove this host there"
)


def dismantle(confirm: str | None, *, every_node: bool, dry_run: bool, app: str | None, reason: str) -> None:
    """Dismantle the cluster, and wait until this node has left it. The arguments are the command's options."""
    path = data_directory()
    try:
        if dry_run:
            plan = control().teardown.plan(keep_data=True)
            output.result(plan, cluster_plan(plan, in_full=True))
            return
        event_id = leaving.unfinished_event(path)
        if not event_id:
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
        fail(teardown_watch.unreached_error(missing, event_id))


def leave(confirm: str | None, *, dry_run: bool, app: str | None, reason: str) -> None:
    """Make this host's node a cluster of one. The arguments are the command's options."""
    path = data_directory()
    event_id = leaving.unfinished_event(path)
    call = partial(control().host_destruction().destroy_this_host, keep_data=True)
    state = "" if event_id else host_state()
    warning = f"warning: {_TWO_CLUSTERS}" if not (event_id or state) and leaving.has_other_members(path) else ""
    if dry_run or (confirm is None and not event_id):
        node = leaving.read_node(path)
        steps = leaving.plan(path)
        if not state:
            host_teardown.call_if_running(path, partial(call, "", dry_run=True))  # A working member refuses.
        elif state != "standalone":
            steps.insert(0, "have the cluster remove this host; if it cannot, go on as a separate cluster")
        plan = f"{output.numbered(node['name'], steps)}\n{warning}".rstrip()
        if dry_run:
            output.result({"changed": False, "event_id": None, "steps": steps}, plan)
            return
        progress(plan)
    was_stopped = False
    if state:
        event_id = _leave_running(confirmed(confirm), state, reason, may_ask=confirm is None)
    elif not event_id:
        name = confirmed(confirm)
        event_id = host_teardown.call_if_running(path, partial(call, name, reason=reason, author=author()))
        was_stopped = not event_id
        event_id = event_id or _leave_stopped(name, app, reason)
    if warning and confirm is not None:  # Otherwise the plan has shown it.
        progress(warning)
    finish(event_id, app, was_stopped=was_stopped)


def finish(event_id: str, app: str | None, *, was_stopped: bool = False) -> None:
    """Wait until this node has left with the event `event_id`, take over if it has stopped, and print the result."""
    path = data_directory()
    leaving.wait_until_left(path, event_id)
    if leaving.unfinished_event(path):
        was_stopped = True
        _leave_stopped("", app, "")
    node = leaving.read_node(path)
    missing = teardown_watch.unconfirmed_members(path, event_id)
    recorded = f"; recorded as event {event_id}" if event_id else ""
    lines = [f"{node['name']} is now a cluster of one, with the id {node['cluster_id']}{recorded}"]
    if was_stopped:
        lines.append(how_to_start(app))
    elif host_state():  # The call waits for a service that is restarting its node.
        lines.append("its node is running")
    else:
        lines.append(f"unless its program restarts the node, {how_to_start(app)}")
    report = {"event_id": event_id, "node": node["name"], "cluster_id": node["cluster_id"], "missing": missing}
    output.result(report, "\n".join(lines))


def _leave_running(confirm: str, state: str, reason: str, *, may_ask: bool) -> str:
    """Have the running service leave its cluster, and return the id of the event, or "" if it was never in one."""
    path = data_directory()
    leave = partial(control().cluster.leave, reason=reason, author=author())
    is_name = confirm == leaving.read_node(path)["cluster"]
    try:
        leave("" if is_name else confirm)  # Only a refusal shows that the host would leave without its cluster.
    except Rejected as error:
        if error.code != "not-confirmed" or not is_name:
            raise
        if state == "member" and not may_ask:  # A script must not take the quorum from a cluster that works.
            error.remedy = "to leave anyway, stop the node, and run this command again"
            raise
        progress(f"warning: {error.message}")
        if may_ask:
            click.confirm("Leave anyway?", abort=True, err=True)
        leave(confirm)
    return leaving.last_event(path)


def _leave_stopped(confirm: str, app: str | None, reason: str) -> str:
    program = load_app(app, "machines", "extensions", "features")
    return raftcluster.destroy_host(
        data_directory(), confirm=confirm, keep_data=True, reason=reason, author=author(), **program
    )
