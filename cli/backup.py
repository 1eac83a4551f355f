"""The `backup`, `restore` and `recover` commands."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from dataclasses import asdict
from functools import partial
from itertools import chain, islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import click
from click.core import ParameterSource

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.app import app_option, as_typed, how_to_start, load_app
from raftcluster.cli.cluster import node_options
from raftcluster.cli.common import (
    Command,
    Commands,
    Duration,
    author,
    confirmed,
    control,
    data_directory,
    fail,
    progress,
    reason_option,
    terminal_progress,
    working,
)
from raftcluster.internal import limits

file_argument = click.argument("file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True))
HELD_MESSAGES = "held messages"
"""The key under which a backup's summary lists the quarantine's files."""


class Backups(Commands):
    """A command group that treats `backup FILE` as short for `backup write FILE`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Default to the `write` subcommand if none is given."""
        words = [each for each in args if each == "-" or not each.startswith("-")]
        if words and words[0] not in self.commands:
            args = ["write", *args]
        return super().parse_args(ctx, args)


@click.group(cls=Backups)
def backup() -> None:
    """Back up the whole cluster to a file. `backup FILE` is short for `backup write FILE`."""


@backup.command()
@file_argument
@click.option(
    "--local",
    is_flag=True,
    help="Back up this node's copy of the data, which may be out of date. Works without a quorum.",
)
@click.option(
    "--with-mail/--without-mail",
    default=True,
    show_default=True,
    help="Include the held messages. Any that this host lacks are fetched from others.",
)
def write(file: Path, local: bool, with_mail: bool) -> None:
    """Write a backup of the replicated state to FILE.

    FILE must not exist yet, and may be - for standard output. The cluster keeps working during the backup. The file
    contains all replicated data, such as the configuration, the greylist and the members, but no private keys. It is
    not encrypted, and is readable only by its owner.

    If no host can supply one of the held messages, the backup is written without it, and the exit code is 19. With
    --without-mail, it contains only their envelopes, and a restored cluster cannot release them.
    """
    if str(file) != "-":
        summary = control().backup(
            file.absolute(),
            consistency="local" if local else "linearizable",
            with_mail=with_mail,
            progress=terminal_progress(),
        )
        found = asdict(summary)
        output.result(found, _show_summary)
        if with_mail:
            _warn_about_omitted_mail(found)
        return
    if output.is_json() or sys.stdout.isatty():
        raise click.UsageError("a backup cannot be written to a terminal, or to standard output with --json")
    try:
        with working("writing the backup"):
            for piece in control().stream("backup", local=local, with_mail=with_mail):
                output.raw(piece)
    except raftcluster.OutcomeUnknown as error:
        raise raftcluster.Unavailable(
            "the node disconnected, so the backup is truncated", remedy="try again"
        ) from error
    except OSError as error:
        raise raftcluster.Refusal(
            f"standard output: {error.strerror}", remedy="the backup is truncated; try again"
        ) from error


def _warn_about_omitted_mail(found: dict[str, Any]) -> None:
    """Warn if a backup omits held messages by design. `found` is the backup's summary.

    A backup without mail omits all held messages, and one with mail omits those that the application stores itself.
    """
    count = found["rows"].get("quarantine.messages", 0)
    held = found["files"].get(HELD_MESSAGES)
    if held is None:
        if count:
            progress(f"warning: held mail is not in the backup, only its envelopes (messages: {count})")
    elif others := count - held["saved"] - held["removed"] - held["missing"]:
        progress(f"warning: the backup omits held messages that an embedding program stores itself: {others}")


def _describe_missing(summary: raftcluster.backup.Summary) -> str:
    """Describe the files that a backup should contain but does not, or return "" if there are none."""
    return "; ".join(each.describe_missing(kind) for kind, each in summary.files.items() if each.missing)


@contextmanager
def _backup_path(file: Path) -> Iterator[Path]:
    """Yield the path of the backup `file`.

    For `-`, standard input is first copied to a temporary file, because a backup is verified before it is used.
    """
    if str(file) != "-":
        yield file
        return
    first = sys.stdin.buffer.read(limits.MIB)
    # If the input is not a backup, its first chunk is enough to reject it.
    most = limits.SNAPSHOT_BYTES // limits.MIB if first.startswith(b"raftcluster backup ") else 0
    with TemporaryDirectory() as folder:
        copy = Path(folder, "standard-input")
        rest = iter(partial(sys.stdin.buffer.read, limits.MIB), b"")
        raftcluster.backup.save(copy, chain([first], islice(rest, most)))
        yield copy


@backup.command()
@file_argument
def verify(file: Path) -> None:
    """Verify the backup FILE and show its contents. No running node is needed. FILE may be - for standard input.

    The exit code is 19 if the file lacks some held messages, unless it was written with --without-mail.
    """
    with _backup_path(file) as stored, working("verifying the backup"):
        summary = raftcluster.backup.verify(stored)
    found = {**asdict(summary), "path": str(file)}
    output.result(found, _show_summary)
    _warn_about_omitted_mail(found)
    if missing := _describe_missing(summary):
        fail(
            raftcluster.BackupIncomplete(
                f"it can be restored, but {missing}", remedy=f"verify {file} with --json for details"
            )
        )


@backup.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False, readable=False), required=False)
@click.option("--every", type=Duration(), help="Interval between backups.", show_default="as before, or 1d")
@click.option("--keep", type=int, help="Number of backups to keep.", show_default="as before, or 7")
@click.option(
    "--with-mail/--without-mail", default=None, help="Include the held messages.", show_default="as before, or with"
)
@click.option("--off", is_flag=True, help="Cancel the schedule. Existing backups are kept.")
def schedule(folder: Path | None, every: float | None, keep: int | None, with_mail: bool | None, off: bool) -> None:
    """Schedule regular backups to FOLDER on this node. Without arguments, show the schedule and its files."""
    given: dict[str, Any] = {
        "folder": folder and str(folder.absolute()),
        "every": every,
        "keep": keep,
        "with_mail": with_mail,
    }
    changes = {name: value for name, value in given.items() if value is not None}
    if off and changes:
        raise click.UsageError("--off cannot be combined with FOLDER, --every, --keep, --with-mail or --without-mail")
    if off:
        control().backups.cancel()
    found: dict[str, Any] = dict(control().backups.status())
    if changes and not (found or folder):
        raise click.UsageError("there is no schedule yet: name a FOLDER")
    if changes:
        found = dict(control().backups.schedule(**{name: found[name] for name in given if name in found} | changes))
    output.result(found, _show_schedule if found else "this node has no backup schedule")


def _show_schedule(found: dict[str, Any]) -> None:
    shown = {**found, "every": f"{found['every'] / 3600:.4g} h", "next": output.moment(int(1000 * found["next"]))}
    shown["without_mail"] = not shown.pop("with_mail")
    output.key_values({name: value for name, value in shown.items() if value})


def _show_summary(found: dict[str, Any]) -> None:
    shown = {**found, "written_at": output.moment(1000 * found["written_at"])}
    for kind, counts in shown.pop("files").items():
        shown[kind] = {name: count for name, count in counts.items() if name != "missing_names"}
    output.key_values(shown)


@click.command(cls=Command)
@file_argument
@app_option
@node_options
@click.option("--name", help="Name of the new cluster.", show_default="that of the old one")
@click.option(
    "--today",
    metavar="YYYY-MM-DD",
    help="Confirm this host's clock with today's date. Cluster time then starts from the clock, not the backup.",
)
@reason_option
def restore(file: Path, app: str | None, new: dict[str, Any], name: str | None, today: str | None, reason: str) -> None:
    """Create a cluster from the backup FILE.

    FILE may be - for standard input. This host becomes the only member, and the output explains how to start it. The
    cluster gets a new id and new certificates, so the other hosts have to join it.

    Without --node, the node takes the name of the member in the backup that matches this host's name or address. If no
    member matches, the node is named after the host, and a warning is printed.
    """
    program = load_app(app)
    if click.get_current_context().get_parameter_source("node_name") is ParameterSource.DEFAULT:
        new["node"] = None
    with _backup_path(file) as stored:
        done = raftcluster.restore(
            data_directory(),
            stored,
            cluster=name,
            today=today,
            reason=reason,
            author=author(),
            progress=progress,
            **program,
            **new,
        )
    keys = ", the mail log's export and other keys" if done.mail else " and the keys"
    progress(
        "a backup does not include per-host settings: "
        f"set the backup schedule (`backup schedule`){keys} under local/ again"
    )
    _warn_about_omitted_mail(asdict(done.backup))
    if missing := _describe_missing(done.backup):
        progress(f"warning: the backup is incomplete: {missing}")
    if HELD_MESSAGES in done.backup.files:
        progress("the held messages are restored: serve with --quarantine, and the other hosts fetch them from here")
    text = (
        f"created cluster {done.cluster} ({done.cluster_id}) in {data_directory()} from log entry "
        f"{done.backup.index} of the backup; {how_to_start(app)}"
    )
    output.result(asdict(done), text)


def _show_preview(preview: dict[str, Any]) -> None:
    unknown = "none is known, but a member that does not answer may have later changes"
    output.document({**preview, "possible_loss": preview["possible_loss"] or unknown})


@click.command(cls=Command)
@click.option("--preview", "is_preview", is_flag=True, help="Show what would be kept and lost, and change nothing.")
@click.option("--confirm", metavar="NAME", help="Name of the cluster, as confirmation. [default: prompt]")
@click.option(
    "--force",
    is_flag=True,
    help=(
        "Recover even if a running member has later changes or was already recovered, "
        "or a majority is running and would remain a separate cluster."
    ),
)
@app_option
@reason_option
def recover(is_preview: bool, confirm: str | None, force: bool, app: str | None, reason: str) -> None:
    """Form a new cluster from this node after losing the quorum.

    Use this command only if the quorum is permanently lost. First stop the node on each surviving host, and compare the
    output of `recover --preview` on each. Then recover one of them. The other survivors have to join the new cluster.
    """
    program = load_app(app, "machines", "extensions", "features")
    if is_preview or confirm is None:
        preview = asdict(raftcluster.backup.preview(data_directory(), **program))
        if is_preview:
            output.result(preview, _show_preview)
            return
        with redirect_stdout(sys.stderr if output.is_json() else sys.stdout):  # JSON output has only the result.
            _show_preview(preview)
    done = raftcluster.backup.recover(
        data_directory(), confirm=confirmed(confirm), force=force, reason=reason, author=author(), **program
    )
    begun = (
        f"{done.node} is the only node of the new cluster {done.cluster} ({done.cluster_id}, certificate generation "
        f"{done.generation}); {how_to_start(app)}"
    )
    rejoin = f"raftcluster rejoin --invited ADDRESS{as_typed(app)}"
    others = []
    for name in done.removed:
        role = " --observer" if name in done.observers else ""
        others.append(f"{name} has to join again: raftcluster invite {name}{role}, then there {rejoin}")
    if others:
        others.append(f"a host that has lost its data directory runs raftcluster join ADDRESS{as_typed(app)} instead")
        others.append(
            f"do not start {', '.join(done.removed)} until then: "
            f"hosts that cannot reach {done.node} may continue the old cluster, and what they accept there is lost"
        )
        others.append("a host with RAFTCLUSTER_PEERS that has lost its data joins automatically")
    if done.possible_loss:
        progress(f"warning: {done.possible_loss}")
    output.result(asdict(done), "\n".join([begun, *others]))
