"""`raftcluster status`: the node's view of the cluster, and what to do if something is wrong."""

import sys
from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import Any

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.common import Command, control, until_interrupted, with_directory
from raftcluster.cli.no_answer import explained_step, explaining_errors
from raftcluster.cli.status_screen import listed_members, observers_line, watch_screen
from raftcluster.cli.step_lines import step_lines
from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from raftcluster.status import CopyRow, MemberRow, NextStep, NodeStatus

_RESPONSE_MARGIN = 1.5


@click.command(cls=Command)
@click.option("--watch", is_flag=True, help="Refresh every second until interrupted.")
def status(watch: bool) -> None:
    """Show this node, the leader and the state of each member. Works without a quorum.

    If something is wrong, the output starts with the cause and a numbered list of alternatives for fixing it. Use the
    first one whose conditions all hold. If the node does not answer, the output shows whether it is stopped, fails to
    start, or hangs.

    Counters that are zero are shown only with --json.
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


def _alarm_texts(status: NodeStatus) -> dict[str, str]:
    """Return the alarm messages to show in the status, keyed by title.

    Covers the alarms of all members, plus local alarms that the cluster does not list yet. If the status recommends a
    `next_step` that has a command or concerns a different problem, the remedies of the members' alarms are omitted, so
    that the operator does not get conflicting advice.
    """
    alarms = raftcluster.NodeHealth.from_status(status).alarms
    codes = {each.code for each in alarms}
    new = {code: text for code, text in status["alarms"].items() if code not in codes}
    step = status.get("next_step")
    has_other_advice = step is not None and (bool(step["command"]) or step["code"] not in codes)
    texts = {each.title: each.text if has_other_advice else str(each) for each in alarms} | new
    return {title: with_directory(text) for title, text in texts.items()}


def _member_table(status: NodeStatus) -> list[dict[str, output.Cell]]:
    """Return the table of members. It has a column for raftcluster's version unless the product already shows it."""
    rows = listed_members(status)
    has_own_product = any(row["product"].partition("/")[0] != "raftcluster" for row in rows)
    return [
        _member_cells(row, row["name"] in status.get("arbiters", ()))
        | ({"raftcluster": row["version"]} if has_own_product else {})
        for row in rows
    ]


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
        output.echo(output.text(with_directory(line)))


def _notable(values: Mapping[str, Any] | None, without: Collection[str] = ()) -> dict[str, Any]:
    """Return the values that are not zero, empty or None, except those named in `without`. False is kept."""
    return {name: each for name, each in (values or {}).items() if (each or each is False) and name not in without}


def _may_stop_text(status: NodeStatus) -> str | None:
    if "may_stop" not in status or len(status["members"]) < 2:
        return None
    return "yes" if status["may_stop"] else "no: the other members would have no quorum"


def _show_status(status: NodeStatus) -> None:
    """Print the status, with names instead of ids and without the details that only a bug report needs."""
    if step := status.get("next_step"):
        _show_step(step)
    leader = next((row["name"] for row in status["members"] if row["id"] == status["leader"]), status["leader"])
    cluster = status.get("cluster")
    details: dict[str, object] = {
        "node": f"{status['name']} ({status['id']})",
        "cluster": f"{cluster} ({status['cluster_id']})" if cluster else status["cluster_id"],
        "role": status["role"],
        "leader": leader or "none: no quorum, or an election is in progress",
        "preferred": ", ".join(status.get("preferred", ())),
        "term": status["term"],
        "applied": f"{status['applied_index']} of {status['commit_index']} committed",
        "cluster_time_ms": status["cluster_time_ms"],
        "storage": status["storage"],
    }
    policy = dict(status.get("policy", {}))
    if policy.get("asked_ms") == 0:  # This zero matters: it usually means that Postfix is not set up.
        policy["asked_ms"] = "never"
    mail_log: dict[str, Any] = dict(status.get("maillog", {}))
    export = mail_log.pop("export", None)
    if mail_log.get("enabled"):
        del mail_log["enabled"]
    optional = {
        "warnings": with_directory("; ".join(status.get("warnings", ()))),
        "may stop": _may_stop_text(status),
        "failure": status["failure"],
        "copy": "; ".join(map(_copy_text, status.get("copies", ()))),
        "two hosts": status.get("two_hosts"),
        "members": _member_table(status),
        "observers": observers_line(status),
        "alarms": _alarm_texts(status),
        "firewall": _notable(status.get("firewall")),
        "policy": _notable(policy),
        "files": status["files"]["folder"] if "files" in status else None,
        "quarantine": _notable(status.get("quarantine")),
        "export": _notable(export, without=("position", "sent")),
        "mail log": _notable(mail_log, without=("first", "last", "bytes")),
    }
    shown = {name: value for name, value in details.items() if value or name != "preferred"}
    output.document(shown | {name: value for name, value in optional.items() if value})
