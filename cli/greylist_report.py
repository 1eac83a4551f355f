"""`raftcluster greylist report`: a summary of the mail that greylisting stopped or delayed."""

import os
import stat
import time
from contextlib import nullcontext
from functools import partial

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.common import Command, Since, control, data_directory, progress
from raftcluster.cli.records import with_progress
from raftcluster.internal.system.directory_owner import as_reader

PERIOD_SECONDS = 7 * 86_400


@click.command(cls=Command)
@click.option("--since", type=Since(), help="Start at this age or local time.", show_default="7 days before the end")
@click.option("--until", type=Since(), help="End at this age or local time.", show_default="now")
@click.option("--limit", type=click.IntRange(1), default=10, show_default=True, help="Number of rows in each ranking.")
@click.option("--local", is_flag=True, help="Read only this node's log. The node does not have to be running.")
@click.option(
    "--html",
    is_flag=False,
    flag_value="-",
    metavar="[FILE]",
    help="Write an HTML page with plots to FILE, which only you can read, or without FILE to standard output.",
)
@click.pass_context
def report(
    ctx: click.Context, since: float | None, until: float | None, limit: int, local: bool, html: str | None
) -> None:
    """Show what greylisting has stopped and delayed.

    The report covers mail that was never retried, the longest delays and their causes, and totals per day and host. It
    is built from the mail logs of all members. If a member does not answer, the report says so, and the exit code is 5.

    See docs/mail/mail-log.md in the manual.
    """
    if html == "-" and output.is_json():
        raise click.UsageError("--json and --html cannot both be printed: give --html a FILE")
    end = time.time() if until is None else min(until, time.time())
    since = max(0.0, end - PERIOD_SECONDS) if since is None else since
    if since >= end:
        raise click.UsageError(f"--since must be before {output.moment(end * 1000)}")
    logs = partial(raftcluster.read_logs, data_directory()) if local else control().logs
    with as_reader("maillog/*") if local else nullcontext():
        found = raftcluster.greylist_report(
            lambda start: with_progress(logs(start)), since=since, until=until, limit=limit
        )
    if html is None:
        output.result(found, _print)
    elif html == "-":
        output.echo(raftcluster.report_html(found))
    else:
        try:
            _write_private(html, raftcluster.report_html(found))
        except OSError as error:
            raise click.BadParameter(f"cannot write {html}: {error.strerror}", param_hint="--html") from error
        output.result(found, f"The report was written to {html}")
    for warning in raftcluster.report_tables(found).warnings:
        progress(f"warning: {warning}")
    if found["silent"]:
        ctx.exit(raftcluster.Unavailable.exit_code)


def _write_private(path: str, text: str) -> None:
    """Write a file that only its owner can read, also if it replaces one that others could. Raises `OSError`."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "w", encoding="ascii") as file:
        if stat.S_ISREG(os.fstat(file.fileno()).st_mode):  # A device such as /dev/stdout keeps its mode.
            os.fchmod(file.fileno(), 0o600)
            file.truncate()
        file.write(text)


def _print(found: raftcluster.GreylistReport) -> None:
    words = raftcluster.report_tables(found)
    output.echo("\n".join([f"Greylisting from {words.period}", "", *words.summary]))
    for table in words.tables:
        click.secho(f"\n{table.title}", bold=True)
        if table.note:
            output.echo(table.note)
        output.table(table.columns, table.rows)
