"""`raftcluster verify`: compares the replicas of all members and checks their stored data."""

from collections.abc import Mapping, Sequence
from typing import Any

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.app import app_option, load_app
from raftcluster.cli.common import Command, Duration, control, data_directory, progress
from raftcluster.cli.verify_mail import show_held_mail, warn_of_unchecked_mail

_UNLIMITED_SECONDS = 365 * 86_400.0
_EXIT_CODES = {each.code: each.exit_code for each in (raftcluster.Damaged, raftcluster.Unavailable)}


@click.command(cls=Command)
@click.option("--within", type=Duration(), show_default="none, as long as it makes progress", help="Time limit.")
@click.option("--offline", is_flag=True, help="Check only the data directory of a stopped node.")
@app_option
@click.pass_context
def verify(ctx: click.Context, within: float | None, offline: bool, app: str | None) -> None:
    """Compare and check the data of all members.

    The members compare their tables at the same log position, while the cluster keeps working. Except with --offline,
    each host also reads its held mail files. A damaged file counts as damage, and so does a message of which no host
    has an intact copy.

    The exit code is 0 if everything is equal and intact. It is 14 if there is a difference or damage, which the output
    identifies. It is 5 if neither is found, but a member did not answer or there is no quorum. With --offline, it is 8
    if a file is missing or so damaged that the node refuses to start. A copy without private keys is still checked,
    with a warning.

    --app is needed only with --offline, because a running node has already loaded your program.
    """
    found: Mapping[str, Any] = (
        raftcluster.scrub(data_directory(), **load_app(app, "machines", "extensions")).values()
        if offline
        else control().verify(deadline=_UNLIMITED_SECONDS if within is None else within, progress=progress).values()
    )
    warn_of_unchecked_mail(found)
    output.result(found, _show)
    if found["error"] is not None:
        output.echo(f"error: {found['error']['message']} ({found['error']['remedy']})", err=True)
        ctx.exit(_EXIT_CODES[found["error"]["code"]])


def _show(found: Mapping[str, Any]) -> None:
    names = [node["name"] for node in found["nodes"]]
    output.echo(f"as of log entry {found['index']}\n")
    rows = [[each["table"], each["rows"], *(each["nodes"][name] for name in names)] for each in found["tables"]]
    rows.append(["stored data", "", *(_state(node) for node in found["nodes"])])
    output.table(["table", "rows", *names], rows)
    if found["rows"]:
        output.echo()
        shown = [[each["table"], _key(each["key"]), *_digests(each["nodes"], names)] for each in found["rows"]]
        output.table(["row of", "key", *names], shown)
    if uninspected := found.get("uninspected"):
        output.echo(f"\nread, but not inspected without the embedding program: {', '.join(uninspected)}")
        output.echo("to inspect these too, specify the program with --app MODULE:NAME")
    if found["more_ranges"]:
        output.echo(f"\nand rows in {found['more_ranges']} more ranges")
    for node in found["nodes"]:
        for each in node["troubles"]:
            output.echo(f"{node['name']}: {each['where']} {_key(each['key'])}: {output.text(each['text'])}")
        if node["more_troubles"]:
            output.echo(f"{node['name']}: and {node['more_troubles']} more")
        if node["reason"]:
            output.echo(f"{node['name']} did not answer: {output.text(node['reason'])}")
    if "held_mail" in found:
        show_held_mail(found["held_mail"])


def _state(node: Mapping[str, Any]) -> str:
    if node["reason"]:
        return "no answer"
    return "damaged" if node["troubles"] else "intact"


def _digests(nodes: Mapping[str, str | None], names: Sequence[str]) -> list[str]:
    return [(nodes[name] or "absent")[:12] if name in nodes else "-" for name in names]


def _key(key: bytes | None) -> str:
    """Return the key as text if it is printable ASCII, and otherwise as hexadecimal. Return "" for None."""
    if key is None:
        return ""
    return key.decode() if key.isascii() and key.decode().isprintable() else key.hex()
