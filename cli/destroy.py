"""`raftcluster destroy`: ends the cluster, and follows the teardown until nothing of this node is left."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.common import Command, author, confirmed, control, data_directory, progress, reason_option
from raftcluster.errors import MissingPrivilege, NotRunning, OutcomeUnknown, Refusal, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.volumes import own_names

POLL_SECONDS = 0.2
TEARDOWN_SECONDS = 90.0
"""A teardown takes some seconds, and ten if a member is down."""
SOFTWARE_SECONDS = 20.0
"""Removing the program takes a second."""


@click.command(cls=Command)
@click.option("--confirm", metavar="NAME", help="Name of the cluster, as confirmation. [default: prompt]")
@click.option("--every-node", is_flag=True, help="Required if there are other members: their data is deleted too.")
@click.option("--keep-software", is_flag=True, help="Keep the program that `push` or `setup` has installed.")
@click.option("--dry-run", is_flag=True, help="Print the steps for each node and change nothing.")
@click.option(
    "--tombstone",
    type=click.File("rb"),
    metavar="FILE",
    help="Delete only this node, which was down when its cluster was destroyed. FILE is the tombstone.",
)
@reason_option
def destroy(
    confirm: str | None,
    every_node: bool,
    keep_software: bool,
    dry_run: bool,
    tombstone: BinaryIO | None,
    reason: str,
) -> None:
    """Destroy the cluster and delete the data of all nodes.

    The command also deletes held mail and firewall rules, and uninstalls the program where `push` has installed it. It
    leaves the shared tables in place, so that mail keeps flowing.

    Before anything is deleted, a majority of the voters signs a proof of the destruction, the tombstone. A member that
    is down deletes its data when it returns and gets the tombstone from another host.
    """
    if tombstone is not None:
        event_id = _bury(read_limited(tombstone, limits.CARRIED_BYTES, "name the tombstone that `destroy` has kept"))
        _wait_until_removed(data_directory())
        output.result({"event_id": event_id}, f"node removed; recorded as event {event_id}")
        return
    if dry_run:
        output.result(control().teardown.plan(keep_software=keep_software), _show_plan)
        return
    read_events = raftcluster.read_events  # imported now, because the program itself may be deleted meanwhile
    try:
        event_id = control().destroy(
            confirmed(confirm), every_node=every_node, keep_software=keep_software, reason=reason, author=author()
        )
    except Rejected as error:
        if error.code == "has-members":
            error.remedy = "check the steps with --dry-run, then add --every-node; or remove the other members first"
        raise
    last = _follow()
    path = last.get("tombstone")
    _wait_until_removed(data_directory())
    missing = _unconfirmed(read_events(data_directory()), event_id)
    lines = [f"cluster destroyed; recorded as event {event_id} on each node; the tombstone is in {path}"]
    lines += map(output.text, last.get("notes", ()))
    for name in missing:
        lines += [
            f"{name} has not confirmed. If it was down, it gets the tombstone when it returns; otherwise run there:",
            "  raftcluster destroy --tombstone FILE",
        ]
    output.result({"event_id": event_id, "missing": missing, "tombstone": path}, "\n".join(lines))


def _bury(data: bytes) -> str:
    """Tear this node down: through its process if it runs, otherwise in its directory."""
    try:
        return str(control().bury(data))
    except NotRunning:
        return raftcluster.bury(data_directory(), data)


def _follow() -> dict[str, Any]:
    """Print the progress until the node has stopped; returns its last report."""
    last: dict[str, Any] = {}
    end = time.monotonic() + TEARDOWN_SECONDS
    while time.monotonic() < end:
        try:
            now: dict[str, Any] = dict(control().teardown.progress())
        except (NotRunning, OutcomeUnknown, Unavailable, MissingPrivilege):
            if not Path(control().path).exists():
                return last
        else:
            if now != last:
                signed, recorded = len(now["signed"]), len(now["recorded"])
                progress(f"signed by {signed} of {now['needed']} required; recorded on {recorded} nodes")
            last = now
        threading.Event().wait(POLL_SECONDS)
    raise Unavailable(
        f"not finished after {TEARDOWN_SECONDS:.0f} s", subject=str(data_directory()), remedy="it continues; see status"
    )


def _wait_until_removed(directory: Path) -> None:
    """Wait until nothing of the node is left.

    Nothing is imported from here on, because the program may be deleted meanwhile.
    """
    marker, left = directory / "DESTROYED", time.monotonic() + SOFTWARE_SECONDS
    end = time.monotonic() + TEARDOWN_SECONDS
    while time.monotonic() < end and ((directory / "VERSION").exists() or marker.exists()):
        threading.Event().wait(POLL_SECONDS)
        if not _is_wiped(directory):
            left = time.monotonic() + SOFTWARE_SECONDS
        elif time.monotonic() > left:
            progress("the program is still installed: run its script `uninstall` as root")
            return
    if marker.exists():
        raise Rejected(
            f"{directory} is not removed yet", subject=str(directory), remedy="see the node's log; start it to continue"
        )


def _is_wiped(directory: Path) -> bool:
    """True if only the marker is left, which the removal of the program waits for."""
    try:
        return own_names(directory) <= {"DESTROYED", "destroyed"}
    except FileNotFoundError:
        return True


def _unconfirmed(events: Iterator[dict[str, Any]], event_id: str) -> list[str]:
    """Members that had not confirmed the tombstone when this node stopped, as its own event record says."""
    try:
        found = [each["fields"] for each in events if each["event"] == "members-not-heard"]
    except (Refusal, OSError):
        return []
    return [name for fields in found if fields["event_id"] == event_id for name in fields["members"]]


def _show_plan(plan: list[dict[str, Any]]) -> None:
    for row in plan:
        click.echo(f"{output.text(row['node'])}:")
        for number, step in enumerate(row["steps"], 1):
            click.echo(f"  {number}. {output.text(step)}")
