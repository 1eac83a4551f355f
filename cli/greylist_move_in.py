"""`raftcluster greylist move-in`: migration from another greylister."""

from functools import partial
from typing import Any

import click

import raftcluster
from raftcluster.calls.without_mail import without_mail
from raftcluster.cli import output
from raftcluster.cli.common import Command, author, control, progress, reason_option, with_directory, working

_SKIPPED_SHOWN = 20
_COUNTS = {
    "passed": "triplets that have passed",
    "waiting": "triplets that are waiting",
    "inherited": "records without a whole triplet",
    "clients": "client networks with passes",
    "allowed_clients": "  exempt by them",
    "entries": "list entries",
    "expired": "left out: expired",
    "forgotten": "left out: covered by `greylist forget`",
}


@click.command("move-in", cls=Command)
@click.argument("predecessor", type=click.Choice(["postgrey", "sqlgrey", "rspamd", "csv"], case_sensitive=False))
@click.argument("sources", metavar="[SOURCE]...", nargs=-1)
@click.option(
    "--config",
    type=click.Path(exists=True, dir_okay=False),
    help="File with the other greylister's options.",
    show_default="this host's",
)
@click.option("--keep-settings", is_flag=True, help="Import records and whitelists, but not options.")
@click.option("--dry-run", is_flag=True, help="Show what would be imported, and change nothing.")
@reason_option
def move_in(predecessor: str, sources: tuple[str, ...], **options: Any) -> None:
    """Import the data and options of another greylister.

    The other greylister's records, whitelists and options are only read, so it may keep running. Prints the differences
    between the two greylisters, and the lines for Postfix's main.cf. Running this twice is harmless. If an item
    is not imported, the exit code is 12.

    Without SOURCE, the other greylister's database on this host is read. For postgrey, SOURCE is a database directory
    or the output of db_dump. For sqlgrey, it is an SQLite file or an SQL dump. For rspamd, it is dump.rdb or
    redis://HOST:PORT/DB. For csv, it is a file with the columns client, sender and recipient.

    See docs/mail/moving-in.md in the manual.
    """
    client = control()
    status = client.status()
    if not status.get("mail", True):  # Fail before reading the other greylister's records.
        raise without_mail(status["cluster"], "greylist")
    restriction = status.get("postfix_line")
    show = partial(_show, has_policy_server=bool(restriction))
    try:
        with working(f"reading the data of {predecessor}") as report:
            found = raftcluster.move_in(
                client.greylist,
                predecessor,
                *sources,
                restriction=restriction,
                author=author(),
                progress=report,
                **options,
            )
    except raftcluster.Incomplete as error:
        output.result(error.result, show)
        click.get_current_context().exit(error.exit_code)
    output.result(found, show)


def _show(found: dict[str, Any], *, has_policy_server: bool) -> None:
    from raftcluster.mail.postfix.moving_in import ALREADY_IN_MAIN_CF

    output.echo(f"Read {output.text(found['sources'])}.\n")
    counts = [[title, found[name]] for name, title in _COUNTS.items() if found[name]]
    counts += [[f"entries of {each['file']}", each["entries"]] for each in found["lists"]]
    output.table(["would be imported" if found["dry_run"] else "imported", "number"], counts)
    if found["settings"]:
        output.echo()
        titles = ["setting", found["predecessor"], "here before", "here after"]
        output.table(titles, [_setting_row(*each.values()) for each in found["settings"]])
    skipped = [f"{each['what']}: {each['why']}" for each in found["skipped"][:_SKIPPED_SHOWN]]
    if more := len(found["skipped"]) - len(skipped):
        skipped.append(f"and {more} more; --json shows them")
    _section("Not imported:", skipped)
    _section("Note:", found["notes"])
    if found["main_cf"] and ALREADY_IN_MAIN_CF not in found["notes"]:
        # No indentation: in main.cf, it would continue the previous line.
        output.echo("\n".join(["\nPut this into main.cf, and run `postfix reload`:", *found["main_cf"]]))
        progress("Then run `raftcluster postfix check`.")
    elif not has_policy_server:
        advice = "This node has no policy server; `raftcluster serve` starts one and prints the line for main.cf."
        output.echo(f"\n{with_directory(advice)}")
    if found["dry_run"]:
        output.echo("\nThis was a dry run: nothing was changed.")


def _setting_row(name: str, *values: Any) -> list[Any]:
    # Lazy, so that `--help` does not load the greylist.
    from raftcluster.mail.greylist.machine.settings import DURATIONS
    from raftcluster.mail.report.tables import duration

    return [name, *(duration(each) if name in DURATIONS else each for each in values)]


def _section(title: str, lines: list[str]) -> None:
    if lines:
        output.echo("\n  ".join([f"\n{title}", *map(output.text, lines)]))
