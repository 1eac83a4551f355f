"""`raftcluster files`: Postfix tables shared by all mail hosts."""

import difflib
import os
import tempfile
from pathlib import Path
from typing import Any, BinaryIO

import click

from raftcluster.cli import output
from raftcluster.cli.common import (
    Commands,
    Duration,
    author,
    control,
    fail,
    note_older_changes,
    options,
    progress,
    reads_local_copy,
    reason_option,
)
from raftcluster.cli.config import Moment, to_revision
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.arguments import plain_name, read_limited
from raftcluster.internal.records import plain
from raftcluster.internal.system.file_status import exists
from raftcluster.mail.files import limits as files_limits
from raftcluster.mail.files.content import pack
from raftcluster.mail.files.source import describe_doubts, prepare

_MAX_WARNINGS = 10
"""Maximum number of suspicious lines to warn about per change."""
_RESULT_NOTES = {
    "late": "it did not answer in time; see `raftcluster files list`",
    "down": "it will catch up when it is back",
    "no folder": "it runs without --files",
    "own version": "it has its own version, set with --node",
    "left over": "delete it there when no program reads it",
}

node_option = click.option(
    "--node", metavar="NAME", type=plain_name, help="Use the version of the file that only the host NAME gets."
)
force_option = click.option(
    "--force",
    is_flag=True,
    help="Accept the file even if it is empty, lost half its lines or keys, or has suspicious lines or secrets.",
)
wait_option = click.option(
    "--wait", type=Duration(), default="10s", show_default=True, help="Time to wait for each host's result."
)
change_options = options(node_option, reason_option, wait_option)
_show_files = output.records("name", "node", "compressed", "revision", "time", "author", "reason")


@click.group(cls=Commands)
def files() -> None:
    """Keep the same Postfix tables on every mail host.

    Each node writes these shared tables to the folder given by `serve --files`. The file extension determines what else
    the node does: .table files are indexed with postmap, .cidr, .pcre and .regexp files are checked with postmap, and
    .txt files are only written.
    """


@files.command()
@click.argument("name")
@click.argument("file", type=click.File("rb"))
@force_option
@change_options
def put(name: str, file: BinaryIO, **how: Any) -> None:
    """Share the contents of FILE as NAME.

    FILE may be - for standard input. Sharing the same contents again changes nothing.

    Shows the result for each host. The exit code is 1 if a running host has a folder for shared tables but has not
    written the file, or if no host has such a folder.
    """
    _report(_results(name, _put(name, _read(name, file, force=how["force"]), how), how))


@files.command()
@click.argument("name")
@force_option
@change_options
def edit(name: str, **how: Any) -> None:
    """Edit the shared table NAME in your editor.

    If someone else changes the file while you are editing it, your change is rejected, and your draft is kept.
    """
    found = control().files.read(name, node=how["node"])
    is_new = how["node"] is not None and found["key"].startswith("files/")
    descriptor, path = tempfile.mkstemp(prefix="raftcluster-", suffix=f"-{name}")
    with os.fdopen(descriptor, "wb") as draft:
        draft.write(found["text"].encode())
    try:
        click.edit(filename=path)
        with Path(path).open("rb") as file:
            text = _read(name, file, force=how["force"])
        if is_new and text == found["text"]:
            how["node"] = None  # Quitting the editor without changes must not create a per-host version.
            is_new = False
        change = _put(name, text, how, expect_revision=0 if is_new else found["revision"])
    except BaseException as error:
        if exists(Path(path)) and Path(path).read_bytes() != found["text"].encode():
            progress(f"your text is in {path}")
            raise
        Path(path).unlink(missing_ok=True)
        if isinstance(error, click.ClickException):
            raise click.ClickException(f"{error.message} (set $EDITOR to choose an editor)") from None
        raise
    Path(path).unlink()
    _report(_results(name, change, how))


@files.command("list")
@reads_local_copy
def list_() -> None:
    """List the shared tables and the state of each host's folder."""

    def show(found: dict[str, Any]) -> None:
        _show_files(found["files"])
        output.echo()
        rows = [[each["node"], *_folder_cells(each, found["files"])] for each in found["hosts"]]
        output.table(("node", "folder", "state", "left over"), rows)

    output.result({"files": plain(control().files.stored()), "hosts": control().files.hosts()}, show)


@files.command()
@click.argument("name")
@node_option
@click.option("--at", type=Moment(), help="Print the text as it was at this revision or local time.")
def get(name: str, node: str | None, at: float | None) -> None:
    """Print the contents of NAME."""
    found = control().files.read(name, node=node, revision=None if at is None else to_revision(at))
    output.result(found, lambda _: output.echo(found["text"].encode(), nl=False))


@files.command()
@click.argument("name")
@click.argument("file", type=click.File("rb"), required=False)
@node_option
@click.option("--since", type=Moment(), help="Show the changes since this revision or local time.")
def diff(name: str, file: BinaryIO | None, node: str | None, since: float | None) -> None:
    """Show the last change to NAME. With FILE, show what `put` would change."""
    if file is not None and since is not None:
        raise click.UsageError("give either FILE or --since")
    if file is not None:
        old = _stored_text(name, node)
        new = _read(name, file, force=True)
        titles = (name, str(getattr(file, "name", "-")))
    else:
        now = control().files.read(name, node=node)
        revision = now["revision"] - 1 if since is None else to_revision(since)
        old = _stored_text(name, node, revision)
        new = now["text"]
        titles = (f"{name} at revision {revision}", name)
    lines = list(difflib.unified_diff(old.split("\n")[:-1], new.split("\n")[:-1], *titles, lineterm=""))
    output.result({"diff": lines}, lambda _: output.echo("".join(f"{line}\n" for line in lines), nl=False))


@files.command()
@click.argument("name")
@change_options
def remove(name: str, **how: Any) -> None:
    """Stop sharing NAME.

    The file's history is kept. The file also stays on each host, because Postfix may still read it.
    """
    revision = control().files.remove(name, node=how["node"], reason=how["reason"], author=author())
    _report(_results(name, {"revision": revision, "changed": True}, how), "removed")


@files.command()
@click.argument("name", default="")
@click.option("--limit", type=click.IntRange(1), default=100, show_default=True, help="Number of changes.")
@reads_local_copy
def log(name: str, limit: int) -> None:
    """Show who changed the shared tables, when and why.

    With NAME, only changes to that file are shown. A change without a size is a removal.
    """
    found = plain(control().files.log(name, limit=limit + 1))
    output.result(found[:limit], _show_files)
    if len(found) > limit:
        note_older_changes()


@files.command()
@click.argument("moment", type=Moment())
@click.argument("name", default="")
@reason_option
@wait_option
def rollback(moment: float, name: str, reason: str, wait: float) -> None:
    """Restore NAME, or all files, as they were at MOMENT.

    MOMENT is a revision or a local time. Shows the result for each host.
    """
    changes = [
        _results(each.name, {"revision": each.revision, "changed": True}, {"node": each.node, "wait": wait})
        for each in control().files.rollback(to_revision(moment), name, reason=reason, author=author())
    ]
    _report(changes, "rolled back")


def _read(name: str, file: BinaryIO, *, force: bool) -> str:
    content = read_limited(file, files_limits.FILE_BYTES, "split it: Postfix accepts a list of tables")
    return prepare(name, content, force=force, saved_as=getattr(file, "name", "<stdin>"))


def _stored_text(name: str, node: str | None, revision: int | None = None) -> str:
    """Return the stored text of a shared file, or "" if there is no such file."""
    try:
        return str(control().files.read(name, node=node, revision=revision)["text"])
    except Rejected as error:
        if error.code != "no-file":
            raise
        return ""


def _put(name: str, text: str, how: dict[str, Any], **more: Any) -> dict[str, Any]:
    remote = control(timeout=2 * files_limits.POSTMAP_SECONDS).files
    given = {key: how[key] for key in ("node", "force", "reason")}
    change = remote.put(name, pack(name, text), author=author(), **given, **more)
    doubts = describe_doubts(name, text)
    for doubt in doubts[:_MAX_WARNINGS]:
        progress(f"warning: {doubt}")
    if len(doubts) > _MAX_WARNINGS:
        progress(f"warning: {len(doubts) - _MAX_WARNINGS} more lines are suspicious")
    return change._asdict()


def _results(name: str, change: dict[str, Any], how: dict[str, Any]) -> dict[str, Any]:
    remote = control(timeout=files_limits.FILES_WAIT_SECONDS).files
    hosts = plain(remote.results(name, change["revision"], node=how["node"], deadline=how["wait"]))
    return {"name": name, **change, "hosts": hosts}


def _report(result: dict[str, Any] | list[dict[str, Any]], verb: str = "stored") -> None:
    """Print the results of one or more changes.

    Exits with an error if a running host failed to apply a change or did not answer in time. For any change other than
    a removal, it is also an error if no host has a folder for shared tables.
    """
    changes = result if isinstance(result, list) else [result]

    def show(_: object) -> None:
        for change in changes:
            output.echo(
                f"{change['name']} {verb if change['changed'] else 'is unchanged'} at revision {change['revision']}"
            )
            rows = [
                [each["node"], each["result"], each["problem"] or _RESULT_NOTES.get(each["result"], "")]
                for each in change["hosts"]
            ]
            output.table(("node", "result", "note"), rows)

    output.result(result, show if changes else "nothing has changed since")
    for change in changes:
        if verb != "removed" and all(each["result"] == "no folder" for each in change["hosts"]):
            remedy = "start the nodes with --files or RAFTCLUSTER_FILES; they will then write it"
            fail(
                RaftclusterError(f"{change['name']} was not written on any host", subject=change["name"], remedy=remedy)
            )
        if failed := [each["node"] for each in change["hosts"] if each["result"] in ("failed", "late")]:
            name, remedy = change["name"], "a host keeps its previous file until the cause is fixed"
            fail(RaftclusterError(f"{name} was not written on {', '.join(failed)}", subject=name, remedy=remedy))


def _folder_cells(host: dict[str, Any], stored: list[dict[str, Any]]) -> list[object]:
    folder = host["files"]
    if not folder:
        return [None, "no folder" if host["state"] == "up" else "down", None]
    own = {each["name"]: each["revision"] for each in stored if each["node"] in (None, host["node"])}
    state = "late" if folder["revision"] < max(own.values(), default=0) else "up to date"
    notes = dict.fromkeys([*folder["problems"].values(), *folder["warnings"].values()])
    return [folder["folder"], "; ".join(notes) or state, folder["left_over"]]
