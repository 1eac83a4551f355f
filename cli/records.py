"""Commands that show past activity: `events`, `audit` and `logs` (the mail log)."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import TYPE_CHECKING

import click

import raftcluster
from raftcluster.cli import listing, output
from raftcluster.cli.common import (
    Command,
    Since,
    control,
    data_directory,
    note_older_changes,
    progress,
    reads_local_copy,
    terminal_progress,
    until_interrupted,
)
from raftcluster.cli.mail_arguments import to_client, to_mailbox
from raftcluster.internal.records import plain
from raftcluster.internal.system.directory_owner import as_reader

if TYPE_CHECKING:
    from raftcluster.types import Batch, Logged, MailLogEntry

AUDIT_COLUMNS = ("time", "log", "number", "action", "subject", "author", "origin", "reason")
LOG_COLUMNS = ("helo", "client", "sender", "recipient", "action", "seconds_left", "reason")
_BLOCK_LINES = 1_000


@click.command(cls=Command)
@click.option("--event", "names", multiple=True, metavar="NAME", help="Show only events of this name. Repeatable.")
@as_reader()
def events(names: tuple[str, ...]) -> None:
    """Print the events recorded by this node, oldest first. The node does not have to be running.

    The output includes the events of destroyed clusters that this host was a member of.

    See docs/reference/events.md in the manual for all events.
    """
    for record in raftcluster.read_events(data_directory()):
        if not names or record["event"] in names:
            said = f"{output.text(record['event'])}: {output.text(record['message'])}"
            output.result(record, f"{output.moment(record['time'] * 1000)}  {record['severity']:<8}  {said}")


@click.command(cls=Command)
@click.option("--limit", type=click.IntRange(1), default=100, show_default=True, help="Number of changes.")
@reads_local_copy
def audit(limit: int) -> None:
    """Show the latest changes, with author and reason.

    The audit trail covers the configuration, the greylist, the quarantine, the members and the certificates. For older
    changes, and for those of destroyed clusters, use `raftcluster events`.
    """
    found = plain(control().audit(limit + 1))
    output.result(found[:limit], output.records(*AUDIT_COLUMNS))
    if len(found) > limit:
        note_older_changes()


@click.command(cls=Command)
@click.option("--all-nodes", is_flag=True, help="Merge the logs of all members by time. This node must be running.")
@click.option(
    "--since", type=Since(), help="Start at this age or local time: 30m, 2d, 18:30, 2026-11-24.", show_default="all"
)
@click.option(
    "--follow",
    is_flag=True,
    help="Keep printing new entries until interrupted. Earlier entries are printed only with --since.",
)
@click.option(
    "--format",
    "form",
    type=click.Choice(["postgrey", "postgreyreport"], case_sensitive=False),
    help="Print lines as postgrey logs them, or as input for postgreyreport. See docs/mail/mail-log.md.",
)
@click.option("--client", type=to_client, metavar="TEXT", help="Only clients with this address, network or host name.")
@click.option(
    "--sender",
    type=to_mailbox,
    metavar="TEXT",
    help="Only senders that match this address, domain, `user@` or /expression/.",
)
@click.option(
    "--recipient",
    type=to_mailbox,
    metavar="TEXT",
    help="Only recipients that match this address, domain, `user@` or /expression/.",
)
@click.pass_context
def logs(
    ctx: click.Context, /, all_nodes: bool, since: float | None, follow: bool, form: str | None, **selection: str | None
) -> None:
    """Print the mail log, oldest entry first.

    The mail log records the verdict for each recipient of each message. Each node keeps its own log, which is not
    replicated. With --all-nodes, any member that does not answer is reported on standard error, and the exit code is
    then 5.

    See docs/mail/mail-log.md in the manual for the columns.
    """
    if form and output.is_json():
        raise click.UsageError("give either --format or --json")
    if form == "postgreyreport" and follow:
        raise click.UsageError("--format postgreyreport needs the complete log: omit --follow")
    if follow:
        until_interrupted()
    elif since is not None and since > time.time():
        progress(f"warning: --since is in the future; it is now {output.moment(time.time() * 1000)}")
    silent = set[str]()
    source = control().logs(since, follow=follow) if all_nodes else _own_log(since, follow)
    batches = _with_notices(source, silent)
    is_filtered = any(each is not None for each in selection.values())
    if not follow and (is_filtered or form == "postgreyreport"):  # These may read for long without printing a line.
        batches = with_progress(batches)
    if is_filtered:
        batches = raftcluster.select_logs(batches, **selection)
    if form is None:
        for batch in batches:
            _print_entries(batch.entries, all_nodes)
    else:
        _print_lines(raftcluster.postgrey_lines if form == "postgrey" else raftcluster.postgreyreport_lines, batches)
    if silent:
        ctx.exit(raftcluster.Unavailable.exit_code)


def _own_log(since: float | None, follow: bool) -> Iterator[Batch]:
    """Yield this node's mail log directly from its files, so that the node need not be running.

    Users who cannot read the files, such as members of the `--change-group`, get the log from the node instead.
    """
    try:
        click.get_current_context().with_resource(as_reader("maillog/*"))
        log = raftcluster.read_logs(data_directory(), since, follow=follow)
    except raftcluster.MissingPrivilege as refusal:
        try:
            yield from control().own_logs(since, follow=follow)
        except raftcluster.NotRunning:
            raise refusal from None
    else:
        yield from log


def _with_notices(batches: Iterable[Batch], silent: set[str]) -> Iterator[Batch]:
    """Yield `batches` unchanged, printing a notice whenever a member stops or resumes answering.

    The set `silent` is kept up to date with the members that are not answering.
    """
    for batch in batches:
        for node, reason in batch.notices:
            silent.add(node) if reason else silent.discard(node)
            what = f"is not responding: {output.text(reason)}" if reason else "is responding again"
            output.echo(f"{output.text(node)} {what}", err=True)
        yield batch


def with_progress(log: Iterable[Batch]) -> Iterator[Batch]:
    """Yield the batches unchanged, and show on a terminal how many entries have been read."""
    show = terminal_progress()
    count = 0
    for batch in log:
        count += len(batch.entries)
        show(f"{count} entries of the mail log read")
        yield batch


def _print_lines(to_lines: Callable[[Iterable[Batch]], Iterable[str]], batches: Iterable[Batch]) -> None:
    """Print the lines of the batches in blocks. No line is held back while the next batch is awaited."""
    block: list[str] = []

    def flush() -> None:
        output.lines(block)
        block.clear()

    def flushed_batches() -> Iterator[Batch]:
        for batch in batches:
            yield batch
            flush()

    for line in to_lines(flushed_batches()):
        block.append(line)
        if len(block) == _BLOCK_LINES:
            flush()
    flush()


def _print_entries(batch: Sequence[Logged], with_node: bool) -> None:
    if output.is_json():
        listing.as_json_lines([[{"node": node, **entry.record()} for node, entry in batch]])
        return
    entries = [entry for _, entry in batch]
    stamp = cache(output.stamp)  # Neighboring entries often share their second.
    cells: list[Sequence[output.Cell]] = [[stamp(int(entry.time)) for entry in entries]]
    if with_node:
        cells.append([node for node, _ in batch])
    cells += [output.separable([str(getattr(entry, name) or "-") for entry in entries]) for name in LOG_COLUMNS[:-1]]
    cells.append([_reason(entry) for entry in entries])
    output.rows("  ".join(["%s"] * len(cells)), cells)


def _reason(entry: MailLogEntry) -> str:
    """Return the last column, which needs no escaping of spaces."""
    if entry.category in ("greylisting", ""):
        return entry.reason or "-"
    return f"{output.column(entry.category)}: {entry.reason}"
