"""Commands that create or join a cluster, show its status, and transfer leadership."""

from __future__ import annotations

import platform
import sys
from dataclasses import asdict
from datetime import timedelta
from functools import wraps
from typing import Any

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.app import app_option, how_to_start, load_app
from raftcluster.cli.common import (
    Address,
    Command,
    F,
    author,
    control,
    data_directory,
    if_needed_option,
    lab_option,
    options,
    progress,
    read_token,
    reason_option,
    until_interrupted,
)
from raftcluster.cli.no_answer import explained_step, explaining_errors
from raftcluster.cli.status_screen import listed_members, observers_line, watch_screen
from raftcluster.cli.step_lines import step_lines
from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.arguments import plain_name
from raftcluster.status import CopyRow, MemberRow, NextStep, NodeStatus

_RESPONSE_MARGIN = 1.5

realm_option = click.option(
    "--realm",
    help="Trust realm (Kerberos realm) of this host, instead of the detected one.",
    show_default="the one this host is enrolled in, or standalone",
)


def node_options(command: F) -> F:
    """Add the options for a new node to a command.

    The command receives them as `new`, a dict of the arguments common to `init`, `join` and `restore`.
    """

    @wraps(command)
    def collected(
        *args: Any,
        node_name: str,
        listen: tuple[str, int],
        advertise: tuple[str, int] | None,
        no_firewall: bool,
        **rest: Any,
    ) -> Any:
        new = {"node": plain_name(node_name), "listen": listen, "advertise": advertise, "firewall": not no_firewall}
        return command(*args, new=new, **rest)

    return options(
        click.option(
            "--node", "node_name", default=platform.node, show_default="this host's name", help="Name of this node."
        ),
        click.option(
            "--listen",
            type=Address(),
            default=("0.0.0.0", 9777),
            show_default="0.0.0.0:9777",
            help="Address to listen on for other nodes.",
        ),
        click.option(
            "--advertise",
            type=Address(),
            help="Address at which other nodes reach this one.",
            show_default="that of --listen, or the node's name if it is a wildcard",
        ),
        click.option(
            "--no-firewall",
            is_flag=True,
            help="Leave the cluster's port open to all hosts. Otherwise nftables admits only members; this needs root.",
        ),
    )(collected)  # type: ignore[return-value]


def show_joined(joined: Any, app: str | None = None) -> None:
    """Print the result of a join."""
    output.change(asdict(joined), f"joined {joined.cluster}; {how_to_start(app)}")


def _reports_existing(name: str, cluster: str | None = None, mail: bool | None = None) -> bool:
    """If the data directory already contains the requested node, print "no change" and return True.

    Without --node, a node of any name matches.
    """
    is_named = click.get_current_context().get_parameter_source("node_name") != click.core.ParameterSource.DEFAULT
    if found := raftcluster.existing_node(data_directory(), name if is_named else None, cluster, mail=mail):
        output.no_change(found, f"{data_directory()} has the node {found['node']} of cluster {found['cluster']}")
    return found is not None


@click.command(cls=Command)
@click.option("--name", required=True, help="Name of the cluster.")
@click.option(
    "--no-mail", is_flag=True, help="Leave out the greylist and all other mail features. This cannot be changed later."
)
@app_option
@node_options
@lab_option
@realm_option
@reason_option
@if_needed_option
def init(
    name: str,
    no_mail: bool,
    app: str | None,
    new: dict[str, Any],
    lab: bool,
    realm: str | None,
    reason: str,
    if_needed: bool,
) -> None:
    """Create a cluster with this host as its only node. The output explains how to start it."""
    if if_needed and _reports_existing(new["node"], name, mail=not no_mail):
        return
    cluster_id = raftcluster.init(
        data_directory(),
        cluster=name,
        mail=not no_mail,
        lab=lab,
        realm=realm,
        reason=reason,
        author=author(),
        progress=progress,
        **new,
        **load_app(app, "product"),
    )
    kind = " without mail" if no_mail else ""
    output.change(
        {"cluster": name, "cluster_id": cluster_id, "node": new["node"]},
        f"created cluster {name}{kind} in {data_directory()}; {how_to_start(app)}",
    )


@click.command(cls=Command)
@click.argument("address", type=Address())
@app_option
@node_options
@click.option(
    "--arbiter",
    is_flag=True,
    help="Join as an arbiter, which votes but runs no policy server and does not stay the leader.",
)
@realm_option
@reason_option
@if_needed_option
def join(app: str | None, new: dict[str, Any], if_needed: bool, **given: Any) -> None:
    """Join a cluster through its member at ADDRESS (HOST:PORT). The output explains how to start the node.

    Reads the token that `raftcluster invite` printed from standard input, or prompts for it at a terminal. With
    --if-needed, does nothing and reads no token if the data directory already contains a node.
    """
    if if_needed and _reports_existing(new["node"]):
        return
    program = load_app(app)
    joined = raftcluster.join(data_directory(), token=read_token(), progress=progress, **program, **new, **given)
    show_joined(joined, app)


@click.command(cls=Command)
@click.argument("address", type=Address(), required=False)
@click.option(
    "--invited",
    "has_token",
    is_flag=True,
    help="Read an invitation token, as `join` does. Use this if the members refuse this node's key.",
)
@click.option("--node", help="Current name of this node, if it was renamed after its data was last written.")
@app_option
@reason_option
def rejoin(address: tuple[str, int] | None, has_token: bool, node: str | None, app: str | None, reason: str) -> None:
    """Set this node's data aside and join the cluster again.

    Use this command on a stopped node whose data is damaged, differs from that of the other members, or was rolled back
    to an earlier state. The node keeps its name, addresses, local settings and logs.

    Contacts the members that the node knows, or the member at ADDRESS (HOST:PORT). The other members must have a quorum
    without this node. If the command is interrupted, run it again.
    """
    program = load_app(app)
    token = read_token() if has_token else None
    done = raftcluster.rejoin(
        data_directory(), address=address, token=token, node=node, reason=reason, progress=progress, **program
    )
    output.result(
        asdict(done),
        f"{done.node} has rejoined {done.cluster}; {how_to_start(app)}\nits old data is in {done.former_data}",
    )


@click.command(cls=Command)
@click.option("--watch", is_flag=True, help="Refresh every second until interrupted.")
def status(watch: bool) -> None:
    """Show this node, the leader and the state of each member. Works without a quorum.

    If something is wrong, the output starts with the cause and a numbered list of alternatives for fixing it. Use the
    first one whose conditions all hold. If the node does not answer, the output shows whether it is stopped, fails to
    start, or hangs.
    """
    # A stalled node reports the stall only after the call timeout, so allow extra time for that answer to arrive.
    client = control(limits.CALL_SECONDS + _RESPONSE_MARGIN)
    try:
        with explaining_errors():
            found = client.status()
        if not watch:
            output.result(found, _show_status)
        elif sys.stdout.isatty() and not output.is_json():
            watch_screen(client, found)
        else:
            _print_statuses()
    except RaftclusterError as error:
        if not output.is_json():
            _show_step(explained_step())
            error.remedy = ""  # The step already shows the remedy.
        raise


@click.command(cls=Command)
@click.argument("node", required=False)
@reason_option
def transfer(node: str | None, reason: str) -> None:
    """Transfer leadership to another voter.

    NODE is a name or a node id. Without NODE, the most up-to-date voter becomes the leader. For the next 15 minutes,
    the cluster does not move leadership to a closer or preferred member.
    """
    leader = control().transfer(node, reason=reason, author=author())
    name = next((each["name"] for each in control().members.list() if each["node_id"] == leader), leader)
    output.result({"leader": leader, "name": name}, f"{name} is the leader")


def _alarm_texts(status: NodeStatus) -> dict[str, str]:
    """Return the alarm messages to show in the status, keyed by title.

    Covers the alarms of all members, plus local alarms that the cluster does not list yet. If the status recommends a
    `next_step` that has a command or concerns a different problem, the remedies of the members' alarms are omitted, so
    that the operator does not get conflicting advice.
    """
    alarms = raftcluster.NodeHealth.from_status(status).alarms if "cluster_alarms" in status else ()
    codes = {each.code for each in alarms}
    new = {code: text for code, text in status["alarms"].items() if code not in codes}
    step = status.get("next_step")
    has_other_advice = step is not None and (bool(step["command"]) or step.get("code") not in (None, *codes))
    return {each.title: each.text if has_other_advice else str(each) for each in alarms} | new


def _member_cells(row: MemberRow, is_arbiter: bool) -> dict[str, output.Cell]:
    return {
        "name": row["name"],
        "role": f"{row['role']} (arbiter)" if is_arbiter else row["role"],
        "linked": row["linked"],
        "trails_by": row["trails_by"],
        "generation": row["generation"],
        "round_trip": None if row["round_trip"] is None else f"{row['round_trip'] * 1000:.1f} ms",
        "address": row["address"],
        "product": row["product"],
    }


def _copy_text(row: CopyRow) -> str:
    """Return a line such as "receiving the tables from mx1: 120.0 of about 1,600.0 MB, 0:04:10 left"."""
    direction = "to" if row["step"] == "sending" else "from"
    total = "" if row["total_bytes"] is None else f" of about {row['total_bytes'] / 1e6:,.1f}"
    left = "" if row["seconds_left"] is None else f", {timedelta(seconds=round(row['seconds_left']))} left"
    return f"{row['step']} the tables {direction} {row['member']}: {row['bytes'] / 1e6:,.1f}{total} MB{left}"


def _print_statuses() -> None:
    """Print the status every second, until Ctrl-C or an error."""
    until_interrupted()
    statuses = iter(control().watch_status())
    while True:
        with explaining_errors():
            found = next(statuses, None)
        if found is None:
            return
        output.result(found, _show_status)


def _show_step(step: NextStep) -> None:
    for line in step_lines(step):
        output.echo(output.text(line))


def _show_status(status: NodeStatus) -> None:
    """Print the status, with names instead of ids and without the details that only a bug report needs."""
    if step := status.get("next_step"):
        _show_step(step)
    leader = next((row["name"] for row in status["members"] if row["id"] == status["leader"]), status["leader"])
    facts = {
        "node": f"{status['name']} ({status['id']})",
        "cluster": status["cluster_id"],
        "role": status["role"],
        "leader": leader or "none: no quorum, or an election is in progress",
        "preferred": ", ".join(status.get("preferred", ())),
        "term": status["term"],
        "applied": f"{status['applied_index']} of {status['commit_index']} committed",
        "cluster_time_ms": status["cluster_time_ms"],
        "storage": status["storage"],
        "warnings": "; ".join(status.get("warnings", ())),
        "failure": status["failure"],
    }
    if copies := status.get("copies"):
        facts["copy"] = "; ".join(map(_copy_text, copies))
    if note := status.get("two_hosts"):
        facts["two hosts"] = note
    mail_log = dict(status.get("maillog", {}))
    blocks = {
        "members": [_member_cells(row, row["name"] in status.get("arbiters", ())) for row in listed_members(status)],
        "observers": observers_line(status),
        "alarms": _alarm_texts(status),
        "firewall": status.get("firewall"),
        "policy": status.get("policy"),
        "files": status["files"]["folder"] if "files" in status else None,
        "quarantine": status.get("quarantine"),
        "export": mail_log.pop("export", None),
        "mail log": mail_log,
    }
    shown = {name: value for name, value in facts.items() if value or name not in ("preferred", "warnings", "failure")}
    output.document(shown | {name: block for name, block in blocks.items() if block})
