"""The terminal view of `status --watch`: a single screen that is redrawn in place and survives node restarts."""

# Only --watch needs these.
__lazy_modules__ = ["shutil", "textwrap"]

import shutil
import signal
import textwrap
import time

import click

import raftcluster
from raftcluster.assembly.client import Client
from raftcluster.cli import output
from raftcluster.cli.common import with_directory
from raftcluster.cli.no_answer import explaining_errors
from raftcluster.errors import RaftclusterError
from raftcluster.status import MemberRow, NodeStatus

_ENTER, _LEAVE = "\x1b[?1049h", "\x1b[?1049l"  # The alternate screen leaves the scrollback alone.
_HOME, _ERASE_LINE, _ERASE_BELOW = "\x1b[H", "\x1b[K", "\x1b[J"
_COLORS = {"OK": "green", "WARNING": "yellow", "CRITICAL": "red"}


def watch_screen(client: Client, first: NodeStatus) -> None:
    """Display the node's status every second until Ctrl-C, starting with `first`."""
    before = first
    then = time.monotonic()
    lines = status_lines(before, before, 0)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        click.echo(_ENTER, nl=False)
        while True:
            _draw([f"{before['name']} in {before['cluster']}, {time.strftime('%X')} (Ctrl-C to quit)", "", *lines])
            time.sleep(1)
            try:
                with explaining_errors():
                    status, now = client.status(), time.monotonic()
                lines, before, then = status_lines(status, before, now - then), status, now
            except RaftclusterError as error:
                lines = [f"CRITICAL {error}"]
    except KeyboardInterrupt:
        return
    finally:
        click.echo(_LEAVE, nl=False)


def listed_members(status: NodeStatus) -> list[MemberRow]:
    """Return the members that get their own row: this node and all non-observers."""
    return [row for row in status["members"] if row["role"] != "observer" or row["id"] == status["id"]]


def observers_line(status: NodeStatus) -> str:
    """Return how many observers are connected, as in "2 of 3 linked", or "" if there are no observers.

    Observers that are down are not named here, because an alarm already names them.
    """
    rows = [row for row in status["members"] if row["role"] == "observer"]
    if not rows:
        return ""
    linked = sum(row["linked"] for row in rows)
    return f"{linked} of {len(rows)} linked"


def status_lines(status: NodeStatus, before: NodeStatus, seconds: float) -> list[str]:
    """Return the lines of the status screen, starting with the alarms.

    `before` is the status as it was `seconds` ago. The rates are computed from the difference between the two.
    """
    health = raftcluster.NodeHealth.from_status(status)
    lines = [f"{each.level.upper()} {each}" for each in health.alarms] or [f"OK {health.summary}"]
    table = [("member", "role", "link", "trails by")]
    for row in listed_members(status):
        link = "up" if row["round_trip"] is None else f"{1000 * row['round_trip']:.1f} ms"
        link = "this node" if row["id"] == status["id"] else link if row["linked"] else "DOWN"
        table.append((row["name"], row["role"], link, output.text(row["trails_by"])))
    width = max(len(name) for name, *_ in table)
    role_width = max(len("learner"), *(len(role) for _, role, *_ in table))
    lines += ["", *(f"{name:<{width}}  {role:<{role_width}}  {link:<9}  {lag}" for name, role, link, lag in table), ""]
    if observers := observers_line(status):
        lines.append(f"observers     {observers}")
    if (policy := status.get("policy")) and seconds:
        earlier = before.get("policy", {})
        rates = [max(0, policy.get(key, 0) - earlier.get(key, 0)) / seconds for key in ("requests", "defer")]
        lines.append("Postfix       {:.0f} requests, {:.0f} deferrals per second".format(*rates))
    return [
        *lines,
        f"log           term {status['term']}, {status['applied_index']} applied of {status['commit_index']} committed",
        f"storage       {status['storage']}",
        f"certificates  {status.get('certificate_days', 0):.0f} days left",
        *status.get("warnings", ()),
    ]


def _draw(lines: list[str]) -> None:
    columns, rows = shutil.get_terminal_size()
    screen = []
    for line in lines:
        text = "".join(char if char.isprintable() else " " for char in with_directory(line))
        folded = textwrap.wrap(text, max(10, columns - 1), subsequent_indent="  ") or [""]
        screen += [click.style(each, fg=_COLORS.get(text.partition(" ")[0])) for each in folded]
    if len(screen) > rows:
        screen[rows - 1 :] = ["..."]
    click.echo(_HOME + f"{_ERASE_LINE}\n".join(screen) + _ERASE_BELOW, nl=False)
